"""Encodes protobuf fields by hand, where their content can be many megabytes.

Protobuf copies bytes into a message, again into the message that contains it, and twice more to serialize that. Parts
that are joined once need one copy.

Reference: Protocol Buffers, encoding: fields may come in any order, and those of a repeated field keep theirs.
"""

from __future__ import annotations

from google.protobuf.message import Message


def varint(number: int) -> bytes:
    """Encode a non-negative integer."""
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


def _tag_of(field_number: int) -> bytes:
    """Return the tag of a field that holds bytes or a message."""
    return varint(field_number << 3 | 2)


class RepeatedField:
    """A repeated field of messages, each of which has a field of bytes: its content."""

    def __init__(self, kind: type[Message], name: str, content_name: str) -> None:
        field = kind.DESCRIPTOR.fields_by_name[name]
        assert field.message_type is not None
        self._tag = _tag_of(field.number)
        self._content_tag = _tag_of(field.message_type.fields_by_name[content_name].number)

    def parts[Content: (bytes, memoryview)](self, element: Message, content: Content) -> tuple[bytes, Content]:
        """Return the encoding of an element with this content, which is the second part and is not copied. Hot path."""
        fields = element.SerializeToString() + self._content_tag + varint(len(content))
        return self._tag + varint(len(fields) + len(content)) + fields, content

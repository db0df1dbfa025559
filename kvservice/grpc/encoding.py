"""Encodes responses with long replies in slices, and lets the event loop run between them.

Encoded at once (grpc/responses), one long reply could cost the leader an election.

Guarantees: the bytes decode to the same message. Long strings are copied only once, into the response.
Reference: Protocol Buffers encoding; redan.kv.v1.Value.
"""

from __future__ import annotations

from asyncio import sleep
from typing import Any, Final, NamedTuple

from google.protobuf.descriptor import Descriptor

from kvservice.grpc.convert import LEVELS_MAX, ReplyTooDeep, too_large
from kvservice.grpc.responses import Layout, encode_value
from kvservice.protocol.long_reply import ENCODED_LISTS
from kvservice.protocol.reply import ByProtocol, ErrorReply, MapReply, PairsReply, Reply, SetReply
from kvservice.protocol.reply_size import HEAD_BYTES, size_of, slices_of
from redan.kv.v1 import kv_pb2
from replication.protobuf_fields import varint

LONG_BYTES: Final = 128 * 1024
"""A unary call converts a shorter reply, by ``size_of``, without a pause. It has at most 10,000 elements."""
SHORT_BYTES_MAX: Final = 120
"""A reply of up to this size is shorter than the error that could replace it."""
SLICE_VALUES: Final = 2000
VALUE_BYTES: Final = 256
"""Compiled code writes at least this much in the time that Python takes for one value."""
JOINED_BYTES_MAX: Final = 1024
"""The parts of a shorter field are joined, because as separate objects they would take many times its size."""
_FIRST, _SECOND, _BULK, _ARRAY, _SET, _MAP = (bytes((number << 3 | 2,)) for number in (1, 2, 3, 7, 8, 9))
_VALUES: Final = b"\x1a"
"""The tag of PipelineResponse.values."""
BATCH: Final = Layout(kv_pb2.DESCRIPTOR.message_types_by_name["PipelineResponse"])


class EncodedResponse(NamedTuple):
    """A response in wire format."""

    encoded: bytes

    def SerializeToString(self) -> bytes:  # noqa: N802 - protobuf's name
        """Return the response in wire format."""
        return self.encoded


class _Encoder:
    def __init__(self, head: bytes) -> None:
        self.parts = [head]
        self._count = 0

    async def add(self, encoded: bytes, count: int) -> None:
        """Append fields that have taken as long to encode as ``count`` calls of ``put``."""
        self.parts.append(encoded)
        self._count += count
        if self._count >= SLICE_VALUES:
            self._count = 0
            await sleep(0)

    async def put(self, tag: bytes, reply: Reply, level: int) -> int:
        """Append a reply as a Value field, and return the field's length. Raise ReplyTooDeep."""
        if level >= LEVELS_MAX:
            raise ReplyTooDeep
        self._count += 1
        if self._count >= SLICE_VALUES:
            self._count = 0
            await sleep(0)
        while type(reply) is ByProtocol:
            reply = reply.resp3
        if type(reply) is bytes and len(reply) > JOINED_BYTES_MAX:
            kind = _BULK + varint(len(reply))
            head = tag + varint(len(kind) + len(reply)) + kind
            self.parts += (head, reply)
            return len(head) + len(reply)
        if not isinstance(reply, (dict, list)) or isinstance(reply, ENCODED_LISTS):
            self.parts.append(encode_value(tag[0], reply, level))
            return len(self.parts[-1])
        start, length = self._open(), 0
        if isinstance(reply, (dict, MapReply)):
            kind = _MAP
            for key, value in reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2], strict=True):
                entry = self._open()
                size = await self.put(_FIRST, key, level + 3) + await self.put(_SECOND, value, level + 3)
                length += self._close(entry, _FIRST, b"", size)
        else:
            kind = _SET if isinstance(reply, SetReply) else _ARRAY
            for run, is_short in slices_of(reply.pairs() if isinstance(reply, PairsReply) else reply):
                length += await (self._put_short(run, level + 2) if is_short else self.put(_FIRST, run[0], level + 2))
        return self._close(start, tag, kind + varint(length), length)

    async def _put_short(self, elements: list[Reply], level: int) -> int:
        """Append elements of an array as one part. As separate objects, they would take many times their size."""
        if level >= LEVELS_MAX:
            raise ReplyTooDeep
        encoded = b"".join([encode_value(_FIRST[0], element, level) for element in elements])
        await self.add(encoded, size_of(elements) // HEAD_BYTES)
        return len(encoded)

    def _open(self) -> int:
        self.parts.append(b"")
        return len(self.parts) - 1

    def _close(self, start: int, tag: bytes, first: bytes, length: int) -> int:
        """End a field that consists of ``first`` and the ``length`` bytes since ``_open``; return its whole length."""
        head = self.parts[start] = tag + varint(len(first) + length) + first
        if length <= JOINED_BYTES_MAX:
            self.parts[start:] = [b"".join(self.parts[start:])]
        return len(head) + length


async def encode_response(kind: Descriptor, layout: Layout, fields: dict[str, Any], head: bytes) -> EncodedResponse:
    """Return ``head`` and some fields of a response, with pauses if its Values are long. Raise ReplyTooDeep."""
    long = [name for name, value in fields.items() if _is_value(kind, name) and size_of(value) > LONG_BYTES]
    encoder = _Encoder(layout.encode({name: value for name, value in fields.items() if name not in long}, head))
    for name in long:
        field = kind.fields_by_name[name]
        for reply in fields[name] if field.is_repeated else [fields[name]]:
            await encoder.put(varint(field.number << 3 | 2), reply, 1)
    return EncodedResponse(b"".join(encoder.parts))


def _is_value(kind: Descriptor, name: str) -> bool:
    return kind.fields_by_name[name].message_type is kv_pb2.Value.DESCRIPTOR


async def encode_values(replies: list[Reply], limit_bytes: int, head: bytes = b"") -> list[bytes]:
    """Return ``head`` followed by the replies, encoded as the field ``values`` of PipelineResponse, in parts.

    A reply is replaced by an error if it is nested too deeply, or does not fit into what the encoded replies before
    it have left of ``limit_bytes``. A short one is always sent, because the error would be longer.
    """
    encoder, total = _Encoder(head), 0
    for run, is_short in slices_of(replies):
        if is_short and (encoded := encode_short_values(run, limit_bytes - total)) is not None:
            total += len(encoded)
            await encoder.add(encoded, len(encoded) // VALUE_BYTES)
            continue
        for reply in run:
            # The size is estimated, because encoding a reply that is too large would double its memory.
            size = size_of(reply)
            if (len(reply) if type(reply) is bytes else size) > SHORT_BYTES_MAX and total + size > limit_bytes:
                await encoder.put(_VALUES, ErrorReply(too_large(size, limit_bytes)), 1)
                continue
            start = len(encoder.parts)
            try:
                total += await encoder.put(_VALUES, reply, 1)
            except ReplyTooDeep as error:
                del encoder.parts[start:]
                await encoder.put(_VALUES, ErrorReply(error), 1)
    return encoder.parts


def encode_short_values(replies: list[Reply], limit_bytes: int) -> bytes | None:
    """Return what ``encode_values`` does, without a pause; None if a reply might have to be replaced. Hot path."""
    try:
        encoded = BATCH.encode({"values": replies})
    except ReplyTooDeep:
        return None
    return encoded if len(encoded) + size_of(replies) <= limit_bytes else None

"""Converts command replies to protobuf.

``to_value`` builds a message for any reply. ``encode_values`` writes the wire format of many replies at once and
encodes the common types by hand: for 256 replies of 64 bytes, 80 ns per reply against at best 250 ns with the generated
classes.

Guarantees: every reply that protobuf libraries can decode is converted, and the output of ``encode_values`` decodes to
what ``to_value`` builds.
Leaves to the caller: what a command's error means for the call as a whole (grpc/status).
Reference: Protocol Buffers encoding; redan.kv.v1.Value.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from kvservice.errors import OutcomeUnknownError, RedanError
from kvservice.grpc.status import code_of, outcome_of, prefix_of, text_of
from kvservice.keyspace.values import INT64_MAX, INT64_MIN
from kvservice.protocol.long_reply import ENCODED_LISTS
from kvservice.protocol.reply import (
    OK,
    ByProtocol,
    ErrorReply,
    MapReply,
    NullArray,
    PairsReply,
    Reply,
    SetReply,
    Status,
    Verbatim,
)
from kvservice.protocol.reply_size import size_of
from redan.kv.v1 import kv_pb2
from replication.protobuf_fields import varint

LEVELS_MAX: Final = 100
"""Protobuf libraries refuse messages that are nested deeper. An array takes two levels, and a map three."""

UNREAD: Final = "too many answers have not been read (output-buffer-bytes-max)"

VALUES_TAG: Final = b"\x1a"
"""Field 3, length-delimited: PipelineResponse.values."""
_BULK_TAG: Final = b"\x1a"
_ARRAY_TAG: Final = b"\x3a"
_ELEMENT_TAG: Final = b"\x0a"
"""The tags of Value.bulk, Value.array and ArrayValue.values."""
SHORT_BYTES_MAX: Final = 120
"""The longest bulk reply for which both length prefixes, of the Value and of the bytes, take one byte."""

_BULK_HEADS: Final = [VALUES_TAG + bytes((size + 2, 0x1A, size)) for size in range(SHORT_BYTES_MAX + 1)]
"""What precedes a bulk reply, by its length: the tag and length of the value, then those of Value.bulk (field 3)."""


class ReplyTooLarge(OutcomeUnknownError):  # noqa: N818 - named like the other errors
    """The command ran, and its reply does not fit into a message."""

    grpc_status = "RESOURCE_EXHAUSTED"
    reason = "REPLY_TOO_LARGE"

    def __init__(self, reply_bytes: int, limit_bytes: int) -> None:
        super().__init__(
            f"the command was executed, but its reply of {reply_bytes} bytes does not fit into a message of "
            f"{limit_bytes} bytes (grpc-max-message-bytes)"
        )


class ReplyDropped(ReplyTooLarge):
    """The command ran, and its reply does not fit beside those that the client has not read."""

    def __init__(self) -> None:
        OutcomeUnknownError.__init__(self, f"the command was executed, but {UNREAD}")


class ReplyTooDeep(ReplyTooLarge):
    """The script ran, and its reply is nested too deeply for protobuf."""

    def __init__(self) -> None:
        arrays, maps = (LEVELS_MAX - 2) // 2, (LEVELS_MAX - 2) // 3
        text = (
            f"the command was executed, but its reply is nested deeper than gRPC allows: {arrays} arrays or {maps} maps"
        )
        OutcomeUnknownError.__init__(self, text)


def to_value(reply: Reply, level: int = 1) -> kv_pb2.Value:
    """Return any reply as a message, which will be nested ``level`` deep in a response. Raise ReplyTooDeep."""
    if level >= LEVELS_MAX:
        raise ReplyTooDeep
    if reply is None or isinstance(reply, NullArray):
        return kv_pb2.Value(null="NULL_VALUE")
    if type(reply) is bytes:
        return kv_pb2.Value(bulk=reply)
    if isinstance(reply, bool):
        return kv_pb2.Value(boolean=reply)
    if isinstance(reply, int):
        return kv_pb2.Value(integer=reply) if INT64_MIN <= reply <= INT64_MAX else kv_pb2.Value(bulk=b"%d" % reply)
    if isinstance(reply, float):
        return kv_pb2.Value(double=reply)
    if isinstance(reply, Status):
        return kv_pb2.Value(status=reply.text.decode("utf-8", "replace"))
    if isinstance(reply, ErrorReply):
        return kv_pb2.Value(error=to_error(reply.cause))
    if isinstance(reply, Verbatim):
        return kv_pb2.Value(verbatim=kv_pb2.Verbatim(format="txt", text=reply.text))
    if isinstance(reply, ByProtocol):
        return to_value(reply.resp3, level)
    if isinstance(reply, (dict, MapReply)):
        items = reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2], strict=True)
        pairs = [
            kv_pb2.MapEntry(key=to_value(key, level + 3), value=to_value(value, level + 3)) for key, value in items
        ]
        return kv_pb2.Value(map=kv_pb2.MapValue(entries=pairs))
    if not isinstance(reply, list) or isinstance(reply, ENCODED_LISTS):
        raise TypeError(f"{type(reply).__name__} cannot be converted to protobuf")
    if isinstance(reply, PairsReply):
        reply = reply.pairs()
    values = kv_pb2.ArrayValue(values=[to_value(item, level + 2) for item in reply])
    return kv_pb2.Value(set=values) if isinstance(reply, SetReply) else kv_pb2.Value(array=values)


def to_error(error: RedanError) -> kv_pb2.CommandError:
    """Convert the error of a single command within a batch."""
    return kv_pb2.CommandError(
        code=code_of(error).value[0],
        reason=error.reason,
        outcome=outcome_of(error),
        prefix=prefix_of(error),
        message=text_of(error),
    )


def encode_values(replies: Iterable[Reply], limit_bytes: int, head: bytes = b"") -> bytes:
    """Return ``head`` followed by the replies, encoded as the field ``values`` of PipelineResponse. Hot path.

    A reply that would take the total over ``limit_bytes``, or is nested too deeply, is replaced by ReplyTooLarge.
    """
    out = [head]
    append = out.append
    total = 0
    for reply in replies:
        if type(reply) is bytes:
            size = len(reply)
            total += size + 4
            if size <= SHORT_BYTES_MAX and total <= limit_bytes:
                append(_BULK_HEADS[size])
                append(reply)
                continue
            total += 16
        elif reply is OK:
            total += len(_OK)
            append(_OK)
            continue
        elif reply is None:
            total += len(_NULL)
            append(_NULL)
            continue
        elif type(reply) is int and -64 <= reply <= 63:
            total += 6
            append(_SMALL_INTEGERS[reply])
            continue
        else:
            total += size_of(reply)
        if total > limit_bytes:
            too_large = ReplyTooLarge(size_of(reply), limit_bytes)
            total -= size_of(reply)
            append(_framed(kv_pb2.Value(error=to_error(too_large))))
            continue
        place = len(out)
        try:
            _put_value(out, VALUES_TAG, reply, 1)
        except ReplyTooDeep as too_deep:
            out[place:] = [_framed(kv_pb2.Value(error=to_error(too_deep)))]
    return b"".join(out)


def _put_value(out: list[bytes], tag: bytes, reply: Reply, level: int) -> int:
    """Append a reply as a Value field, and return the field's length. Raise ReplyTooDeep.

    Strings and arrays of strings are not copied; the generated classes would copy each string four times.
    """
    place = len(out)
    out.append(b"")
    if type(reply) is bytes:
        out.append(reply)
        length = len(reply)
        kind = _BULK_TAG + varint(length)
    elif type(reply) is list:
        length, inner = 0, level + 2
        if inner >= LEVELS_MAX and reply:
            raise ReplyTooDeep
        for element in reply:
            length += _put_value(out, _ELEMENT_TAG, element, inner)
        kind = _ARRAY_TAG + varint(length)
    else:
        length, kind = 0, to_value(reply, level).SerializeToString()
    out[place] = tag + varint(len(kind) + length) + kind
    return len(out[place]) + length


def _framed(value: kv_pb2.Value) -> bytes:
    encoded = value.SerializeToString()
    return VALUES_TAG + varint(len(encoded)) + encoded


_OK: Final = _framed(to_value(OK))
_NULL: Final = _framed(to_value(None))
_SMALL_INTEGERS: Final = {number: _framed(to_value(number)) for number in range(-64, 64)}

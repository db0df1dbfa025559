"""Writes the protobuf wire format of replies by hand, and lets the event loop run during long ones.

The generated classes are several times slower and cannot pause, so one long reply could cost the leader an election.

Guarantees: the bytes decode to what ``to_value`` builds. Long strings are copied only once, into the response.
Reference: Protocol Buffers encoding; redan.kv.v1.Value.
"""

from __future__ import annotations

from asyncio import sleep
from collections.abc import Iterable
from typing import Final, NamedTuple

from google.protobuf.message import Message

from kvservice.grpc.convert import LEVELS_MAX, ReplyTooDeep, ReplyTooLarge, to_value
from kvservice.protocol.long_reply import ENCODED_LISTS
from kvservice.protocol.reply import OK, ByProtocol, ErrorReply, MapReply, PairsReply, Reply, SetReply
from kvservice.protocol.reply_size import size_of
from redan.kv.v1 import kv_pb2
from replication.protobuf_fields import varint

LONG_BYTES: Final = 128 * 1024
"""A unary call converts a shorter reply, by ``size_of``, without a pause. It has at most 10,000 elements."""
SHORT_BYTES_MAX: Final = 120
"""The longest string for which both length prefixes, of the Value and of the bytes, take one byte."""
SLICE_VALUES: Final = 2000
JOINED_BYTES_MAX: Final = 1024
"""The parts of a shorter field are joined, because as separate objects they would take many times its size."""
_FIRST, _SECOND, _BULK, _ARRAY, _SET, _MAP = (bytes((number << 3 | 2,)) for number in (1, 2, 3, 7, 8, 9))
_VALUES: Final = b"\x1a"
"""The tag of PipelineResponse.values."""


def _string_head(tag: bytes, size: int) -> bytes:
    """Return what precedes a string in a Value field."""
    kind = _BULK + varint(size)
    return tag + varint(len(kind) + size) + kind


def _in_batch(reply: Reply) -> bytes:
    return kv_pb2.PipelineResponse(values=[to_value(reply)]).SerializeToString()


_REPLY_HEADS: Final = [_string_head(_VALUES, size) for size in range(SHORT_BYTES_MAX + 1)]
_OK: Final = _in_batch(OK)
_NULL: Final = _in_batch(None)
_SMALL_INTEGERS: Final = {number: _in_batch(number) for number in range(-64, 64)}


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

    async def put(self, tag: bytes, reply: Reply, level: int) -> int:
        """Append a reply as a Value field, and return the field's length. Raise ReplyTooDeep."""
        if level >= LEVELS_MAX:
            raise ReplyTooDeep
        self._count += 1
        if self._count % SLICE_VALUES == 0:
            await sleep(0)
        while type(reply) is ByProtocol:
            reply = reply.resp3
        if type(reply) is bytes:
            head = _string_head(tag, len(reply))
            self.parts += (head + reply,) if len(reply) <= JOINED_BYTES_MAX else (head, reply)
            return len(head) + len(reply)
        start, length = self._open(), 0
        if isinstance(reply, (dict, MapReply)):
            kind = _MAP
            for key, value in reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2], strict=True):
                entry = self._open()
                size = await self.put(_FIRST, key, level + 3) + await self.put(_SECOND, value, level + 3)
                length += self._close(entry, _FIRST, b"", size)
        elif isinstance(reply, list) and not isinstance(reply, ENCODED_LISTS):
            kind = _SET if isinstance(reply, SetReply) else _ARRAY
            for element in reply.pairs() if isinstance(reply, PairsReply) else reply:
                length += await self.put(_FIRST, element, level + 2)
        else:
            return self._close(start, tag, to_value(reply, level).SerializeToString(), 0)
        return self._close(start, tag, kind + varint(length), length)

    def _open(self) -> int:
        self.parts.append(b"")
        return len(self.parts) - 1

    def _close(self, start: int, tag: bytes, first: bytes, length: int) -> int:
        """End a field that consists of ``first`` and the ``length`` bytes since ``_open``; return its whole length."""
        head = self.parts[start] = tag + varint(len(first) + length) + first
        if length <= JOINED_BYTES_MAX:
            self.parts[start:] = [b"".join(self.parts[start:])]
        return len(head) + length


async def with_values(response: Message, field: str, replies: Iterable[Reply]) -> EncodedResponse:
    """Return a response with replies in one of its Value fields. Raise ReplyTooDeep."""
    encoder = _Encoder(response.SerializeToString())
    tag = varint(response.DESCRIPTOR.fields_by_name[field].number << 3 | 2)
    for reply in replies:
        await encoder.put(tag, reply, 1)
    return EncodedResponse(b"".join(encoder.parts))


async def encode_values(replies: Iterable[Reply], limit_bytes: int, head: bytes = b"") -> bytes:
    """Return ``head`` followed by the replies, encoded as the field ``values`` of PipelineResponse. Hot path.

    A reply is replaced by an error if it is nested too deeply, or does not fit into what the encoded replies before
    it have left of ``limit_bytes``. A short one is always sent, because the error would be longer.
    """
    encoder, total = _Encoder(head), 0
    append = encoder.parts.append
    for reply in replies:
        if type(reply) is bytes and (size := len(reply)) <= SHORT_BYTES_MAX:
            total += size + 4
            append(_REPLY_HEADS[size])
            append(reply)
        elif reply is OK:
            total += len(_OK)
            append(_OK)
        elif reply is None:
            total += len(_NULL)
            append(_NULL)
        elif type(reply) is int and reply in _SMALL_INTEGERS:
            total += len(_SMALL_INTEGERS[reply])
            append(_SMALL_INTEGERS[reply])
        # The size is estimated, because encoding a reply that is too large would double its memory.
        elif (size := size_of(reply)) > SHORT_BYTES_MAX and total + size > limit_bytes:
            await encoder.put(_VALUES, ErrorReply(ReplyTooLarge(size, limit_bytes)), 1)
        else:
            start = len(encoder.parts)
            try:
                total += await encoder.put(_VALUES, reply, 1)
            except ReplyTooDeep as error:
                del encoder.parts[start:]
                await encoder.put(_VALUES, ErrorReply(error), 1)
    return b"".join(encoder.parts)

"""Encodes replies with many elements as protobuf, and lets the event loop run in between.

The generated classes take 80 us for each result of FT.SEARCH, so one long reply could cost the leader an election.

Guarantees: the bytes decode to what ``to_value`` builds. Long strings are copied only once, into the response.
Leaves to the caller: encoding short replies at once, which is faster (grpc/convert).
"""

from __future__ import annotations

from asyncio import sleep
from collections.abc import Iterable
from typing import Final, NamedTuple

from google.protobuf.message import Message

from kvservice.grpc.convert import LEVELS_MAX, VALUES_TAG, ReplyTooDeep, ReplyTooLarge, encode_values, to_value
from kvservice.protocol.reply import OK, ByProtocol, ErrorReply, MapReply, PairsReply, Reply, SetReply
from kvservice.protocol.reply_size import size_of
from replication.protobuf_fields import varint

LONG_BYTES: Final = 128 * 1024
"""By ``size_of``. A shorter reply has at most 10,000 elements."""
SLICE_VALUES: Final = 2000
JOINED_BYTES_MAX: Final = 1024
"""The parts of a shorter field are joined, because as separate objects they would take many times its size."""
_FIRST, _SECOND, _BULK, _ARRAY, _SET, _MAP = (bytes((number << 3 | 2,)) for number in (1, 2, 3, 7, 8, 9))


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
        reply = reply.resp3 if isinstance(reply, ByProtocol) else reply
        start, length = self._open(), 0
        if type(reply) is bytes:
            self.parts.append(reply)
            kind, length = _BULK, len(reply)
        elif isinstance(reply, (dict, MapReply)):
            kind = _MAP
            for key, value in reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2], strict=True):
                entry = self._open()
                size = await self.put(_FIRST, key, level + 3) + await self.put(_SECOND, value, level + 3)
                length += self._close(entry, _FIRST, b"", size)
        elif isinstance(reply, list):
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


async def encode_long_values(replies: list[Reply], limit_bytes: int, head: bytes) -> bytes:
    """Do what ``encode_values`` does."""
    if not any(issubclass(kind, (list, dict)) for kind in set(map(type, replies))):
        return encode_values(replies, limit_bytes, head)
    encoder, total = _Encoder(head), 0
    for reply in replies:
        start, size_bytes = len(encoder.parts), size_of(reply)
        fits = total + size_bytes <= limit_bytes or reply is None or reply is OK or type(reply) is int
        try:
            total += await encoder.put(
                VALUES_TAG, reply if fits else ErrorReply(ReplyTooLarge(size_bytes, limit_bytes)), 1
            )
        except ReplyTooDeep as error:
            del encoder.parts[start:]
            total += await encoder.put(VALUES_TAG, ErrorReply(error), 1)
    return b"".join(encoder.parts)

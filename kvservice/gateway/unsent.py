"""A connection's queue of replies and push messages, with large replies left unencoded until the client can take them.

Guarantees: output is produced in order, in slices of about SLICE_BYTES, however large a single reply or string is.
No large reply is copied before its slice is requested.
Leaves to the caller: enforcing limits, and deciding when to request the next slice.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from kvservice.protocol.encoding import encode_resp2, encode_resp3, opened
from kvservice.protocol.long_reply import EncodedPart
from kvservice.protocol.reply import Encoded, Reply, Verbatim
from kvservice.protocol.reply_size import SLICE_BYTES, memory_of, size_of, slices_of

DELIVERY_BYTES: Final = 512
"""Memory overhead of one queued delivery, in addition to its content."""


@dataclass(slots=True)
class _Delivery:
    slices: Iterator[bytes]
    left_bytes: int
    memory_bytes: int
    is_push: bool
    joined: bytearray | None = None
    """The encoded replies that it consists of, as long as more can be added."""


class Unsent:
    """The output queue of one client."""

    __slots__ = ("deliveries", "memory_bytes", "push_memory_bytes", "pushed_bytes", "size_bytes")

    def __init__(self) -> None:
        self.deliveries: deque[_Delivery] = deque()
        self.size_bytes = 0
        """Approximate number of bytes still to be sent."""
        self.pushed_bytes = 0
        """The part of ``size_bytes`` that is push messages."""
        self.memory_bytes = 0
        """Memory held by the queue."""
        self.push_memory_bytes = 0
        """The part of ``memory_bytes`` that is push messages."""

    def add_replies(self, replies: list[Reply], protocol: int) -> None:
        """Queue replies. They are encoded in ``protocol`` even if a later HELLO switches the connection's."""
        self._add(_Delivery(_encoded(replies, protocol), size_of(replies), memory_of(replies), is_push=False))

    def add_encoded(self, encoded: bytes) -> None:
        """Queue short replies. They are joined, because a delivery takes far more memory than a reply such as OK."""
        last = self.deliveries[-1] if self.deliveries else None
        if last is None or last.joined is None or len(last.joined) + len(encoded) > SLICE_BYTES:
            joined = bytearray()
            self._add(last := _Delivery(map(bytes, [joined]), 0, 0, is_push=False, joined=joined))
        assert last.joined is not None
        last.joined += encoded
        last.left_bytes += len(encoded)
        last.memory_bytes += len(encoded)
        self.size_bytes += len(encoded)
        self.memory_bytes += len(encoded)

    def add_push(self, encoded: bytes) -> None:
        """Queue encoded push messages."""
        self.pushed_bytes += len(encoded)
        self.push_memory_bytes += len(encoded) + DELIVERY_BYTES
        self._add(_Delivery(_cut(encoded), len(encoded), len(encoded), is_push=True))

    def next_slice(self) -> bytes:
        """Return the next bytes to send, or b"" if the queue is empty."""
        while self.deliveries:
            first = self.deliveries[0]
            first.joined = None
            encoded = next(first.slices, None)
            # The size is an estimate, so settle the remainder when a delivery ends.
            taken = first.left_bytes if encoded is None else min(first.left_bytes, len(encoded))
            first.left_bytes -= taken
            self.size_bytes -= taken
            if first.is_push:
                self.pushed_bytes -= taken
            if encoded:
                return encoded
            if encoded is None:
                freed_bytes = self.deliveries.popleft().memory_bytes + DELIVERY_BYTES
                self.memory_bytes -= freed_bytes
                self.push_memory_bytes -= freed_bytes if first.is_push else 0
        return b""

    def clear(self) -> None:
        """Drop everything that is queued."""
        self.deliveries.clear()
        self.size_bytes = self.pushed_bytes = self.memory_bytes = self.push_memory_bytes = 0

    def _add(self, delivery: _Delivery) -> None:
        self.deliveries.append(delivery)
        self.size_bytes += delivery.left_bytes
        self.memory_bytes += delivery.memory_bytes + DELIVERY_BYTES


def _encoded(replies: list[Reply], protocol: int) -> Iterator[bytes]:
    """Yield the RESP of replies in slices."""
    encode = encode_resp2 if protocol == 2 else encode_resp3
    # An explicit stack, because a script can return arrays nested deeper than Python's recursion limit.
    levels = [slices_of(replies)]
    while levels:
        some, fits = next(levels[-1], ([], True))
        if not some:
            levels.pop()
        elif fits:
            yield encode(some)
        elif isinstance(reply := some[0], (list, dict)):
            # An aggregate too large for one slice: send its header, then descend into its elements.
            head, elements = opened(reply, protocol)
            levels.append(slices_of(elements))
            yield head
        elif isinstance(reply, (Encoded, EncodedPart)):
            yield from _cut(reply)
        elif isinstance(reply, (bytes, Verbatim)):
            text = reply if isinstance(reply, bytes) else reply.text
            is_verbatim = text is not reply and protocol == 3
            yield b"=%d\r\ntxt:" % (len(text) + 4) if is_verbatim else b"$%d\r\n" % len(text)
            yield from _cut(text)
            yield b"\r\n"
        else:
            yield encode(some)


def _cut(text: bytes) -> Iterator[bytes]:
    for at in range(0, len(text), SLICE_BYTES):
        yield text[at : at + SLICE_BYTES]

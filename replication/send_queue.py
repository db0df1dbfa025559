"""The messages that wait for one peer, and their division into requests that a slow link carries quickly.

An entry of 64 MiB takes half a minute at 20 Mbit/s. So a long request is sent in pieces, and heartbeats, votes, replies
and digests go between them. The receiver reports the pieces to its Raft core, which counts them as progress.

Guarantees: appends keep their order, and so do all other messages. Those overtake appends only while more than a piece
is waiting. A message of a later term discards the appends of earlier ones, so a deposed leader does not fill the link.
When the core goes back to send entries again, the appends that it repeats are discarded too, so no copy of a large
entry waits behind another. Memory is bounded; what does not fit is dropped and counted.
Leaves to the caller: the stream, and resending lost messages (the Raft core does). There is no socket or clock here, so
the simulator runs this code unchanged.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from io import BytesIO
from math import inf
from typing import Final

from replication import wire_compiled
from replication.core.messages import AppendEntries, AppendPiece, Message
from replication.peer_channel import PeerOptions
from replication.wire import (
    MESSAGE_BYTES,
    Batch,
    Piece,
    StateDigest,
    WireError,
    decode_piece,
    decode_request,
    encode_piece,
    encode_request,
    is_piece,
    request_parts,
    size_bytes,
)

REPORT_SECONDS: Final = 0.05
"""Pieces are reported at most this often, because a fast link carries thousands a second."""


class SendQueue:
    """The sending side."""

    def __init__(self, options: PeerOptions) -> None:
        self.messages_sent = self.dropped = 0
        self._options = options
        self._new: deque[tuple[Message, int]] = deque()
        """Messages with their sizes, oldest first."""
        self._appends: deque[tuple[Message, int]] = deque()
        """Older appends, which the other messages have overtaken."""
        self._bytes = 0
        """The size of both queues."""
        self._digest: StateDigest | None = None
        self._long: deque[memoryview] = deque()
        """The rest of the request that is being sent in pieces."""
        self._offset = self._long_bytes = 0
        """How much of that request is sent, and its size."""
        self._long_indexes = range(0)
        """The entries in that request."""
        self._term = 0
        """The term of ``_long`` and ``_appends``."""
        self._last_index = 0
        """Where the entries that were added last end."""

    @property
    def size_bytes(self) -> int:
        """How much waits to be sent."""
        return self._bytes + self._long_bytes - self._offset

    def add(self, messages: Sequence[Message]) -> None:
        """Queue messages. Hot path."""
        options, queue = self._options, self._new
        for message in messages:
            if type(message) is AppendEntries and message.entries:
                if message.previous_index < self._last_index and not self._go_back_to(message):
                    self.dropped += 1
                    continue
                self._last_index = _end_of(message)
            size = size_bytes(message)
            # An append may exceed the limit, so that one of any size can follow another.
            if len(queue) >= options.queue_messages_max or (
                size > MESSAGE_BYTES and self._bytes >= options.queue_bytes_max
            ):
                self.dropped += 1
                continue
            queue.append((message, size))
            self._bytes += size

    def _go_back_to(self, append: AppendEntries) -> bool:
        """Discard what the core will send again after ``append``; return False if that is being sent already."""
        for queue in (self._appends, self._new):
            for _ in range(len(queue)):
                message, size = queue.popleft()
                if type(message) is AppendEntries and _end_of(message) > append.previous_index:
                    self.dropped += 1
                    self._bytes -= size
                else:
                    queue.append((message, size))
        indexes = self._long_indexes
        if not self._long or append.term != self._term:
            return True
        if append.previous_index + 1 < indexes.start:
            # The peer may lack an earlier entry, and would then refuse this request after its last piece.
            self.dropped += 1
            self._drop_long()
            return True
        # Beginning the request again for each probe could keep it from ever arriving.
        return _end_of(append) not in indexes

    def add_digest(self, digest: StateDigest) -> None:
        """Queue a digest in place of any earlier one."""
        self._digest = digest

    def keep_newest(self, count: int, bytes_max: int) -> None:
        """Drop the oldest messages, while there is no stream."""
        self._drop_appends()
        queue = self._new
        while len(queue) > count or (len(queue) > 1 and self._bytes > bytes_max):
            self._bytes -= queue.popleft()[1]
            self.dropped += 1

    def next_request(self) -> bytes | None:
        """Dequeue and encode the next request; return None if nothing is queued. Hot path."""
        if self._long or self._appends or self._bytes > self._options.piece_bytes:
            messages = self._take_all_but_appends()
        else:
            messages = [message for message, _ in self._new]
            self._new.clear()
            self._bytes = 0
        if messages or self._digest is not None:
            digest, self._digest = self._digest, None
            self.messages_sent += len(messages)
            return encode_request(messages, digest)
        if self._appends and not self._long:
            # A large entry is sent from where it is. Encoding it would make a copy for each peer.
            is_large = self._appends[0][1] > self._options.request_bytes_max
            appends = self._take_appends()
            parts = request_parts(appends) if is_large else [encode_request(appends)]
            size = sum(map(len, parts))
            if size <= self._options.piece_bytes:
                return b"".join(parts)
            self._long, self._long_bytes = deque(memoryview(part) for part in parts), size
            self._long_indexes = _indexes_in(appends)
        return self._next_piece() if self._long else None

    def _take_all_but_appends(self) -> list[Message]:
        others: list[Message] = []
        for message, size in self._new:
            if message.term > self._term:
                self._drop_appends()
            if type(message) is not AppendEntries:
                others.append(message)
                self._bytes -= size
            elif len(self._appends) < self._options.queue_messages_max:
                self._appends.append((message, size))
                self._term = message.term
            else:
                self.dropped += 1
                self._bytes -= size
        self._new.clear()
        return others

    def _take_appends(self) -> list[Message]:
        appends, room = self._appends, self._options.request_bytes_max
        messages: list[Message] = []
        while appends and (not messages or appends[0][1] <= room):
            message, size = appends.popleft()
            messages.append(message)
            room -= size
            self._bytes -= size
        self.messages_sent += len(messages)
        return messages

    def _next_piece(self) -> bytes:
        rest, start, room = self._long, self._offset, self._options.piece_bytes
        taken: list[memoryview] = []
        while rest and len(rest[0]) <= room:
            room -= len(rest[0])
            taken.append(rest.popleft())
        if rest:
            taken.append(rest[0][:room])
            rest[0] = rest[0][room:]
            self._offset += self._options.piece_bytes
        else:
            self._offset = self._long_bytes = 0
        return encode_piece(Piece(self._term, start, b"".join(taken), not rest))

    def _drop_appends(self) -> None:
        self.dropped += len(self._appends)
        self._bytes -= sum([size for _, size in self._appends])
        self._appends.clear()
        self._drop_long()

    def _drop_long(self) -> None:
        self._long.clear()
        self._offset = self._long_bytes = 0


def _end_of(append: AppendEntries) -> int:
    return append.previous_index + len(append.entries)


def _indexes_in(messages: list[Message]) -> range:
    appends = [message for message in messages if type(message) is AppendEntries and message.entries]
    return range(appends[0].previous_index + 1, _end_of(appends[-1]) + 1) if appends else range(0)


class RequestReader:
    """The receiving side of one stream."""

    def __init__(self, now_s: Callable[[], float], bytes_max: int = PeerOptions().message_bytes_max) -> None:
        self._now_s = now_s
        self._bytes_max = bytes_max
        self._pieces = BytesIO()
        """Unlike a list that is joined, it never holds a long request twice."""
        self._term = 0
        self._reported_s = -inf

    def read(self, raw: bytes) -> Batch:
        """Return what a request delivers. Raise WireError. Hot path."""
        if not self._pieces.tell() and (messages := wire_compiled.decode(raw)):
            return Batch(messages, None)
        if is_piece(raw):
            return self._add(decode_piece(raw))
        batch = decode_request(raw)
        if self._pieces.tell() and any(
            message.term > self._term or type(message) is AppendEntries for message in batch.messages
        ):
            # The sender has discarded the rest.
            self._pieces = BytesIO()
        return batch

    def _add(self, piece: Piece) -> Batch:
        if not piece.offset:
            self._pieces, self._term = BytesIO(), piece.term
        if piece.offset != (size := self._pieces.tell()) or not piece.content:
            raise WireError(f"a piece of {len(piece.content)} bytes at {piece.offset} follows {size} bytes")
        if size + self._pieces.write(piece.content) > self._bytes_max:
            raise WireError(f"the pieces of a request exceed {self._bytes_max} bytes")
        if piece.is_last:
            request, self._pieces = self._pieces.getvalue(), BytesIO()
            return decode_request(request)
        if (now_s := self._now_s()) < self._reported_s + REPORT_SECONDS:
            return Batch([], None)
        self._reported_s = now_s
        return Batch([AppendPiece(piece.term, piece.offset)], None)

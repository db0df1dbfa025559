"""Streams of Watch on one connection, read with as little work as HTTP/2 allows.

A thousand watchers of 10,000 changes a second read 400 MB a second. Python's gRPC would take the processor from the
node beside it. So the frames are read here, and a stream keeps only a checksum of its changes.

Guarantees: two streams with the same ``summary`` got the same changes in the same order, however these were cut into
responses. A stream or connection that the node ends raises RuntimeError.
Leaves to the caller: decoding the changes of one stream.
Reference: RFC 9113, section 6; RFC 7541, section 6.2.2; gRPC over HTTP/2.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from struct import Struct
from typing import Final

import google_crc32c

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
ACK = END_STREAM = 1
END_HEADERS: Final = 4
INITIAL_WINDOW_SIZE: Final = 4
WINDOW_BYTES: Final = 1 << 30
"""Of the connection and of each stream. Only the connection's is given back, so a stream reads no more than this."""
READ_BYTES: Final = 256 * 1024
PREFIX_BYTES: Final = 5
"""In front of a message of gRPC."""
CHANGES_TAG: Final = 0x12
"""Of the field `changes` of a WatchResponse."""
HEAD: Final = Struct(">IBI")
"""Of a frame: its length and kind, its flags, and its stream."""
REQUEST_HEADERS: Final = (
    (b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/redan.kv.v1.KVService/Watch"),
    (b":authority", b"bench"), (b"te", b"trailers"), (b"content-type", b"application/grpc"),
)  # fmt: skip


def _frame(kind: int, flags: int = 0, stream: int = 0, payload: bytes = b"") -> bytes:
    return HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


class WatchStream:
    """One who watches."""

    def __init__(self) -> None:
        self.responses = 0
        self.summary = (0, 0)
        """How many bytes of changes it got, and their checksum."""
        self.on_changes: Callable[[bytes], None] | None = None
        """Gets a WatchResponse with nothing but the changes of each response."""
        self._unread = b""

    def take(self, piece: bytes) -> None:
        """Take the payload of a frame."""
        unread = self._unread + piece
        while len(unread) >= PREFIX_BYTES:
            end = PREFIX_BYTES + int.from_bytes(unread[1:PREFIX_BYTES], "big")
            if len(unread) < end:
                break
            # The node writes the header and `next` first, and each is shorter than 128 bytes.
            at = PREFIX_BYTES
            while at < end and unread[at] != CHANGES_TAG:
                at += 2 + unread[at + 1]
            changes, unread = unread[at:end], unread[end:]
            self.responses += 1
            self.summary = (self.summary[0] + len(changes), google_crc32c.extend(self.summary[1], changes))
            if self.on_changes is not None:
                self.on_changes(changes)
        self._unread = unread


class WatchConnection:
    """Some streams with the same request."""

    def __init__(self, port: int, request: bytes, count: int) -> None:
        self.streams = {2 * number + 1: WatchStream() for number in range(count)}
        self._socket = socket.create_connection(("127.0.0.1", port))
        self._unread = b""
        self._owed_bytes = 0
        window = WINDOW_BYTES.to_bytes(4, "big")
        settings = _frame(SETTINGS, payload=INITIAL_WINDOW_SIZE.to_bytes(2, "big") + window)
        headers = b"".join(b"\0%c%b%c%b" % (len(name), name, len(value), value) for name, value in REQUEST_HEADERS)
        message = b"\0" + len(request).to_bytes(4, "big") + request
        calls = [
            _frame(HEADERS, END_HEADERS, number, headers) + _frame(DATA, END_STREAM, number, message)
            for number in self.streams
        ]
        self._socket.sendall(b"".join([PREFACE, settings, _frame(WINDOW_UPDATE, payload=window), *calls]))

    def fileno(self) -> int:
        """Return the descriptor that is readable when ``read`` has something to do."""
        return self._socket.fileno()

    def read(self) -> None:
        """Take what has arrived. Raise RuntimeError."""
        received = self._socket.recv(READ_BYTES)
        if not received:
            raise RuntimeError("the node has closed the connection")
        unread, at = self._unread + received, 0
        while len(unread) - at >= HEAD.size:
            head, flags, number = HEAD.unpack_from(unread, at)
            end = at + HEAD.size + (head >> 8)
            if end > len(unread):
                break
            self._take(head & 0xFF, flags, number, unread[at + HEAD.size : end])
            at = end
        self._unread = unread[at:]
        if self._owed_bytes > WINDOW_BYTES // 2:
            self._socket.sendall(_frame(WINDOW_UPDATE, payload=self._owed_bytes.to_bytes(4, "big")))
            self._owed_bytes = 0

    def _take(self, kind: int, flags: int, number: int, payload: bytes) -> None:
        if kind == DATA:
            self._owed_bytes += len(payload)
            self.streams[number].take(payload)
        elif kind in (RST_STREAM, GOAWAY) or (kind == HEADERS and flags & END_STREAM):
            raise RuntimeError(f"the node has ended stream {number}")
        elif kind in (SETTINGS, PING) and not flags & ACK:
            self._socket.sendall(_frame(kind, ACK, 0, payload if kind == PING else b""))

    def close(self) -> None:
        """End the connection."""
        self._socket.close()

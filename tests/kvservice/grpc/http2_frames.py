"""Frames of HTTP/2 as a test writes them, right or wrong, and a connection that sends them.

Headers are written without compression, so that any bytes can stand in them; those of answers are not read.
Reference: RFC 9113, section 6; RFC 7541, section 6.2.2.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final, NamedTuple, Self

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = 0, 1, 3, 4, 6, 7, 8, 9
ACK = END_STREAM = 1
END_HEADERS: Final = 4
HEAD_BYTES: Final = 9
FRAME_BYTES_MAX: Final = 16_384
WAIT_SECONDS: Final = 60.0


class Frame(NamedTuple):
    """A frame of an answer."""

    kind: int
    flags: int
    stream: int
    payload: bytes


def frame(kind: int, flags: int = 0, stream: int = 0, payload: bytes = b"") -> bytes:
    """Return a frame."""
    return len(payload).to_bytes(3, "big") + bytes((kind, flags)) + stream.to_bytes(4, "big") + payload


def _text(text: bytes) -> bytes:
    """Return a text with its length in front, which has a prefix of 7 bits."""
    size = len(text)
    if size < 127:
        return bytes((size,)) + text
    size -= 127
    out = bytearray((127,))
    while size > 127:
        out.append(size & 127 | 128)
        size >>= 7
    return bytes(out) + bytes((size,)) + text


def header_block(*headers: tuple[bytes, bytes]) -> bytes:
    """Return headers as a frame has them."""
    return b"".join(b"\0" + _text(name) + _text(value) for name, value in headers)


def request_headers(method: str, *more: tuple[bytes, bytes]) -> bytes:
    """Return the headers of a call, given its path or the name of a method of KVService."""
    path = method if method.startswith("/") else f"/redan.kv.v1.KVService/{method}"
    return header_block(
        (b":method", b"POST"),
        (b":scheme", b"http"),
        (b":path", path.encode()),
        (b":authority", b"test"),
        (b"te", b"trailers"),
        (b"content-type", b"application/grpc"),
        *more,
    )


def message(text: bytes, is_compressed: bool = False) -> bytes:
    """Return a message of gRPC."""
    return bytes((is_compressed,)) + len(text).to_bytes(4, "big") + text


def call(stream: int, method: str, request: bytes, *more: tuple[bytes, bytes]) -> bytes:
    """Return the frames of a whole call."""
    block = request_headers(method, *more)
    head = frame(HEADERS, 0, stream, block[:FRAME_BYTES_MAX])
    rest = frame(CONTINUATION, END_HEADERS, stream, block[FRAME_BYTES_MAX:])
    return head + rest + frame(DATA, END_STREAM, stream, message(request))


class Http2Client:
    """A connection that sends what a test wants."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    @classmethod
    @asynccontextmanager
    async def connected(cls, port: int, greeting: bytes = PREFACE + frame(SETTINGS)) -> AsyncIterator[Self]:
        """Connect and say the first words; close in the end."""
        client = cls(*await asyncio.open_connection("127.0.0.1", port))
        client.send(greeting)
        try:
            yield client
        finally:
            client.close()

    def send(self, frames: bytes) -> None:
        """Send frames."""
        self._writer.write(frames)

    async def read(self) -> Frame | None:
        """Return the next frame of the server; None at the end of the connection."""
        try:
            async with asyncio.timeout(WAIT_SECONDS):
                head = await self._reader.readexactly(HEAD_BYTES)
                payload = await self._reader.readexactly(int.from_bytes(head[:3], "big"))
        except asyncio.IncompleteReadError, ConnectionError:
            return None
        return Frame(head[3], head[4], int.from_bytes(head[5:], "big"), payload)

    async def next_of(self, kind: int, stream: int = 0) -> Frame:
        """Return the next frame of a kind on a stream; the connection must not end before."""
        while (found := await self.read()) is not None:
            if found.kind == kind and found.stream == stream:
                return found
        raise AssertionError("the server has closed the connection")

    async def end_of(self, stream: int) -> Frame:
        """Return the last frame of a call's answer."""
        while not (found := await self.next_of(HEADERS, stream)).flags & END_STREAM:
            pass
        return found

    async def read_to_the_end(self) -> list[Frame]:
        """Return all frames until the server closes."""
        frames = []
        while (found := await self.read()) is not None:
            frames.append(found)
        return frames

    def close(self) -> None:
        """Close the connection."""
        self._writer.close()

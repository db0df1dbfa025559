"""What both sides of a call on the compiled transport have in common: reading, writing, metadata and status texts.

Guarantees: a message is taken from the connection only when it is asked for, so a peer that is not read can send at
most one window. ``write`` returns once the connection has taken the whole message.
Leaves to the caller: one reader and one writer at a time.
Reference: gRPC over HTTP/2.
"""

from __future__ import annotations

import asyncio
from base64 import b64decode, b64encode
from binascii import Error as NotBase64
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, NamedTuple

import grpc

from replication.http2.libraries import HAS_HTTP2
from replication.peer_pems import PeerTls, read_pems

if HAS_HTTP2:
    from replication.http2 import compiled

CONTENT_TYPE: Final = (b"content-type", b"application/grpc")
BINARY: Final = "-bin"

Headers = tuple[tuple[bytes, bytes], ...]
Metadata = tuple[tuple[str, str | bytes], ...]


class Limits(NamedTuple):
    """The bounds of one connection; see ``PeerOptions``."""

    message_bytes_max: int
    window_bytes: int
    keepalive_seconds: float


class CallSide:
    """One side of a call."""

    def __init__(self) -> None:
        self.stream: compiled.Stream | None = None
        """None until a client has connected."""
        self._changed = asyncio.Event()
        self.on_news: Callable[[], None] = self._changed.set
        """A pump (replication/peer_pump) replaces this while it runs."""

    @property
    def is_over(self) -> bool:
        """Whether nothing more can be sent."""
        raise NotImplementedError

    async def _until(self, condition: Callable[[], object]) -> None:
        """Wait until the condition holds or the call is over."""
        while not self.is_over and not condition():
            self._changed.clear()
            await self._changed.wait()

    async def _next_message(self) -> Any:
        """Return the next message, or EOF."""
        while True:
            stream = self.stream
            if stream is not None and (message := stream.take()) is not None:
                return message
            if self.is_over or (stream is not None and stream.is_input_ended):
                return grpc.aio.EOF
            self._changed.clear()
            await self._changed.wait()

    async def _send(self, message: bytes) -> bool:
        """Send a message; return False if the call was over before all of it was taken."""
        await self._until(lambda: self.stream is not None and not self.stream.is_sending)
        stream = self.stream
        if stream is None or self.is_over:
            return False
        stream.write(message)
        await self._until(lambda: not stream.is_sending)
        return not stream.is_sending


def headers_of(metadata: Iterable[tuple[str, str | bytes]]) -> Headers:
    """Return metadata as headers."""
    return tuple(
        (name.encode(), b64encode(value).rstrip(b"=") if isinstance(value, bytes) else value.encode())
        for name, value in metadata
    )


def metadata_of(stream: compiled.Stream) -> Metadata:
    """Return the headers of a stream as metadata. A binary value that is not base64 is left out."""
    metadata: list[tuple[str, str | bytes]] = []
    for raw_name, value in stream.headers():
        name = raw_name.decode("latin-1")
        if name.endswith(BINARY):
            with suppress(NotBase64):
                metadata.append((name, b64decode(value + b"=" * (-len(value) % 4), validate=True)))
        else:
            metadata.append((name, value.decode("latin-1")))
    return tuple(metadata)


def tls_context(tls: PeerTls) -> compiled.TlsContext:
    """Return the TLS context for the files as they are now. Blocks on files. Raise OSError."""
    return _context_of(*read_pems(tls))


@lru_cache(maxsize=1)
def _context_of(key: bytes, certificate: bytes, authority: bytes) -> compiled.TlsContext:
    return compiled.TlsContext(key, certificate, authority)

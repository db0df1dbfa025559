"""Tells a peer that is busy with one long command from a peer that is gone.

Long commands pause, but one call of C cannot: on a slow machine, encoding a very long reply holds a node's event loop
for longer than an election timeout. An election does not help, because the next leader would get the same command.

A silent peer gets two calls of a method that does not exist, on the connection of its link. The first is refused by the
peer's event loop. The second, the ping, has too much metadata, so gRPC's own threads refuse it, which need neither the
loop nor the interpreter lock. (gRPC has no way to send a PING of HTTP/2 on demand.)

    first call   ping         the peer is
    answered     -            silent for another reason
    open         answered     busy
    open         open         stopped, or cut off

Guarantees: one probe at a time for each peer; none waits longer than PROBE_SECONDS. No timer waits for a probe, so a
peer that is gone is missed as early as without it.
Leaves to the caller: who is silent, and how long a busy peer is waited for (``Raft.peer_busy``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Final

import grpc

from replication.peer_channel import METADATA_BYTES_MAX
from replication.peer_link import PeerLink

NO_METHOD: Final = "/redan.raft.v1.RaftService/None"
PADDING: Final = (("redan-ping", "0" * (METADATA_BYTES_MAX + 1)),)
PROBE_SECONDS: Final = 10.0
"""As long as the core waits for a busy peer."""
ANSWER_SECONDS: Final = 0.02
"""An event loop that turns has answered by then."""
PING_SECONDS: Final = 0.1
"""Between pings: a heartbeat interval."""


class BusyPeers:
    """The probes of one node."""

    def __init__(self, spawn: Callable[[Coroutine[None, None, None]], None]) -> None:
        self._spawn = spawn
        self._probed: set[PeerLink] = set()

    def probe(self, link: PeerLink | None, on_busy: Callable[[str], None]) -> None:
        """Find out why a peer is silent; ``on_busy`` gets its name again and again while it is busy."""
        if link is not None and link.is_open and link not in self._probed:
            self._probed.add(link)
            self._spawn(self._probe(link, on_busy))

    async def _probe(self, link: PeerLink, on_busy: Callable[[str], None]) -> None:
        try:
            channel = link.channel
            if channel is None:
                return
            call: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(NO_METHOD)
            first = call(b"", timeout=PROBE_SECONDS)
            await asyncio.sleep(ANSWER_SECONDS)
            while link.channel is channel and not first.done():
                code = await call(b"", timeout=PROBE_SECONDS, metadata=PADDING).code()
                if code is grpc.StatusCode.RESOURCE_EXHAUSTED and not first.done():
                    on_busy(link.peer)
                await asyncio.sleep(PING_SECONDS)
        finally:
            self._probed.discard(link)

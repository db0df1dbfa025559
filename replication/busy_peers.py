"""Distinguishes a peer that is busy with one long command from a peer that is gone.

Long commands yield to the event loop, but a single C call cannot. On a slow machine, encoding a very long reply blocks
the loop for longer than an election timeout. An election would not help: the next leader would get the same command.

A silent peer gets two calls to a nonexistent method, on the connection of its link. The peer's event loop rejects the
first. The second, the ping, has too much metadata, so the transport rejects it on a thread that needs neither the event
loop nor the GIL: the standby thread of replication/http2/engine.h, or one of gRPC's core. (grpc.aio has no way to send
an HTTP/2 PING on demand.)

    first call   ping         the peer is
    answered     -            silent for another reason
    open         answered     busy
    open         open         stopped, or cut off

Guarantees: one probe at a time per peer, and no call waits longer than PROBE_SECONDS. No timeout waits for a probe, so
a peer that is gone is detected as early as without probes.
Leaves to the caller: choosing the peers to probe, and how long to wait for a busy one (``Raft.peer_busy``, and
kvservice/shards/links).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Final, Protocol

import grpc

from replication.http2.client import NO_METHOD
from replication.peer_channel import METADATA_BYTES_MAX

PADDING: Final = (("redan-ping", "0" * (METADATA_BYTES_MAX + 1)),)
PROBE_SECONDS: Final = 10.0
"""As long as the core waits for a busy peer."""
ANSWER_SECONDS: Final = 0.02
"""A running event loop has answered by then."""
PING_SECONDS: Final = 0.1
"""Between pings: a heartbeat interval."""


class Probed(Protocol):
    """A link to a member, or a stream to another shard."""

    peer: str
    channel: grpc.aio.Channel | None
    """None unless it is open."""


class BusyPeers:
    """Probes silent peers."""

    def __init__(self, spawn: Callable[[Coroutine[None, None, None]], object]) -> None:
        self._spawn = spawn
        self._probed: set[Probed] = set()

    def probe(self, link: Probed | None, on_busy: Callable[[str], None]) -> None:
        """Find out why a peer is silent. ``on_busy`` is called with its name repeatedly while it is busy."""
        if link is not None and link.channel is not None and link not in self._probed:
            self._probed.add(link)
            self._spawn(self._probe(link, on_busy))

    async def _probe(self, link: Probed, on_busy: Callable[[str], None]) -> None:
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

"""Connects forwarding to the Forward streams between nodes, on the follower and on the leader.

Guarantees: a side that does not read is not written to, so what waits for it stays in its owner's bounded queue. The
forwarder learns of the end of a stream in the next event-loop turn, after all responses that came before the end.
Leaves to the caller: opening streams and accepting them (replication/peers, replication/peer_servicer).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

import grpc

from kvservice.dispatch.forwarding.forwarded import CallDamaged, ForwardedStream
from kvservice.dispatch.forwarding.forwarder import Forwarder
from replication.forward_wire import Response
from replication.peer_link import LinkBroken
from replication.peer_pump import Pump
from replication.peer_servicer import ForwardStream, RpcRefused
from replication.peers import ForwardCall
from replication.tasks import start_task

OpenForward = Callable[[str], Awaitable[ForwardCall]]


class _Sender:
    """Sends what a stream's owner has queued."""

    def __init__(self) -> None:
        self.pump: Pump | None = None
        """None until the stream is open."""
        self._loop = asyncio.get_running_loop()
        self._is_flush_due = False

    def flush(self) -> None:
        """Send now, as far as the stream has room."""
        if self.pump is not None:
            self.pump.flush()

    def wake(self) -> None:
        """Send in the next event-loop turn, so that everything from this turn shares a message."""
        if not self._is_flush_due:
            self._is_flush_due = True
            self._loop.call_soon(self._flush_when_due)

    def _flush_when_due(self) -> None:
        self._is_flush_due = False
        self.flush()


class StreamLink(_Sender):
    """One stream to a leader, from being opened to its end."""

    def __init__(self, forwarder: Forwarder, open_forward: OpenForward, leader: str) -> None:
        super().__init__()
        self._forwarder = forwarder
        self._is_closed = False
        self._task = start_task(self._carry(open_forward, leader), f"forward-{leader}")

    def close(self) -> None:
        """End the stream."""
        if not self._is_closed:
            self._is_closed = True
            self._task.cancel()

    def _ended(self) -> None:
        if not self._is_closed:
            # The task is ending by itself, and must not be cancelled while it closes the connection.
            self._is_closed = True
            self._forwarder.broken(self)

    def _received(self, response: Response) -> None:
        try:
            self._forwarder.received(self, response)
        except Exception as error:
            # A response can make this node apply entries, and a defect in that must stop it (process/defects). The task
            # would report it only some turns later.
            self._loop.call_exception_handler({"message": "a response of the leader failed", "exception": error})
            self._task.cancel()

    async def _carry(self, open_forward: OpenForward, leader: str) -> None:
        forwarder = self._forwarder
        try:
            call = await open_forward(leader)
        except LinkBroken:
            self._ended()
            return
        try:
            self.pump = call.pump(self._received, lambda: forwarder.next_request(self))
            forwarder.opened(self)
            with suppress(LinkBroken):
                await self.pump.run()
        finally:
            # Also after a defect in handling a response: the calls that were sent must not wait for ever.
            self._ended()
            await call.close()


def dial(forwarder: Forwarder, open_forward: OpenForward) -> None:
    """Let a forwarder open its links with ``replication.peers.Peers.open_forward``."""
    forwarder.dial = lambda leader: StreamLink(forwarder, open_forward, leader)


NewForwardedStream = Callable[[str, Callable[[], None], Callable[[], None]], ForwardedStream]
"""Builds a ForwardedStream from its peer's name, ``wake`` and ``flush`` (kvservice/assembly)."""


async def serve_forward(new_stream: NewForwardedStream, stream: ForwardStream) -> None:
    """Serve one stream of another node until it ends. Raises RpcRefused."""
    sender = _Sender()
    forwarded = new_stream(stream.peer.name, sender.wake, sender.flush)
    sender.pump = stream.pump(forwarded.received, forwarded.next_response)
    try:
        await sender.pump.run()
    except CallDamaged as error:
        raise RpcRefused(grpc.StatusCode.INVALID_ARGUMENT, str(error)) from error
    finally:
        forwarded.ended()

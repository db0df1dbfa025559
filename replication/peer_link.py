"""The outgoing stream to one peer: dials, greets, sends from a bounded queue, and redials when the stream breaks.

States: dialing → open → waiting (20 ms, doubled up to 1 s, jittered) → dialing; closed from any of them.

Guarantees: `send` never blocks, and on the compiled transport it writes to the socket at once. Messages that are sent
while a request is being written travel together in the next. The queue is bounded (replication/send_queue).
If the configured address fails, it is tried in turn with the address that the peer
advertises (``advertised``). Each broken or refused stream is reported once, in the next event-loop turn. While the
stream is closed the last few messages are kept, so that a vote request sent during the connect is not lost.
Leaves to the caller: resending lost messages (the Raft core does), and running `run` in a task.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from random import random
from time import monotonic
from typing import Final, NamedTuple

import grpc
from google.protobuf.message import DecodeError

from redan.raft.v1 import raft_pb2
from replication.core.messages import Message
from replication.peer_channel import Dialer, PeerOptions, is_timeout, longer_greeting, problem_of
from replication.peer_greeting import GreetingRefused, Introduction, NodeIdentity
from replication.peer_pump import Pump, pump_of
from replication.peer_secret import Proof
from replication.send_queue import SendQueue
from replication.wire import StateDigest
from replication.wire_compiled import encode

EXCHANGE: Final = "/redan.raft.v1.RaftService/Exchange"
HELD_MESSAGES_MAX: Final = 16
"""Messages kept for a peer that cannot be reached: of a leader, the heartbeats of the last second or two."""
HELD_BYTES_MAX: Final = 1024 * 1024
STEADY_SECONDS: Final = 1.0
"""A stream that stayed open this long resets the back-off."""

STATUS_SECONDS: Final = 0.5
"""How long to wait for the status of a stream that has ended. It arrives at once or never."""

WRITE_CUT_SHORT: Final = "Internal error from Core"
"""The error that grpc.aio reports, in place of the real reason, for a write into a stream that is being refused."""

RawStream = grpc.aio.StreamStreamCall[bytes, bytes]


class LinkBroken(Exception):  # noqa: N818 -- it says what happened
    """The stream to the peer could not be opened, or ended."""


class LinkCounts(NamedTuple):
    """What a link has done; for metrics."""

    messages_sent: int
    bytes_sent: int
    requests_sent: int
    dropped: int
    connects: int
    losses: int


class PeerLink:
    """The outgoing stream to one peer."""

    def __init__(
        self,
        peer: str,
        address: str,
        identity: NodeIdentity,
        dialer: Dialer,
        *,
        in_return: bool,
        on_lost: Callable[[PeerLink, bool], None],
        on_failed: Callable[[PeerLink, bool], None],
        on_greeted: Callable[[Introduction], None],
    ) -> None:
        # on_lost: called immediately when an open stream ends (True) or an attempt fails (False). on_failed: called for
        # the same events once ``problem`` has the reason.
        self.peer = peer
        self.address = address
        """The peer's address according to the configuration, or to the creator of this link."""
        self.advertised = ""
        """The address that the peer advertises, if known."""
        self.target = address
        """The address in use, or being tried."""
        self.in_return = in_return
        """The peer is in no known configuration, and is dialed only because it contacted this node."""
        self.is_open = False
        self.channel: grpc.aio.Channel | None = None
        """The connection of the stream, from the greeting until it is closed."""
        self.problem = ""
        """Why the last attempt failed or the last stream ended; empty while it is open."""
        self._identity = identity
        self._dialer = dialer
        self._options: PeerOptions = dialer.options
        self._greeting_seconds = dialer.options.greeting_seconds
        self._on_lost = on_lost
        self._on_failed = on_failed
        self._on_greeted = on_greeted
        self._queue = SendQueue(dialer.options)
        self._pump: Pump | None = None
        """Of the open stream."""
        self._receiver: tuple[int, asyncio.Timeout] | None = None
        """The incarnation of the process that the open stream leads to, and the means to end that stream."""
        self._redial = asyncio.Event()
        self._is_draining = False
        self._bytes_sent = self._requests_sent = 0
        self._connects = self._losses = 0

    @property
    def counts(self) -> LinkCounts:
        """What it has done so far."""
        queue = self._queue
        return LinkCounts(
            queue.messages_sent, self._bytes_sent, self._requests_sent, queue.dropped, self._connects, self._losses
        )

    @property
    def queued_bytes(self) -> int:
        """Bytes that wait to be sent."""
        return self._queue.size_bytes

    # -- in the hot path -----------------------------------------------------------------------------------------------

    def send(self, messages: Sequence[Message]) -> None:
        """Send or queue messages; those that do not fit are dropped."""
        pump = self._pump
        if pump is not None and (request := encode(messages, self._options.piece_bytes)) and pump.offer(request):
            self._queue.messages_sent += len(messages)
            self._bytes_sent += len(request)
            self._requests_sent += 1
            return
        self._queue.add(messages)
        if self._pump is not None:
            self._pump.flush()
        else:
            self._queue.keep_newest(HELD_MESSAGES_MAX, HELD_BYTES_MAX)

    def send_digest(self, digest: StateDigest) -> None:
        """Send a digest with the next request, replacing any digest that is still queued."""
        self._queue.add_digest(digest)
        if self._pump is not None:
            self._pump.flush()

    def _next_request(self) -> bytes | None:
        request = self._queue.next_request()
        if request is not None:
            self._bytes_sent += len(request)
            self._requests_sent += 1
        return request

    # -- connecting ----------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Keep the stream open until cancelled, or until all is sent after `drain`."""
        delay = self._options.retry_seconds_min
        while True:
            opened_at, connects = monotonic(), self._connects
            try:
                await self._attempt()
            except LinkBroken as error:
                self.problem = str(error)
                if self._connects == connects:
                    self.target = self.advertised if self.advertised and self.target == self.address else self.address
            if self._is_draining:
                return
            self._on_failed(self, self._connects > connects)
            if monotonic() - opened_at >= STEADY_SECONDS:
                delay = self._options.retry_seconds_min
            self._redial.clear()
            try:
                async with asyncio.timeout(delay * (0.5 + random() / 2)):
                    await self._redial.wait()
                delay = self._options.retry_seconds_min
            except TimeoutError:
                delay = min(2 * delay, self._options.retry_seconds_max)

    def peer_is_up(self, incarnation: int) -> None:
        """Skip the back-off, and end a stream to an earlier process of the peer.

        If that process's IP address is gone, nothing else ends the stream before a keepalive ping times out.
        """
        self._redial.set()
        if self._receiver is not None and self._receiver[0] < incarnation:
            (_, deadline), self._receiver = self._receiver, None
            deadline.reschedule(0)

    def drain(self) -> None:
        """Let `run` end once the queue is sent or the stream has failed."""
        self._is_draining = True
        self._redial.set()
        if self._pump is not None:
            # `run` then waits for the peer to finish: closing the connection would discard what it has not read yet.
            self._pump.finish()

    async def _attempt(self) -> None:
        """Open the stream and write until it ends. Raise LinkBroken, with the reason, in every case but a drain."""
        channel: grpc.aio.Channel | None = None
        seconds, self._greeting_seconds = self._greeting_seconds, self._options.greeting_seconds
        try:
            try:
                channel = await self._dialer.channel(self.target)
                async with asyncio.timeout(seconds):
                    proof = await self._dialer.proof(channel, seconds)
                    call: RawStream = channel.stream_stream(EXCHANGE)(metadata=proof.metadata)
                    introduction = await self._greet(call, proof)
            except (LinkBroken, grpc.aio.AioRpcError, OSError) as error:
                # Extend the timeout only for a peer that accepted the connection. A dead name is resolved again soon.
                if is_timeout(error) and channel is not None and channel.get_state() is grpc.ChannelConnectivity.READY:
                    self._greeting_seconds = longer_greeting(self._options, seconds)
                self._on_lost(self, False)
                raise LinkBroken(problem_of(error) or "no greeting within the time") from error
            is_outdated = await self._carry(channel, call, introduction)
            if not self._is_draining:
                self._lost()
                raise LinkBroken("it has started again" if is_outdated else await _reason(call))
        finally:
            if channel is not None:
                await channel.close()

    async def _greet(self, call: RawStream, proof: Proof) -> Introduction:
        """Exchange greetings and return the peer's. Raise LinkBroken, OSError."""
        request = raft_pb2.ExchangeRequest(greeting=self._identity.greeting(self.peer, in_return=self.in_return))
        raw = await first_response(call, request.SerializeToString(), proof)
        try:
            response = raft_pb2.ExchangeResponse.FromString(raw)
            return self._identity.accept(response.greeting, expected=self.peer)
        except (DecodeError, GreetingRefused) as error:
            raise LinkBroken(str(error) or "the answer is not a redan.raft.v1.ExchangeResponse") from error

    async def _carry(self, channel: grpc.aio.Channel, call: RawStream, introduction: Introduction) -> bool:
        """Send on a greeted stream until it ends, whichever side ends it. Return whether `peer_is_up` did."""
        # Nothing comes back on this stream after the greeting.
        pump = self._pump = pump_of(call, lambda _response: None, self._next_request)
        self.channel, self.is_open, self.problem = channel, True, ""
        self._connects += 1
        try:
            self._on_greeted(introduction)
            if self._is_draining:
                pump.finish()
            with suppress(TimeoutError):
                async with asyncio.timeout(None) as deadline:
                    self._receiver = introduction.incarnation, deadline
                    await pump.run()
            return deadline.expired()
        finally:
            self.channel, self.is_open, self._pump, self._receiver = None, False, None, None

    def _lost(self) -> None:
        self._losses += 1
        # The queued messages are useless now: the core restarts replication with a probe.
        self._queue.keep_newest(0, 0)
        self._on_lost(self, True)


async def first_response(call: RawStream, request: bytes, proof: Proof) -> bytes:
    """Send a stream's first request, and return the response once the peer is proven. Raise LinkBroken, OSError."""
    try:
        await call.write(request)
        raw: object = await call.read()
    except grpc.aio.AioRpcError, asyncio.InvalidStateError:
        raw = None
    if not isinstance(raw, bytes):
        raise LinkBroken(await _reason(call))
    await proof.check(call)
    return raw


async def _reason(call: RawStream) -> str:
    """Return a readable reason why a stream ended."""
    try:
        async with asyncio.timeout(STATUS_SECONDS):
            code, details = await call.code(), await call.details()
    except TimeoutError:
        return "the stream cannot be written any more"
    if details == WRITE_CUT_SHORT:
        return "the other side ended it before it had read what was sent"
    return f"{code.name}: {details}" if details else code.name

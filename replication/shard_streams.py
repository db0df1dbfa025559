"""Carries the streams between shards (kvservice/shards/transport) over the peer port, as calls of Link.

They have the TLS, the cluster secret and the aliases of all calls between nodes. The first request and the first
response are empty: they only complete the proof of the secret.

Guarantees: the messages of one turn of the event loop share a request. A receiver hears of the end of its stream once,
unless it has closed the stream itself.
Leaves to the caller: checking who is at the other end, timeouts, and bounding what is queued.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, Final, Protocol

import grpc
from google.protobuf.message import DecodeError

from redan.raft.v1 import raft_pb2
from replication.busy_peers import BusyPeers
from replication.peer_channel import Dialer, problem_of
from replication.peer_link import LinkBroken, RawStream, first_response
from replication.peer_pump import TURN_BYTES, Pump, pump_of
from replication.wiring import unconnected

LINK: Final = "/redan.raft.v1.RaftService/Link"
ENDED: Final = "the stream has ended"


class Receiver(Protocol):
    """Takes what arrives at one end of a stream."""

    def received(self, message: bytes) -> None:
        """Handle the next message."""

    def ended(self, reason: str) -> None:
        """Handle the end of the stream, or the failure to connect it."""


class ShardStream:
    """One end of a stream. Requests and responses have the same encoding."""

    def __init__(self, busy_peers: BusyPeers, peer: str = "") -> None:
        self._busy_peers = busy_peers
        self.peer = peer
        self.channel: grpc.aio.Channel | None = None
        """Of a stream that this node has dialed, while it carries messages."""
        self.receiver: Receiver
        self.task: asyncio.Task[Any]
        self.queued_bytes = 0
        self.is_closed = False
        self._queue: deque[bytes] = deque()
        self._pump: Pump | None = None
        self._loop = asyncio.get_running_loop()
        self._is_flush_due = False

    def send(self, message: bytes) -> None:
        """Queue a message."""
        if self.is_closed:
            return
        self._queue.append(message)
        self.queued_bytes += len(message)
        if not self._is_flush_due:
            self._is_flush_due = True
            self._loop.call_soon(self._flush)

    def probe(self, on_busy: Callable[[], None]) -> None:
        """Find out why a dialed node is silent, and call back repeatedly while its event loop is blocked."""
        self._busy_peers.probe(self, lambda _peer: on_busy())

    def close(self) -> None:
        """End the stream."""
        if not self.is_closed:
            self._drop()
            self.task.cancel()

    def end(self, reason: str) -> None:
        """Report that the stream has ended by itself."""
        if not self.is_closed:
            self._drop()
            self.receiver.ended(reason)

    async def carry(self, call: object) -> None:
        """Carry messages until the other side ends the call. Raise DecodeError."""
        self._pump = pump_of(call, self._received, self._next_message)
        self._pump.flush()
        await self._pump.run()

    def _drop(self) -> None:
        self.is_closed, self.queued_bytes = True, 0
        self.channel = None
        self._queue.clear()

    def _flush(self) -> None:
        self._is_flush_due = False
        if self._pump is not None and not self.is_closed:
            self._pump.flush()

    def _next_message(self) -> bytes | None:
        messages: list[bytes] = []
        size = 0
        while self._queue and (not messages or size + len(self._queue[0]) <= TURN_BYTES):
            messages.append(self._queue.popleft())
            size += len(messages[-1])
        self.queued_bytes -= size
        return raft_pb2.LinkRequest(messages=messages).SerializeToString() if messages else None

    def _received(self, raw: bytes) -> None:
        for message in raft_pb2.LinkRequest.FromString(raw).messages:
            if self.is_closed:
                return
            try:
                self.receiver.received(message)
            except Exception as error:
                # As the result of the task, a defect would only be logged.
                self._loop.call_exception_handler({"message": "a message of a shard failed", "exception": error})
                self.task.cancel()
                return


class ShardStreams:
    """Opens and accepts the streams of one node."""

    def __init__(self, dialer: Dialer) -> None:
        self._dialer = dialer
        self._dialed: set[asyncio.Task[None]] = set()
        self._busy_peers = BusyPeers(self._spawn)
        self.accept: Callable[[ShardStream], Receiver] = unconnected()
        """Takes a stream that another node has opened."""

    def dial(self, address: str, receiver: Receiver) -> ShardStream:
        """Begin to connect to a peer address."""
        stream = ShardStream(self._busy_peers, address)
        stream.receiver = receiver
        stream.task = self._spawn(self._carry(address, stream), f"link to {address}")
        return stream

    def _spawn(self, work: Coroutine[None, None, None], name: str = "probe of a link") -> asyncio.Task[None]:
        task = asyncio.create_task(work, name=name)
        self._dialed.add(task)
        task.add_done_callback(self._dialed.discard)
        return task

    async def _carry(self, address: str, stream: ShardStream) -> None:
        channel, reason = None, ENDED
        try:
            channel = await self._dialer.channel(address)
            proof = await self._dialer.proof(channel)
            call: RawStream = channel.stream_stream(LINK)(metadata=proof.metadata)
            await first_response(call, b"", proof)
            stream.channel = channel
            await stream.carry(call)
        except (LinkBroken, grpc.aio.AioRpcError, OSError, DecodeError) as error:
            reason = problem_of(error) or ENDED
        finally:
            stream.end(reason)
            if channel is not None:
                await channel.close()

    async def serve(self, context: grpc.aio.ServicerContext[bytes, bytes]) -> None:
        """Carry a stream that another node has opened, once that node has proved the secret."""
        await context.write(b"")
        stream, task = ShardStream(self._busy_peers), asyncio.current_task()
        assert task is not None
        stream.task = task
        stream.receiver = self.accept(stream)
        try:
            await stream.carry(context)
        except DecodeError:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, "not a redan.raft.v1.LinkRequest")
        except asyncio.CancelledError:
            if stream.is_closed:
                # This node ended the stream. Without a status, the other side would keep waiting.
                await context.abort(grpc.StatusCode.ABORTED, ENDED)
            raise
        finally:
            stream.end(ENDED)

    async def stop(self) -> None:
        """End the streams that this node has opened."""
        if self._dialed:
            for task in self._dialed:
                if not task.cancelling():
                    task.cancel()
            await asyncio.wait(self._dialed)

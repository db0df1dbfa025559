"""A node's peer server and links without the rest of the node, and a listener that records their events.

Guarantees: every wait has a timeout; addresses are 127.0.0.x, and the kernel chooses the ports.
Leaves to the caller: ending every node with ``stop`` (``async with`` does it).
"""

from __future__ import annotations

import asyncio
import socket
from collections import deque
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final, Self

import grpc

from persistence.disk import Disk, RealDisk
from redan.raft.v1 import raft_pb2
from replication.core.membership import Configuration
from replication.core.messages import AppendPiece, InstallSnapshot, Message
from replication.peer_channel import Dialer, PeerOptions
from replication.peer_greeting import NodeIdentity
from replication.peer_pems import PeerTls
from replication.peer_secret import ClusterSecret
from replication.peer_server import PeerServer
from replication.peer_servicer import Attached, ForwardStream, PeerServicer, RpcRefused
from replication.peers import ForwardCall, PeerEvent, Peers
from replication.snapshot_receiver import SnapshotReceiver
from replication.snapshot_stream import SnapshotSender
from replication.wire import StateDigest
from tests.harness.async_waiting import until
from tests.harness.waiting import TIMEOUT_S

WAIT_SECONDS: Final = TIMEOUT_S
CLUSTER: Final = "c1"
QUICK: Final = PeerOptions(retry_seconds_max=0.1, greeting_seconds=30.0)


def closed_port() -> int:
    """Return a port on which nobody listens."""
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return int(listener.getsockname()[1])


class Listener:
    """Records the events that a node would receive."""

    def __init__(self) -> None:
        self.received: list[tuple[str, int, Message]] = []
        self.lost: list[tuple[str, float]] = []
        self.sent: list[tuple[str, bool]] = []
        self.snapshots: list[tuple[str, InstallSnapshot]] = []
        self.digests: list[tuple[str, StateDigest]] = []
        self.events: list[tuple[PeerEvent, str, str]] = []
        self.batches: list[int] = []
        """The number of messages in each call of ``receive``."""
        self.raises: Exception | None = None

    def receive(self, sender: str, incarnation: int, messages: list[Message]) -> None:
        if self.raises is not None:
            raise self.raises
        if isinstance(messages[0], AppendPiece):
            return
        self.batches.append(len(messages))
        self.received.extend((sender, incarnation, message) for message in messages)

    def peer_lost(self, peer: str) -> None:
        self.lost.append((peer, asyncio.get_running_loop().time()))

    def snapshot_sent(self, peer: str, ok: bool) -> None:
        self.sent.append((peer, ok))

    def snapshot_received(self, sender: str, snapshot: InstallSnapshot) -> None:
        self.snapshots.append((sender, snapshot))

    def digest_received(self, sender: str, digest: StateDigest) -> None:
        self.digests.append((sender, digest))

    def note(self, event: PeerEvent, peer: str, text: str) -> None:
        self.events.append((event, peer, text))


async def echo(stream: ForwardStream) -> None:
    """Serve a Forward stream by replying to each forwarded call with the commands that it contains."""
    responses: deque[raft_pb2.ForwardResponse] = deque()

    def answer(request: raft_pb2.ForwardRequest) -> None:
        replies = [raft_pb2.ForwardReply(call_id=call.call_id, replies=call.commands) for call in request.calls]
        responses.append(raft_pb2.ForwardResponse(replies=replies, term=request.term))
        pump.flush()

    pump = stream.pump(answer, lambda: responses.popleft().SerializeToString() if responses else None)
    await pump.run()


class Forwarding:
    """The follower's side of a Forward stream, which carries client commands to the leader.

    It lets a test write requests and read responses one at a time.
    """

    def __init__(self, call: ForwardCall) -> None:
        self._call = call
        self._requests: deque[bytes] = deque()
        self._responses: deque[raft_pb2.ForwardResponse] = deque()
        self._pump = call.pump(self._responses.append, lambda: self._requests.popleft() if self._requests else None)
        self.running = asyncio.ensure_future(self._pump.run())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.running.cancel()
        await asyncio.wait([self.running])
        await self._call.close()

    def write(self, request: raft_pb2.ForwardRequest) -> None:
        self._requests.append(request.SerializeToString())
        self._pump.flush()

    async def read(self) -> raft_pb2.ForwardResponse | None:
        """Return the next response; None once the stream has ended."""
        await until(lambda: self._responses or self.running.done())
        return self._responses.popleft() if self._responses else None


class PeerNode:
    """The parts of one node that talk to its peers: server, outgoing links and snapshot transfer."""

    is_compiled = QUICK.is_compiled

    def __init__(
        self,
        name: str,
        directory: Path,
        *,
        host: str = "127.0.0.1",
        port: int = 0,
        cluster_id: str = CLUSTER,
        incarnation: int = 1,
        options: PeerOptions = QUICK,
        tls: PeerTls | None = None,
        disk: Disk | None = None,
        forward: Callable[[ForwardStream], Awaitable[None]] = echo,
        attached: bool = True,
        secret: str | ClusterSecret = "",
        is_compiled: bool | None = None,
    ) -> None:
        self.is_compiled = self.is_compiled if is_compiled is None else is_compiled
        options = self.options = options._replace(is_compiled=self.is_compiled)
        self.name = name
        self.directory = directory
        self.disk = disk or RealDisk()
        self.disk.make_dirs(directory)
        self.listener = Listener()
        self.defects: list[BaseException] = []
        self.identity = NodeIdentity(name, incarnation, cluster_id=cluster_id, resp_address=f"{name}:6379")
        self.secret = (ClusterSecret(secret) if isinstance(secret, str) else secret) if secret else None
        self.dialer = Dialer(options, tls, name=name, secret=self.secret)
        self.refused: list[tuple[str, str]] = []
        """The refused peers, each with the name that it gave and the reason."""
        self.receiver = SnapshotReceiver(directory, self.disk, self.listener.snapshot_received)
        self.useless: list[tuple[Path | None, str]] = []
        """The snapshots of this node that were reported as unusable, each with the reason."""
        self.sender = SnapshotSender(
            directory,
            self.disk,
            self.identity,
            self.dialer,
            on_useless=lambda path, reason: self.useless.append((path, reason)),
        )
        self.servicer = PeerServicer(
            self.identity,
            introduce=self._introduce,
            join=self._join,
            find=lambda sender: self.peers.find(sender),
            on_greeted=lambda introduction: self.peers.greeted(introduction),
            on_stream_ended=lambda sender: self.peers.stream_ended(sender),
            on_defect=self.defects.append,
            on_refused=lambda caller, _address, text: self.refused.append((caller, text)),
            secret=self.secret,
        )
        self.peers = Peers(
            self.identity,
            self.dialer,
            self.sender,
            has_stream_from=self.servicer.has_stream_from,
            on_event=self.listener.note,
        )
        self.peers.attach(self.listener)
        self.server = PeerServer(f"{host}:{port}", self.servicer, options, tls)
        self._forward = forward
        if attached:
            self.attach()

    def attach(self) -> None:
        self.servicer.attach(Attached(self.listener, self.receiver, self._forward, self.listener.digest_received))

    async def __aenter__(self) -> Self:
        await self.server.start()
        self.identity.peer_address = self.address
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def stop(self) -> None:
        await self.peers.stop()
        await self.server.stop()
        await self.receiver.stop()

    @property
    def address(self) -> str:
        return self.server.address

    def knows(self, *others: PeerNode, at: dict[str, str] | None = None) -> None:
        """Configure this node and ``others`` as the voters that this node knows; ``at`` overrides addresses by name."""
        addresses = {node.name: node.address for node in (self, *others)} | (at or {})
        self.peers.peers_changed(Configuration(tuple(sorted(addresses)), addresses=addresses))

    async def has_opened(self, *others: PeerNode) -> None:
        """Wait until this node has an open stream to each of ``others``.

        The incarnation (the number that identifies one start of a node) must match, because a stream from before a
        peer's restart may still look open.
        """

        def leads_to(other: PeerNode) -> bool:
            link = self.peers.links.get(other.name)
            return link is not None and link._receiver is not None and link._receiver[0] == other.identity.incarnation

        await until(lambda: all(map(leads_to, others)))

    async def forwarding(self, leader: str) -> Forwarding:
        return Forwarding(await self.peers.open_forward(leader))

    def _introduce(self, request: raft_pb2.IntroduceRequest) -> raft_pb2.IntroduceResponse:
        identity = self.identity
        return raft_pb2.IntroduceResponse(
            name=self.name, cluster_id=identity.cluster_id, leader=request.name, incarnation=identity.incarnation
        )

    async def _join(self, request: raft_pb2.JoinRequest) -> raft_pb2.JoinResponse:
        if not request.name:
            raise RpcRefused(grpc.StatusCode.INVALID_ARGUMENT, "who joins has a name")
        return raft_pb2.JoinResponse(accepted=True, cluster_id=self.identity.cluster_id, leader=self.name)


class Proxy:
    """A TCP relay in front of a node, which can hold bytes back, or cut every connection."""

    def __init__(self, target: str) -> None:
        self.host, _, port = target.rpartition(":")
        self._port = int(port)
        self._flows = asyncio.Event()
        self._flows.set()
        self._writers: list[asyncio.StreamWriter] = []
        self._connecting: set[asyncio.Task[None]] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self.bytes_relayed = 0
        self.cut_after_bytes: int | None = None
        """When ``bytes_relayed`` reaches this limit, all connections are cut and the limit is reset to None."""
        self.connections = 0

    async def __aenter__(self) -> Self:
        # Accept connections by hand. asyncio.start_server sets up each connection in a task that the caller cannot
        # await, so it would leak connections that arrive during shutdown.
        self._listener = socket.create_server(("127.0.0.1", 0), backlog=16)
        self._listener.setblocking(False)
        asyncio.get_running_loop().add_reader(self._listener.fileno(), self._accept)
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        return self

    async def __aexit__(self, *_: object) -> None:
        asyncio.get_running_loop().remove_reader(self._listener.fileno())
        self._listener.close()
        await asyncio.gather(*self._connecting)
        self.cut()
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await asyncio.sleep(0)  # an aborted transport closes its socket in the next loop iteration

    def stall(self) -> None:
        """Stop relaying; connections stay open."""
        self._flows.clear()

    def flow(self) -> None:
        self._flows.set()

    def cut(self) -> None:
        """Reset every connection."""
        for writer in self._writers:
            writer.transport.abort()
        self._writers.clear()

    def _accept(self) -> None:
        try:
            connected, _ = self._listener.accept()
        except BlockingIOError, ConnectionAbortedError:
            return
        self.connections += 1
        task = asyncio.ensure_future(self._connect(connected))
        self._connecting.add(task)
        task.add_done_callback(self._connecting.discard)

    async def _connect(self, connected: socket.socket) -> None:
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        reader, writer = await asyncio.open_connection(sock=connected)
        try:
            other_reader, other_writer = await asyncio.open_connection(self.host, self._port)
        except OSError:
            writer.transport.abort()
            return
        self._writers += [writer, other_writer]
        for source, sink in ((reader, other_writer), (other_reader, writer)):
            task = asyncio.ensure_future(self._relay(source, sink))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _relay(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        try:
            while content := await source.read(65536):
                await self._flows.wait()
                sink.write(content)
                await sink.drain()
                self.bytes_relayed += len(content)
                if self.cut_after_bytes is not None and self.bytes_relayed >= self.cut_after_bytes:
                    self.cut_after_bytes = None
                    self.cut()
            sink.close()
        except OSError:
            sink.transport.abort()

"""The outgoing side of the peer network: a link to each peer, snapshot transfers, and unary calls.

Implements the Transport port. Each peer has its own task, so a slow or dead peer does not delay the others.

Guarantees: `send`, `send_snapshot`, `send_digest` and `peers_changed` never block. The loss of a peer is reported in
the event-loop turn in which its stream breaks or a dial is refused. A refused dial is not reported while the peer's own
stream to this node is open, since the peer is evidently alive.
A member is dialed at its configured address, unless `moves` redirects it. If that fails and the member has greeted, its
advertised address is tried too. A node that greets but is in no known configuration, such as a leader whose
configuration has not arrived yet, is dialed at its advertised address for as long as its stream is open.
Leaves to the caller: reporting inbound streams (`greeted`, `stream_ended`, `has_stream_from`), and calling `stop`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from typing import Final, Protocol

import grpc
from google.protobuf.message import DecodeError
from google.protobuf.message import Message as Protobuf

from redan.raft.v1 import raft_pb2
from replication.batch_messages import BatchResponse
from replication.core.membership import MEMBERS_MAX, Configuration
from replication.core.messages import InstallSnapshot, Message
from replication.forward_wire import Response, decode_response
from replication.peer_channel import Dialer, is_timeout, longer_greeting, problem_of
from replication.peer_greeting import GreetingRefused, Introduction, NodeIdentity
from replication.peer_link import LinkBroken, PeerLink, RawStream, first_response
from replication.peer_pump import NextMessage, Pump, pump_of
from replication.peer_servicer import SERVICE
from replication.snapshot_stream import SnapshotSender, TransferFailed
from replication.tasks import start_task
from replication.wire import StateDigest

FORWARD: Final = "/redan.raft.v1.RaftService/Forward"
DRAIN_SECONDS: Final = 2.0
"""Time to flush the queue of a removed peer, which includes the commit of its removal."""
REASONS_MAX: Final = 2
"""A member has at most two addresses: the configured one and the advertised one."""
SNAPSHOT_PAUSE_SECONDS: Final = 1.0
"""Delay before a failed transfer is reported, because the core then requests the next one at once."""
FIND_SECONDS: Final = 1.0
"""Timeout for asking which process of a peer is running: half the timeout of the greeting that waits for it."""


class PeerEvent(Enum):
    """Events that are logged."""

    CONNECTED = "connected"
    LOST = "lost"
    UNREACHABLE = "unreachable"
    """The first failed attempt in a series, or one that failed for a new reason."""
    SNAPSHOT_SENT = "snapshot_sent"
    SNAPSHOT_NOT_SENT = "snapshot_not_sent"


class PeersListener(Protocol):
    """The Raft node's interface for events of its links. No call blocks."""

    def peer_lost(self, peer: str) -> None:
        """Report that a stream to or from a peer has ended or was refused."""

    def snapshot_sent(self, peer: str, ok: bool) -> None:
        """Report that a peer has installed a snapshot, or that the transfer failed."""


class Peers:
    """Links to the other nodes."""

    def __init__(
        self,
        identity: NodeIdentity,
        dialer: Dialer,
        snapshots: SnapshotSender,
        *,
        has_stream_from: Callable[[str], bool] = lambda _peer: False,
        on_event: Callable[[PeerEvent, str, str], None] = lambda _event, _peer, _text: None,
    ) -> None:
        # has_stream_from: whether a peer has an open stream to this node. on_event: called with event, peer and reason.
        self.introductions: dict[str, Introduction] = {}
        """The last greeting of each peer. Bound: the members, and other nodes that greeted."""
        self.moves: Mapping[tuple[str, str], str] = {}
        """The new address of each moved member, by its name and old address. Set before the first link is made."""
        self._identity = identity
        self._dialer = dialer
        self._snapshots = snapshots
        self._has_stream_from = has_stream_from
        self._on_event = on_event
        self._listener: PeersListener | None = None
        self._links: dict[str, PeerLink] = {}
        self._members: Mapping[str, str] = {}
        self._tasks: dict[PeerLink, asyncio.Task[None]] = {}
        """Of every link, also of those that are being drained."""
        self._transfers: dict[str, asyncio.Task[None]] = {}
        self._bytes_sent = self._messages_sent = 0
        """The totals of links that have ended."""
        self._logged_reasons: dict[str, list[str]] = {}
        """The logged reasons why each peer was unreachable, one per address tried."""
        self._forward_seconds = dialer.options.greeting_seconds
        """How long the next Forward stream may take to open."""
        self._forward_problem: tuple[str, str] | None = None
        """The peer and reason of the last logged failure to open a Forward stream."""
        self._is_stopped = False

    def attach(self, listener: PeersListener) -> None:
        """Report losses and sent snapshots to the node from here on."""
        self._listener = listener

    # -- the port ------------------------------------------------------------------------------------------------------

    def send(self, peer: str, messages: Sequence[Message]) -> None:
        """Queue messages for a peer, in order; drop them when there is no room or no peer of that name."""
        link = self._links.get(peer)
        if link is not None:
            link.send(messages)

    def send_snapshot(self, peer: str, snapshot: InstallSnapshot) -> None:
        """Start sending the newest snapshot. The node's ``snapshot_sent`` is called at the end.

        A running transfer to the same peer is cancelled without that call.
        """
        if (before := self._transfers.pop(peer, None)) is not None:
            before.cancel()
        if not self._is_stopped:
            self._transfers[peer] = start_task(self._transfer(peer, snapshot), f"snapshot-{peer}")

    def peers_changed(self, configuration: Configuration) -> None:
        """Dial new and moved members, and close the links to removed ones in the next event-loop turn.

        The delay lets this turn's messages, which announce the removal, still reach them.
        """
        name = self._identity.name
        written = {peer: configuration.addresses.get(peer, "") for peer in configuration.members if peer != name}
        self._members = {peer: self.moves.get((peer, address), address) for peer, address in written.items()}
        for peer, address in self._members.items():
            if address:
                self._dial(peer, address, in_return=False)
        asyncio.get_running_loop().call_soon(self._end_former_members)

    def _end_former_members(self) -> None:
        for peer, link in list(self._links.items()):
            if peer not in self._members and not link.in_return:
                self._end(peer)

    def send_digest(self, digest: StateDigest) -> None:
        """Send a state digest to every peer, replacing any digest that is still queued."""
        for link in self._links.values():
            link.send_digest(digest)

    # -- the inbound side ----------------------------------------------------------------------------------------------

    def greeted(self, introduction: Introduction) -> None:
        """Record that a peer has opened a stream to this node."""
        peer = introduction.name
        self.introductions[peer] = introduction
        link = self._links.get(peer)
        if link is not None:
            link.advertised = introduction.peer_address
            link.peer_is_up(introduction.incarnation)
        elif introduction.peer_address and not introduction.in_return and len(self._links) < 2 * MEMBERS_MAX:
            self._dial(peer, introduction.peer_address, in_return=True)

    def stream_ended(self, peer: str) -> None:
        """Record that a peer's stream to this node has ended without a successor."""
        link = self._links.get(peer)
        if link is not None and link.in_return:
            self._end(peer)

    # -- status --------------------------------------------------------------------------------------------------------

    @property
    def links(self) -> Mapping[str, PeerLink]:
        """The links by the name of the peer."""
        return self._links

    @property
    def bytes_sent(self) -> int:
        """Bytes of messages and snapshots sent so far, including to former peers."""
        return self._bytes_sent + sum(link.counts.bytes_sent for link in self._tasks) + self._snapshots.bytes_sent

    @property
    def messages_sent(self) -> int:
        """Raft messages sent so far, including to former peers."""
        return self._messages_sent + sum(link.counts.messages_sent for link in self._tasks)

    def problem_with(self, peer: str, *, is_leader: bool) -> str:
        """Return the last error of a stream that this node needs to a peer; empty while they are all open."""
        if (link := self._links.get(peer)) is not None and not link.is_open:
            return link.problem or "not connected yet"
        forward_peer, problem = self._forward_problem or ("", "")
        return problem if is_leader and forward_peer == peer else ""

    def address_of(self, peer: str) -> str:
        """Return where a peer is dialed, or an empty text."""
        link = self._links.get(peer)
        return link.target if link is not None else self._members.get(peer, "")

    # -- calls ---------------------------------------------------------------------------------------------------------

    async def introduce(
        self, address: str, request: raft_pb2.IntroduceRequest, timeout_seconds: float
    ) -> raft_pb2.IntroduceResponse:
        """Ask the node at ``host:port`` who it is. Raises grpc.aio.AioRpcError, OSError."""
        return await self._call(address, "Introduce", request, raft_pb2.IntroduceResponse, timeout_seconds)

    async def ask_member(self, name: str, address: str, timeout_seconds: float) -> raft_pb2.IntroduceResponse | None:
        """Ask who is at an address; return the answer if it is this member of this cluster, else None.

        Raises TimeoutError if the connection was neither answered nor refused in time.
        """
        identity = self._identity
        request = raft_pb2.IntroduceRequest(
            cluster_id=identity.cluster_id, name=identity.name, peer_address=identity.peer_address
        )
        try:
            async with asyncio.timeout(timeout_seconds):
                response = await self.introduce(address, request, timeout_seconds)
        except (grpc.aio.AioRpcError, OSError) as error:
            if is_timeout(error):
                raise TimeoutError from error
            return None
        # A node that has just started has not read yet which cluster it belongs to.
        return response if response.name == name and response.cluster_id in ("", identity.cluster_id) else None

    async def find(self, peer: str) -> dict[str, int]:
        """Return the incarnation of each process that answers at one of the peer's known addresses, by address."""
        said = self.introductions[peer].peer_address if peer in self.introductions else ""
        found: dict[str, int] = {}

        async def ask(address: str) -> None:
            with suppress(TimeoutError):
                if (response := await self.ask_member(peer, address, FIND_SECONDS)) is not None:
                    found[address] = response.incarnation

        await asyncio.gather(*map(ask, {self._members.get(peer, ""), said} - {""}))
        return found

    async def join(self, address: str, request: raft_pb2.JoinRequest, timeout_seconds: float) -> raft_pb2.JoinResponse:
        """Ask the node at ``host:port`` to add a member. Raises grpc.aio.AioRpcError, OSError."""
        return await self._call(address, "Join", request, raft_pb2.JoinResponse, timeout_seconds)

    async def inspect(self, peer: str, topic: str, timeout_seconds: float, argument: bytes = b"") -> bytes:
        """Ask a member about itself. Raises grpc.aio.AioRpcError, OSError."""
        request = raft_pb2.InspectRequest(greeting=self._identity.greeting(peer), topic=topic, argument=argument)
        response = await self._call(
            self.address_of(peer), "Inspect", request, raft_pb2.InspectResponse, timeout_seconds
        )
        return bytes(response.content)

    async def _call[Answer: Protobuf](
        self, address: str, method: str, request: Protobuf, kind: type[Answer], timeout_seconds: float
    ) -> Answer:
        """Make one unary call, on a connection of its own."""
        channel = await self._dialer.channel(address, timeout_seconds)
        try:
            proof = await self._dialer.proof(channel, timeout_seconds)
            begin: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(f"/{SERVICE}/{method}")
            call = begin(request.SerializeToString(), timeout=timeout_seconds, metadata=proof.metadata)
            response = await call
            await proof.check(call)
            return kind.FromString(response)
        except DecodeError as error:
            raise OSError(f"the answer is not a {kind.DESCRIPTOR.full_name}") from error
        finally:
            await channel.close()

    async def open_forward(self, peer: str) -> ForwardCall:
        """Open a Forward stream to a peer, greeted, on a connection of its own. Raises LinkBroken."""
        address = self.address_of(peer)
        if not address:
            raise LinkBroken(f"the address of {peer} is unknown")
        try:
            channel = await self._dialer.channel(address)
        except OSError as error:
            raise LinkBroken(str(error)) from error
        options = self._dialer.options
        seconds, self._forward_seconds = self._forward_seconds, options.greeting_seconds
        try:
            async with asyncio.timeout(seconds):
                proof = await self._dialer.proof(channel, seconds)
                call: RawStream = channel.stream_stream(FORWARD)(metadata=proof.metadata)
                request = raft_pb2.ForwardRequest(greeting=self._identity.greeting(peer))
                response = _forward_response(await first_response(call, request.SerializeToString(), proof))
            greeting = raft_pb2.Greeting() if isinstance(response, BatchResponse) else response.greeting
            self.introductions[peer] = self._identity.accept(greeting, expected=peer)
        except (LinkBroken, GreetingRefused, grpc.aio.AioRpcError, OSError) as error:
            await channel.close()
            problem = f"{peer} takes no commands: {problem_of(error) or 'no greeting within the time'}"
            if is_timeout(error):
                self._forward_seconds = longer_greeting(options, seconds)
            self._forward_failed(peer, problem)
            raise LinkBroken(problem) from error
        except asyncio.CancelledError:
            await channel.close()
            raise
        self._forward_recovered()
        return ForwardCall(channel, call)

    def _forward_failed(self, peer: str, problem: str) -> None:
        """Report, once, that forwarding to a peer fails although its link is open. Nothing else would show it."""
        if self._is_linked(peer) and self._forward_problem != (peer, problem):
            self._forward_recovered(unless=peer)
            self._forward_problem = (peer, problem)
            self._on_event(PeerEvent.UNREACHABLE, peer, problem)

    def _forward_recovered(self, *, unless: str = "") -> None:
        """Withdraw the last report of ``_forward_failed``, even if commands go to another leader by now."""
        reported, self._forward_problem = self._forward_problem, None
        if reported is not None and (peer := reported[0]) != unless and self._is_linked(peer):
            self._on_event(PeerEvent.CONNECTED, peer, self.address_of(peer))

    def _is_linked(self, peer: str) -> bool:
        return peer in self._links and self._links[peer].is_open

    # -- links ---------------------------------------------------------------------------------------------------------

    async def stop(self) -> None:
        """End all links and transfers, after one last turn in which what waits is written."""
        self._is_stopped = True
        tasks = [*self._tasks.values(), *self._transfers.values()]
        for transfer in self._transfers.values():
            transfer.cancel()
        for peer in list(self._links):
            self._end(peer)
        if tasks:
            await asyncio.wait(tasks)
        self._snapshots.stop()

    def _dial(self, peer: str, address: str, *, in_return: bool) -> None:
        link = self._links.get(peer)
        if link is not None and address in (link.address, link.target):
            link.address, link.in_return = address, in_return
            return
        if self._is_stopped:
            return
        if link is not None:
            self._end(peer)
        link = self._links[peer] = PeerLink(
            peer,
            address,
            self._identity,
            self._dialer,
            in_return=in_return,
            on_lost=self._link_lost,
            on_failed=self._link_failed,
            on_greeted=self._link_opened,
        )
        if (introduction := self.introductions.get(peer)) is not None:
            link.advertised = introduction.peer_address
        task = self._tasks[link] = start_task(link.run(), f"peer-{peer}")
        task.add_done_callback(lambda _task, link=link: self._link_ended(link))  # type: ignore[misc]

    def _link_ended(self, link: PeerLink) -> None:
        if self._tasks.pop(link, None) is not None:
            self._bytes_sent += link.counts.bytes_sent
            self._messages_sent += link.counts.messages_sent

    def _end(self, peer: str) -> None:
        """Drain a link, and cancel it when that takes too long."""
        link = self._links.pop(peer)
        self._logged_reasons.pop(peer, None)
        if (transfer := self._transfers.pop(peer, None)) is not None:
            transfer.cancel()
        if peer not in self._members:
            self.introductions.pop(peer, None)
        task = self._tasks.get(link)
        if task is None:
            return
        link.drain()
        if link.is_open:
            timer = asyncio.get_running_loop().call_later(DRAIN_SECONDS, task.cancel)
            task.add_done_callback(lambda _task: timer.cancel())
        else:
            task.cancel()

    def _link_opened(self, introduction: Introduction) -> None:
        self.introductions[introduction.name] = introduction
        self._logged_reasons.pop(introduction.name, None)
        self._on_event(PeerEvent.CONNECTED, introduction.name, introduction.peer_address)

    def _link_lost(self, link: PeerLink, was_open: bool) -> None:
        peer = link.peer
        if self._links.get(peer) is not link:
            return  # it is being drained
        if (was_open or not self._has_stream_from(peer)) and self._listener is not None:
            self._listener.peer_lost(peer)

    def _link_failed(self, link: PeerLink, was_open: bool) -> None:
        peer, reason = link.peer, link.problem
        if self._links.get(peer) is not link:
            return
        if was_open:
            self._on_event(PeerEvent.LOST, peer, reason)
        elif reason not in (said := self._logged_reasons.setdefault(peer, [])):
            said[:] = [*said[-REASONS_MAX + 1 :], reason]
            self._on_event(PeerEvent.UNREACHABLE, peer, reason)

    async def _transfer(self, peer: str, snapshot: InstallSnapshot) -> None:
        ok = False
        try:
            address = self.address_of(peer)
            if not address:
                raise TransferFailed(f"the address of {peer} is unknown")
            await self._snapshots.send(peer, address, snapshot)
            ok = True
            self._on_event(PeerEvent.SNAPSHOT_SENT, peer, "")
        except TransferFailed as error:
            self._on_event(PeerEvent.SNAPSHOT_NOT_SENT, peer, str(error))
            await asyncio.sleep(SNAPSHOT_PAUSE_SECONDS)
        if self._transfers.get(peer) is asyncio.current_task():
            del self._transfers[peer]
            if self._listener is not None:
                self._listener.snapshot_sent(peer, ok)


class ForwardCall:
    """The follower's side of one Forward stream, after the greetings."""

    def __init__(self, channel: grpc.aio.Channel, call: RawStream) -> None:
        self._channel = channel
        self._call = call

    def pump(self, on_response: Callable[[Response], object], next_request: NextMessage) -> Pump:
        """Return the stream's pump. Its ``run`` raises LinkBroken if a response cannot be parsed."""
        return pump_of(self._call, on_response, next_request, _forward_response)

    async def close(self) -> None:
        """End the stream and its connection, once the pump no longer runs."""
        await self._channel.close()


def _forward_response(raw: bytes) -> Response:
    try:
        return decode_response(raw)
    except DecodeError as error:
        raise LinkBroken("the answer is not a redan.raft.v1.ForwardResponse") from error

"""Assembles the peer-to-peer side of a node: its identity, the server for its peers, and its links to them.

Order: ``start`` binds the port and answers Introduce, even before the node is in a cluster → ``enter`` once the cluster
metadata is durable → ``attach`` once the log is read, after which peers reach the Raft node → ``stop``.

Guarantees: a failure to bind raises OSError. A node that asks to join under the name of a live member at another
address is refused.
Leaves to the caller: choosing how to enter a cluster (cluster/bootstrap), and processing Raft messages.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING, Final

import grpc

from kvservice.cluster.addresses import ClientPorts, can_be_dialed, own_addresses
from kvservice.cluster.admin import Administration
from kvservice.cluster.bootstrap import ASK_SECONDS, Answer, Newcomer, answer_of
from kvservice.cluster.cluster_meta import ClusterMeta
from kvservice.cluster.errors import NotTheLeader
from kvservice.cluster.founding import Claim
from kvservice.cluster.liveness import PeerLiveness
from kvservice.cluster.members import Addresses, Members
from kvservice.errors import RedanError, RequestError
from kvservice.node.audit import AuditTrail
from kvservice.node.memory_budget import MemoryBudget
from kvservice.observability.logs import Event, Log
from kvservice.observability.stats import PeerTraffic
from kvservice.protocol.auditing import State
from kvservice.security.certificates import peer_tls
from kvservice.security.protected_mode import is_loopback
from kvservice.settings.config import Config
from kvservice.settings.values import parse_member_name, parse_reachable_address
from kvservice.sockets.listening import grpc_addresses
from persistence.disk import Disk
from redan.raft.v1 import raft_pb2
from replication.core import membership
from replication.core.membership import Configuration
from replication.leased_node import LeasedNode
from replication.peer_aliases import Aliases
from replication.peer_channel import Dialer, PeerOptions
from replication.peer_greeting import Introduction, NodeIdentity
from replication.peer_secret import ClusterSecret, printable_name
from replication.peer_server import PeerServer
from replication.peer_servicer import Attached, ForwardStream, PeerServicer, PortRules, RpcRefused
from replication.peers import PeerEvent, Peers
from replication.shard_streams import ShardStreams
from replication.snapshot_receiver import SnapshotReceiver
from replication.snapshot_stream import SnapshotSender
from replication.wire import StateDigest
from replication.wiring import unconnected

if TYPE_CHECKING:
    from replication.node import Node

REFUSED_NAMES_MAX: Final = 128
"""How many refused callers are remembered: twice the maximum number of members."""
REFUSED_LINES_MAX: Final = 128
"""Log lines about refused callers per REFUSED_SECONDS, so that a caller who invents names cannot fill the disk."""
REFUSED_SECONDS: Final = 60.0
OPEN_PORT_ADVICE: Final = (
    "Anyone who can reach the peer port can join, and then read and change all keys without a password. "
    "Set cluster_secret or peer TLS, and then remove cluster_secret_optional."
)

log = Log("peers")

_EVENTS: Final = {
    PeerEvent.CONNECTED: (Event.PEER_CONNECTED, log.info),
    PeerEvent.LOST: (Event.PEER_LOST, log.warning),
    PeerEvent.UNREACHABLE: (Event.PEER_UNREACHABLE, log.warning),
    PeerEvent.SNAPSHOT_SENT: (Event.SNAPSHOT_SENT, log.info),
    PeerEvent.SNAPSHOT_NOT_SENT: (Event.SNAPSHOT_NOT_SENT, log.warning),
}


def cluster_secret(config: Config) -> ClusterSecret | None:
    """Return the secret that the settings give a node, None without."""
    if not config.cluster_secret:
        return None
    is_optional = config.cluster_secret_optional
    return ClusterSecret(config.cluster_secret, config.cluster_secret_alternate, is_optional=is_optional)


class PeerPlane:
    """This node's peer server and its links to the other members."""

    def __init__(
        self,
        config: Config,
        budget: MemoryBudget,
        members: Members,
        snapshots: Path,
        disk: Disk,
        directory_id: str,
        incarnation: int,
        rules: PortRules | None = None,
    ) -> None:
        # snapshots: the snapshot directory. directory_id: the random id of the data directory. incarnation: increases
        # with each start. rules: those of cluster/peer_access, if they apply.
        self._config = config
        self._members = members
        self._snapshots = snapshots
        self._disk = disk
        self._directory_id = directory_id
        self._cluster_meta: ClusterMeta | None = None
        self._node: Node | None = None
        self._receiver: SnapshotReceiver | None = None
        self._repair_receiver: SnapshotReceiver | None = None
        self._snapshots_sent = 0
        self.is_open = False
        """Whether the port serves other machines with neither a cluster secret nor TLS."""
        self.is_on_loopback = False
        """Whether only this machine can reach the port."""
        self.audit: AuditTrail
        self.on_claimed: Callable[[Claim], None] = unconnected()
        self.first = Configuration(())
        """The initial configuration from the settings, which is sent to the other founders."""
        self.may_found = True
        """False if the node has moved its data aside: a new, empty cluster would hide the loss."""
        self.on_met: Callable[[Introduction], None] = unconnected()
        """Called with a peer's greeting whenever a stream to or from it opens."""
        self.on_useless_snapshot: Callable[[Path | None, str], None] = unconnected()
        """Called with the path and fault of a damaged snapshot, or with None if a peer needs one and none exists."""
        self.own_report: Callable[[], bytes] = unconnected(bytes)
        """Returns the health report that this node broadcasts once a second (kvservice/health)."""
        self.on_report: Callable[[str, bytes], None] = unconnected()
        options = PeerOptions(
            queue_bytes_max=budget.peer_queue_bytes_max,
            snapshot_bytes_per_second=config.snapshot_transfer_bytes_per_second,
        )
        tls = peer_tls(config)
        self.identity = NodeIdentity(
            config.name,
            incarnation,
            read_mode=config.read_mode,
            election_timeout_ms=config.election_timeout_ms,
            databases=config.databases,
            feature_level_max=config.feature_level_max,
        )
        secret = cluster_secret(config)
        aliases = Aliases(config.peer_domain, config.peer_alias_domain) if config.peer_alias_domain else None
        self.dialer = Dialer(options, tls, name=config.name, secret=secret, aliases=aliases)
        self._refused: dict[str, str] = {}
        """The reason for each caller's last refusal, by the name it gave, until it is accepted."""
        self._refused_lines = 0
        """Log lines about refusals since ``_refused_since_s``."""
        self._refused_since_s = 0.0
        self.servicer = PeerServicer(
            self.identity,
            introduce=self._introduce,
            join=self._join,
            find=lambda sender: self.peers.find(sender),
            on_greeted=self._greeted,
            on_stream_ended=lambda sender: self.peers.stream_ended(sender),
            on_refused=self._log_refusal,
            on_claimed=lambda greeting: self.on_claimed(
                Claim(
                    greeting.cluster_id,
                    printable_name(greeting.sender),
                    greeting.peer_address,
                    greeting.may_know_old_members,
                )
            ),
            secret=secret,
            rules=rules,
        )
        self.shard_streams = ShardStreams(self.dialer)
        self.servicer.serve_link = self.shard_streams.serve
        self._server = PeerServer(str(config.peer_addr.first), self.servicer, options, tls)
        sender = SnapshotSender(
            snapshots,
            disk,
            self.identity,
            self.dialer,
            on_useless=lambda path, reason: self.on_useless_snapshot(path, reason),
        )
        self.peers = Peers(
            self.identity, self.dialer, sender, has_stream_from=self.servicer.has_stream_from, on_event=self._happened
        )
        self.liveness = PeerLiveness(self._has_stream)

    # -- lifecycle -----------------------------------------------------------------------------------------------------

    async def start(self, ports: ClientPorts) -> None:
        """Bind the peer port and answer Introduce. ``ports`` are the bound client ports. Raises OSError."""
        # Advertise before the first request can arrive, and again once the kernel has chosen the port.
        self._advertise(ports)
        addresses = await grpc_addresses("peer_addr", self._config.peer_addr)
        await self._server.start(addresses)
        self._advertise(ports)
        log.info(Event.LISTENING, plane="peer", address=self._server.address)
        self.is_on_loopback = all(map(is_loopback, addresses))
        is_protected = self._config.cluster_secret or peer_tls(self._config) or self.is_on_loopback
        self.is_open = self._config.cluster_secret_optional and not is_protected
        if self.is_open:
            log.warning(Event.PEER_PORT_OPEN, address=self._server.address, text=OPEN_PORT_ADVICE)

    def _advertise(self, ports: ClientPorts) -> None:
        """Compute the addresses that this node advertises."""
        config = self._config
        listed = {member.name: str(member.address) for member in config.initial_cluster}
        peer = str(config.advertise_peer_addr or listed.get(config.name) or self._server.address)
        own = self._members.own = own_addresses(config, ports, peer)
        identity = self.identity
        identity.peer_address, identity.resp_address, identity.grpc_address = own.peer, own.resp, own.grpc
        identity.resp_tls_address, identity.grpc_tls_address = own.resp_tls, own.grpc_tls
        identity.cluster_address, identity.cluster_tls_address = own.cluster, own.cluster_tls
        if not can_be_dialed(own.peer):
            identity.peer_address = ""
        addresses = listed or {config.name: own.peer}
        self.first = Configuration(tuple(sorted(addresses)), addresses=addresses)

    @property
    def bound_address(self) -> str:
        """The address of the peer port."""
        return self._server.address

    def newcomer(self) -> Newcomer:
        """Return how this node presents itself while it has no cluster."""
        return Newcomer(self._config.name, self._directory_id, self._members.own.peer, self.may_found)

    def enter(self, cluster_meta: ClusterMeta) -> None:
        """Enter a cluster. Its metadata must be durable already."""
        self._cluster_meta = cluster_meta
        self._members.cluster_id = self.identity.cluster_id = cluster_meta.cluster_id

    def attach(
        self,
        node: Node,
        forward: Callable[[ForwardStream], Awaitable[None]],
        on_digest: Callable[[str, StateDigest], None],
    ) -> None:
        """Let peers reach the node."""
        self._node = node
        self._receiver = SnapshotReceiver(self._snapshots, self._disk, node.snapshot_received)
        self._administration = Administration(self._config, self._members, lambda: node)
        self.peers.attach(node)
        self.servicer.attach(Attached(node, self._receiver, forward, on_digest))

    def take_repairs(self, receiver: SnapshotReceiver, is_wanted: Callable[[str], bool]) -> None:
        """Give ``receiver`` the snapshots that members send for a repair, if wanted; call after ``attach``."""
        assert self._receiver is not None
        self._repair_receiver = receiver
        self._receiver.for_repair = lambda sender: receiver if is_wanted(sender) else None

    def configuration_changed(self, configuration: Configuration, index: int) -> None:
        """Adopt a new configuration."""
        before = self._members.configuration
        self._members.configuration_changed(configuration, index)
        self.liveness.keep(configuration.members)
        for introduction in self.peers.introductions.values():
            self._meet(introduction)
        if configuration != before:
            log.info(
                Event.MEMBERS_CHANGED,
                voters=", ".join(configuration.voters),
                learners=", ".join(configuration.learners),
                outgoing=", ".join(configuration.outgoing),
                index=index,
            )

    async def stop(self) -> None:
        """End links, streams and the server; may be called without a start."""
        await self.shard_streams.stop()
        await self.peers.stop()
        await self._server.stop()
        receivers = self._receiver, self._repair_receiver
        self._receiver = self._repair_receiver = None
        for receiver in receivers:
            if receiver is not None:
                await receiver.stop()

    # -- requests from peers -------------------------------------------------------------------------------------------

    def _introduce(self, request: raft_pb2.IntroduceRequest) -> raft_pb2.IntroduceResponse:
        identity, cluster_meta, node = self.identity, self._cluster_meta, self._node
        response = raft_pb2.IntroduceResponse(
            cluster_id=identity.cluster_id,
            name=identity.name,
            resp_address=identity.resp_address,
            grpc_address=identity.grpc_address,
            incarnation=identity.incarnation,
        )
        if cluster_meta is None:
            response.is_fresh = True
            response.fresh_cluster_id = self._directory_id
            # Without a member list, nodes of any version found no cluster with this one.
            response.configuration = membership.encode(self.first) if self.may_found else b""
            return response
        response.asker_incarnation = self.servicer.incarnation_of(request.name)
        response.founders.update(cluster_meta.founders)
        response.configuration = membership.encode(self._members.configuration)
        if node is not None:
            response.term = node.term
            response.commit_index = node.commit_index
            response.leader = node.leader_id or ""
            progress = node.raft.progress.get(request.name)
            # The highest index that the caller is known to have had, which exposes a stale copy (cluster/copies).
            response.asker_index = max(progress.match if progress else 0, self.liveness.index_of(request.name))
        return response

    async def _join(self, request: raft_pb2.JoinRequest) -> raft_pb2.JoinResponse:
        """Add the node that asks as a learner, or say where the leader is."""
        node, members = self._node, self._members
        if node is None or self._cluster_meta is None:
            raise RpcRefused(grpc.StatusCode.UNAVAILABLE, f"{self.identity.name} has no cluster yet")
        if request.cluster_id and request.cluster_id != members.cluster_id:
            text = f"this is cluster {members.cluster_id}, and {request.cluster_id} was asked for"
            raise RpcRefused(grpc.StatusCode.FAILED_PRECONDITION, text)
        if not node.is_leader:
            return self._not_the_leader()
        try:
            name, address = parse_member_name(request.name), str(parse_reachable_address(request.peer_address))
        except ValueError as error:
            raise RpcRefused(grpc.StatusCode.INVALID_ARGUMENT, str(error)) from error
        if refusal := self.identity.refusal_of_version(name, request.feature_level):
            raise RpcRefused(grpc.StatusCode.FAILED_PRECONDITION, refusal)
        progress = node.raft.progress.get(name)
        known = members.configuration.addresses.get(name)
        if name == members.name or (known not in (None, address) and progress is not None and progress.is_active):
            text = f"a member named {name} lives at {known or members.own.peer}: choose another name"
            raise RpcRefused(grpc.StatusCode.FAILED_PRECONDITION, text)
        if node.has_inherited_entries:
            # One of them may set a password (cluster/peer_access).
            raise RpcRefused(grpc.StatusCode.UNAVAILABLE, f"{self.identity.name} has not applied its log yet")
        try:
            await self._add(name, address)
        except NotTheLeader:
            return self._not_the_leader()
        except RedanError as error:
            final = isinstance(error, RequestError)
            code = grpc.StatusCode.FAILED_PRECONDITION if final else grpc.StatusCode.UNAVAILABLE
            raise RpcRefused(code, error.text) from error
        return raft_pb2.JoinResponse(
            accepted=True,
            cluster_id=members.cluster_id,
            leader=members.name,
            leader_address=members.own.peer,
            configuration=membership.encode(members.configuration),
        )

    async def _add(self, name: str, address: str) -> None:
        """Add a node that joins, with the audit event of AddMember. Raise RedanError."""
        shown = f"name={name} peer_address={address}".encode().split()
        change = self.audit.begin_own("AddMember", shown, State.NONE, address)
        before = self._members.configuration_index
        try:
            await self._administration.add(name, address)
        except BaseException as error:
            change.end(error)
            raise
        if self._members.configuration_index == before:
            change.drop()  # a member has asked again
        else:
            change.event.index = self._members.configuration_index
            change.end(None)

    def _not_the_leader(self) -> raft_pb2.JoinResponse:
        leader = (self._node.leader_id if self._node is not None else None) or ""
        address = self._members.addresses_of(leader).peer if leader else ""
        return raft_pb2.JoinResponse(cluster_id=self._members.cluster_id, leader=leader, leader_address=address)

    @property
    def snapshot_bytes_received(self) -> int:
        """How many bytes of snapshots leaders have sent to this node since it started."""
        return self._receiver.bytes_received if self._receiver is not None else 0

    def traffic(self) -> PeerTraffic:
        """Return the counters of replication traffic and the number of bytes queued."""
        links = self.peers.links.values()
        return PeerTraffic(
            self.servicer.bytes_received + self.snapshot_bytes_received,
            self.peers.bytes_sent,
            self._snapshots_sent,
            self.servicer.streams + sum(link.is_open for link in links),
            sum(link.queued_bytes for link in links),
            self.servicer.messages_received,
            self.peers.messages_sent,
        )

    # -- links to peers ------------------------------------------------------------------------------------------------

    def reached(self) -> dict[str, str]:
        """Return the address of each member that has an open link, by name."""
        links = self.peers.links.items()
        return {name: link.target for name, link in links if link.is_open and name in self._members}

    def _has_stream(self, peer: str) -> bool:
        link = self.peers.links.get(peer)
        return (link is not None and link.is_open) or self.servicer.has_stream_from(peer)

    # -- requests to peers ---------------------------------------------------------------------------------------------

    async def is_removed(self, *, is_early: bool) -> bool:
        """Ask the other members whether this node was removed. A removed node is sent nothing, so it has to ask.

        With ``is_early``, only the leader's answer counts. Just after a leader has failed, a follower may still name
        it, and may be applying old configurations.
        """
        members = self._members
        request = raft_pb2.IntroduceRequest(cluster_id=members.cluster_id, name=members.name)
        for name, address in members.configuration.addresses.items():
            if name == members.name:
                continue
            try:
                answer = answer_of(await self.peers.introduce(address, request, ASK_SECONDS))
            except grpc.aio.AioRpcError, OSError, ValueError:
                continue
            # Ignore a lagging member: it may not have learned yet that this node was added.
            least = members.configuration_index + (members.name in members)
            is_late = answer.cluster_id == members.cluster_id and answer.commit_index >= least
            has_leader = answer.leader == answer.name if is_early else bool(answer.leader)
            if is_late and has_leader and members.name not in answer.configuration.members:
                return True
        return False

    async def ask_leader(self, name: str) -> Answer | None:
        """Return what a peer says of itself, if it answers and leads. It may be in no configuration known here."""
        introduction = self.peers.introductions.get(name)
        addresses = {self._members.configuration.addresses.get(name), introduction and introduction.peer_address}
        for address in filter(None, addresses):
            with suppress(TimeoutError, ValueError):
                response = await self.peers.ask_member(name, address, ASK_SECONDS)
                if response is not None and response.leader == name:
                    return answer_of(response)
        return None

    # -- events --------------------------------------------------------------------------------------------------------

    def _greeted(self, introduction: Introduction) -> None:
        self._refused.pop(introduction.name, None)
        self._meet(introduction)
        if isinstance(self._node, LeasedNode):
            self._note_lease_promise(self._node, introduction)
        self.liveness.greeted(introduction.name)
        self.peers.greeted(introduction)
        self.on_met(introduction)

    def _note_lease_promise(self, node: LeasedNode, peer: Introduction) -> None:
        """Pass on whether and how long a peer honours read leases. Warn once if that is too short for this node's."""
        if node.promised(peer.name, peer.election_timeout_ms if peer.read_mode == "lease" else 0):
            log.warning(
                Event.LEASE_NOT_HONOURED,
                peer=peer.name,
                peer_read_mode=peer.read_mode,
                peer_election_timeout_ms=peer.election_timeout_ms,
                read_mode=self._config.read_mode,
                election_timeout_ms=self._config.election_timeout_ms,
            )

    def _log_refusal(self, name: str, address: str, text: str) -> None:
        """Log a refused caller once per reason, since a peer retries every second."""
        if self._refused.pop(name, "") != text:
            if (now_s := monotonic()) >= self._refused_since_s + REFUSED_SECONDS:
                self._refused_since_s, self._refused_lines = now_s, 0
            if self._refused_lines >= REFUSED_LINES_MAX:
                return
            self._refused_lines += 1
            log.warning(Event.PEER_REFUSED, peer=name, address=address.partition(":")[2], text=text)
        while len(self._refused) >= REFUSED_NAMES_MAX:
            del self._refused[next(iter(self._refused))]
        self._refused[name] = text

    def _happened(self, event: PeerEvent, peer: str, text: str) -> None:
        name, write = _EVENTS[event]
        write(name, peer=peer, text=text)
        self._snapshots_sent += event is PeerEvent.SNAPSHOT_SENT
        if event is PeerEvent.CONNECTED:
            self._members.problems.pop(peer, None)
        elif event in (PeerEvent.LOST, PeerEvent.UNREACHABLE) and peer in self._members:
            self._members.problems[peer] = text
        if (introduction := self.peers.introductions.get(peer)) is not None:
            self._meet(introduction)
            if event is PeerEvent.CONNECTED:
                self.on_met(introduction)

    def _meet(self, introduction: Introduction) -> None:
        addresses = Addresses(
            introduction.peer_address,
            introduction.resp_address,
            introduction.grpc_address,
            introduction.resp_tls_address,
            introduction.grpc_tls_address,
            introduction.cluster_address,
            introduction.cluster_tls_address,
        )
        self._members.met(introduction.name, addresses)

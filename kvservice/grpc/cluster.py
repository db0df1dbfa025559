"""The gRPC cluster service: node status, the member list, and membership changes.

Guarantees: Status does not go through the log, so it also works without a leader.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls). The membership changes
themselves are in cluster/admin.
Reference: redan/cluster/v1/cluster.proto.
"""

from __future__ import annotations

from asyncio import sleep
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from time import monotonic, time
from typing import TYPE_CHECKING, Final

from google.protobuf.duration_pb2 import Duration

from kvservice.cluster.admin import CATCH_UP_SECONDS, Administration
from kvservice.cluster.errors import ChangeRefused, NotTheLeader
from kvservice.cluster.index_offset import index_offset
from kvservice.cluster.members import Members
from kvservice.dispatch.execution.divergence import Agreement, Divergence
from kvservice.dispatch.status import ReplicaStatus
from kvservice.errors import Loading
from kvservice.grpc.callers import is_tls
from kvservice.grpc.calls import CallContext
from kvservice.grpc.commands import check_duration
from kvservice.grpc.status import InvalidField
from kvservice.health.answers import ClusterState
from kvservice.health.monitor import Vitals
from kvservice.node.health import NodeHealth
from kvservice.node.info_fields import REDAN_VERSION
from kvservice.node.starting import StartingNode
from kvservice.node.this_node import ThisNode
from kvservice.settings.config import Config
from kvservice.settings.values import parse_member_name, parse_reachable_address
from kvservice.state_machine.machine import Machine
from redan.cluster.v1 import cluster_pb2
from redan.kv.v1 import kv_pb2
from replication.core.progress import Progress, ProgressState
from replication.core.raft import Role

if TYPE_CHECKING:
    from replication.node import Node

ROLES: Final = {
    Role.LEADER: cluster_pb2.ROLE_LEADER,
    Role.FOLLOWER: cluster_pb2.ROLE_FOLLOWER,
    Role.CANDIDATE: cluster_pb2.ROLE_CANDIDATE,
}
PEER_STATES: Final = {
    ProgressState.PROBE: cluster_pb2.PEER_STATE_PROBE,
    ProgressState.REPLICATE: cluster_pb2.PEER_STATE_REPLICATE,
    ProgressState.SNAPSHOT: cluster_pb2.PEER_STATE_SNAPSHOT,
}
DIGEST_STATES: Final = {
    Agreement.UNKNOWN: cluster_pb2.DIGEST_STATE_UNSPECIFIED,
    Agreement.EQUAL: cluster_pb2.DIGEST_STATE_EQUAL,
    Agreement.DIVERGED: cluster_pb2.DIGEST_STATE_DIVERGED,
}
FIRST_REPORT_SECONDS: Final = 3.0
"""Members report once a second, except those of the earliest version."""
CATCH_UP_SECONDS_MAX: Final = 3600


class ClusterService:
    """Implements redan.cluster.v1.ClusterService."""

    def __init__(
        self,
        config: Config,
        machine: Machine,
        this_node: ThisNode,
        status: ReplicaStatus,
        divergence: Divergence,
        health: NodeHealth,
        members: Members,
        vitals: Vitals | None,
    ) -> None:
        self._machine = machine
        self._this_node = this_node
        self._status = status
        self._divergence = divergence
        self._health = health
        self._members = members
        self._vitals = vitals
        self._administration = Administration(config, members, self._node)

    def _node(self) -> Node:
        """Return the Raft node. Raise Loading if Raft has not started yet."""
        node = self._status.node
        if isinstance(node, StartingNode):
            raise Loading
        return node

    async def status(self, _request: cluster_pb2.StatusRequest, context: CallContext) -> cluster_pb2.StatusResponse:
        """Describe this node and the members it knows; on the leader, also each follower's progress."""
        seen = self._this_node
        node = self._node()
        raft = node.raft
        return cluster_pb2.StatusResponse(
            header=self._header(),
            cluster_id=self._members.cluster_id,
            node=seen.config.name,
            version=REDAN_VERSION,
            uptime=Duration(seconds=int(time() - seen.started_s)),
            role=cluster_pb2.ROLE_LEARNER if self._members.is_learner else ROLES[raft.role],
            term=node.term,
            leader=node.leader_id or "",
            last_index=node.last_index,
            commit_index=node.commit_index,
            applied_index=node.applied_index,
            members=self._member_rows(context),
            peers=self._peer_rows(getattr(raft, "progress", {}), node.last_index) if node.is_leader else [],
            not_ready=self._health.reasons_not_ready(),
            quarantined=getattr(raft, "is_quarantined", False),
            snapshot_index=seen.snapshots.last_index,
            log_bytes=seen.wal_stats.bytes_on_disk,
            verdict=_verdict(self._vitals.cluster(is_tls(context))) if self._vitals is not None else None,
        )

    async def list_members(
        self, _request: cluster_pb2.ListMembersRequest, context: CallContext
    ) -> cluster_pb2.ListMembersResponse:
        """List the members of the last configuration that is applied here."""
        return cluster_pb2.ListMembersResponse(
            header=self._header(),
            members=self._member_rows(context),
            configuration_index=self._members.configuration_index,
        )

    async def add_member(
        self, request: cluster_pb2.AddMemberRequest, context: CallContext
    ) -> cluster_pb2.AddMemberResponse:
        """Add a learner."""
        try:
            address = parse_reachable_address(request.peer_address)
        except ValueError as error:
            raise InvalidField("peer_address", str(error)) from error
        with self._leader_hint(context):
            await self._administration.add(_checked_name(request.name), str(address))
        return cluster_pb2.AddMemberResponse(header=self._header(), members=self._member_rows(context))

    async def promote_member(
        self, request: cluster_pb2.PromoteMemberRequest, context: CallContext
    ) -> cluster_pb2.PromoteMemberResponse:
        """Promote a learner to a voter."""
        check_duration(request.catch_up_timeout, "catch_up_timeout")
        seconds = request.catch_up_timeout.seconds + request.catch_up_timeout.nanos / 1e9 or CATCH_UP_SECONDS
        if not 0 < seconds <= CATCH_UP_SECONDS_MAX:
            description = f"must be above 0 and at most {CATCH_UP_SECONDS_MAX} s, got {seconds:g} s"
            raise InvalidField("catch_up_timeout", description)
        if await self._is_read_replica(request.name, min(FIRST_REPORT_SECONDS, seconds / 10)):
            raise ChangeRefused(f"{request.name} is a read replica; restart it without read_replica to promote it")
        with self._leader_hint(context):
            await self._administration.promote(_checked_name(request.name), seconds)
        return cluster_pb2.PromoteMemberResponse(header=self._header(), members=self._member_rows(context))

    async def _is_read_replica(self, name: str, seconds: float) -> bool:
        """Return whether a member reports that it is to stay a learner. Wait briefly for a new one's first report."""
        if self._vitals is None or not self._members.configuration.is_learner(name):
            return False
        deadline = monotonic() + seconds
        while monotonic() < deadline:
            if (report := self._vitals.roster.last_report(name)) is not None:
                return report.is_read_replica
            await sleep(seconds / 50)
        return False

    async def remove_member(
        self, request: cluster_pb2.RemoveMemberRequest, context: CallContext
    ) -> cluster_pb2.RemoveMemberResponse:
        """Remove a member."""
        with self._leader_hint(context):
            await self._administration.remove(_checked_name(request.name), is_forced=request.force)
        return cluster_pb2.RemoveMemberResponse(header=self._header(), members=self._member_rows(context))

    async def transfer_leadership(
        self, request: cluster_pb2.TransferLeadershipRequest, context: CallContext
    ) -> cluster_pb2.TransferLeadershipResponse:
        """Make another voter the leader."""
        with self._leader_hint(context):
            leader = await self._administration.transfer(_checked_name(request.name) if request.name else "")
        return cluster_pb2.TransferLeadershipResponse(
            header=self._header(), leader=leader, term=self._node().term, preferred=self._administration.keep(leader)
        )

    async def take_snapshot(
        self, _request: cluster_pb2.TakeSnapshotRequest, _context: CallContext
    ) -> cluster_pb2.TakeSnapshotResponse:
        """Take a snapshot on this node."""
        await self._this_node.take_snapshot()
        snapshots = self._this_node.snapshots
        return cluster_pb2.TakeSnapshotResponse(
            header=self._header(), last_index=snapshots.taken_index, bytes=snapshots.last_bytes
        )

    def _header(self) -> kv_pb2.ResponseHeader:
        members = self._members
        return kv_pb2.ResponseHeader(
            cluster_id=members.cluster_id,
            node=members.name,
            term=self._status.node.term,
            index=self._machine.index + index_offset(members.cluster_id, self._machine),
            feature_level=self._machine.level,
        )

    @contextmanager
    def _leader_hint(self, context: CallContext) -> Iterator[None]:
        """Make a NotTheLeader error name the leader's TLS port if the caller uses TLS."""
        try:
            yield
        except NotTheLeader as error:
            if not is_tls(context):
                raise
            leader = error.metadata["leader"]
            raise NotTheLeader(leader, self._members.addresses_of(leader).grpc_tls) from error

    def _member_rows(self, context: CallContext) -> list[cluster_pb2.Member]:
        node, by_tls = self._node(), is_tls(context)
        return [
            cluster_pb2.Member(
                name=row.name,
                voter=row.is_voter,
                peer_address=row.addresses.peer,
                resp_address=row.addresses.for_caller(is_tls=by_tls).resp,
                grpc_address=row.addresses.for_caller(is_tls=by_tls).grpc,
                leader=row.name == node.leader_id,
                leader_priority=self._members.priority_of(row.name),
            )
            for row in self._members.rows()
        ]

    def _peer_rows(self, progress: Mapping[str, Progress], last_index: int) -> list[cluster_pb2.Peer]:
        compared = self._divergence.with_peer
        return [
            cluster_pb2.Peer(
                name=name,
                match_index=peer.match,
                lag_entries=max(0, last_index - peer.match),
                state=PEER_STATES[peer.state],
                active=peer.is_active,
                digest=DIGEST_STATES[compared(name).agreement],
                digest_index=compared(name).index,
            )
            for name, peer in sorted(progress.items())
            if name != self._members.name
        ]


def _verdict(state: ClusterState) -> cluster_pb2.Verdict:
    alarms = [
        cluster_pb2.Alarm(
            kind=alarm.kind,
            node=alarm.node,
            level=alarm.level,
            title=alarm.title,
            text=alarm.text,
            commands=alarm.commands,
            since_seconds=alarm.since,
        )
        for alarm in state.alarms
    ]
    return cluster_pb2.Verdict(
        state=state.state,
        headline=state.headline,
        spare=state.spare,
        speed=state.speed,
        may_fail=state.may_fail,
        alarms=alarms,
    )


def _checked_name(name: str) -> str:
    try:
        return parse_member_name(name)
    except ValueError as error:
        raise InvalidField("name", str(error)) from error

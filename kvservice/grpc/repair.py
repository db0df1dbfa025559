"""The gRPC repair service: lists the keys on which members differ, repairs them, and sets the time back.

Guarantees: only an unrestricted user is served.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls). The work is done in
cluster/comparison, cluster/repair and dispatch/leader/log_ahead.
Reference: redan/repair/v1/repair.proto.
"""

from __future__ import annotations

from asyncio import sleep
from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from kvservice.cluster.errors import ChangeInProgress, NotTheLeader
from kvservice.cluster.group import Repairs
from kvservice.dispatch.leader.log_ahead import set_time_back
from kvservice.dispatch.status import ReplicaStatus
from kvservice.errors import LeadershipLost, Loading
from kvservice.grpc.audited_methods import with_audit
from kvservice.grpc.backend import Backend
from kvservice.grpc.callers import is_tls
from kvservice.grpc.calls import CallContext, Gate, UnaryCall, unary
from kvservice.grpc.status import InvalidField
from kvservice.health.monitor import Vitals
from kvservice.node.starting import StartingNode
from kvservice.observability.logs import Event, Log
from kvservice.settings.values import parse_member_name
from kvservice.state_machine.key_digests import KeyDigest
from redan.repair.v1 import repair_pb2 as pb
from replication.errors import ReplicationError
from replication.node import Node

SERVICE: Final = pb.DESCRIPTOR.services_by_name["RepairService"]
KEYS_DEFAULT: Final = 100
KEYS_MAX: Final = 1000
POLL_SECONDS: Final = 0.005

log = Log("cluster")


def repair_calls(status: ReplicaStatus, gate: Gate, backend: Backend, vitals: Vitals | None) -> Mapping[str, Any]:
    """Return a handler factory for each method."""
    service = RepairService(status, backend, vitals)
    calls: dict[str, UnaryCall] = {
        "CompareMembers": service.compare_members,
        "RepairMembers": service.repair_members,
        "SetTimeBack": service.set_time_back,
    }
    return {name: partial(unary, gate, call=with_audit(backend, name, call)) for name, call in calls.items()}


class RepairService:
    """Implements redan.repair.v1.RepairService."""

    def __init__(self, status: ReplicaStatus, backend: Backend, vitals: Vitals | None) -> None:
        self._status = status
        self._backend = backend
        self._vitals = vitals

    async def compare_members(
        self, request: pb.CompareMembersRequest, context: CallContext
    ) -> pb.CompareMembersResponse:
        """List the keys that differ."""
        if request.limit > KEYS_MAX:
            raise InvalidField("limit", f"must be between 0 and {KEYS_MAX}, got {request.limit}")
        found = await self._repairs(context).comparison.differences(request.limit or KEYS_DEFAULT)
        return pb.CompareMembersResponse(
            index=found.entry_index,
            members=found.members,
            not_compared=found.not_compared,
            keys=[_different_key(held) for held in found.keys],
            has_more=found.has_more,
            tables=found.tables,
        )

    async def repair_members(self, request: pb.RepairMembersRequest, context: CallContext) -> pb.RepairMembersResponse:
        """Bring the other members to the state of the trusted one."""
        try:
            trusted = parse_member_name(request.trusted)
        except ValueError as error:
            raise InvalidField("trusted", str(error)) from error
        outcome = await self._repairs(context).repair.trust(trusted)
        left = [pb.LeftMember(name=name, reason=reason) for name, reason in outcome.left.items()]
        return pb.RepairMembersResponse(repaired=outcome.repaired, left=left)

    async def set_time_back(self, request: pb.SetTimeBackRequest, context: CallContext) -> pb.SetTimeBackResponse:
        """Set the log's time to that of the clocks, and wait until that is applied here."""
        self._backend.session(context).require_unrestricted("this call changes the time of every key")
        if request.cluster_id not in ("", self._backend.cluster_id):
            raise InvalidField("cluster_id", f"this node belongs to the cluster {self._backend.cluster_id}")
        node = self._leading(context)
        try:
            proposed = set_time_back(self._backend.machine, node)
        except ReplicationError as error:
            raise ChangeInProgress("the leader takes no entry now; try again") from error
        term = node.term
        # An earlier call may have proposed the entry, and lost its reply.
        index = node.last_index
        while self._backend.machine.finished_index < index:
            await sleep(POLL_SECONDS)
            if node.term != term or not node.is_leader or node.is_stopped:
                raise LeadershipLost
        by_ms = 0 if proposed is None else proposed.from_ms - proposed.to_ms
        if by_ms:
            log.warning(Event.TIME_SET_BACK, seconds=by_ms // 1000, index=index)
        return pb.SetTimeBackResponse(by_ms=by_ms, now_ms=node.now_ms)

    def _leading(self, context: CallContext) -> Node:
        """Return the Raft node if it leads, and has applied the entries of earlier leaders."""
        node = self._status.node
        if isinstance(node, StartingNode) or self._vitals is None:
            raise Loading
        if not node.is_leader:
            leader = node.leader_id or ""
            addresses = self._vitals.members.addresses_of(leader)
            raise NotTheLeader(leader, addresses.grpc_tls if is_tls(context) else addresses.grpc)
        if node.has_inherited_entries:
            raise Loading
        return node

    def _repairs(self, context: CallContext) -> Repairs:
        """Authorize the caller and return the comparison and repair objects. Raise Loading, NoPermission."""
        self._backend.session(context).require_unrestricted("this call can show or replace any key")
        repairs = self._vitals.repairs() if self._vitals is not None else None
        if repairs is None:
            raise Loading
        return repairs


def _different_key(held: dict[str, KeyDigest]) -> pb.DifferentKey:
    values = [
        pb.HeldValue(
            member=member,
            type=key.type_name.decode(),
            length=key.length,
            beginning=key.beginning,
            deadline_ms=key.deadline_ms,
            digest=key.digest,
        )
        for member, key in sorted(held.items())
    ]
    first = next(iter(held.values()))
    return pb.DifferentKey(database=first.database, key=first.key, values=values)

"""The gRPC repair service: lists the keys on which members differ, and repairs them from a trusted member.

Guarantees: only an unrestricted user is served.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls). The work is done in
cluster/comparison and cluster/repair.
Reference: redan/repair/v1/repair.proto.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from kvservice.cluster.group import Repairs
from kvservice.errors import Loading
from kvservice.grpc.backend import Backend
from kvservice.grpc.calls import CallContext, Gate, UnaryCall, unary
from kvservice.grpc.status import InvalidField
from kvservice.health.monitor import Vitals
from kvservice.settings.values import parse_member_name
from kvservice.state_machine.key_digests import KeyDigest
from redan.repair.v1 import repair_pb2 as pb

SERVICE: Final = pb.DESCRIPTOR.services_by_name["RepairService"]
KEYS_DEFAULT: Final = 100
KEYS_MAX: Final = 1000


def repair_calls(gate: Gate, backend: Backend, vitals: Vitals | None) -> Mapping[str, Any]:
    """Return a handler factory for each method."""
    service = RepairService(backend, vitals)
    calls: dict[str, UnaryCall] = {"CompareMembers": service.compare_members, "RepairMembers": service.repair_members}
    return {name: partial(unary, gate, call=call) for name, call in calls.items()}


class RepairService:
    """CompareMembers and RepairMembers."""

    def __init__(self, backend: Backend, vitals: Vitals | None) -> None:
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

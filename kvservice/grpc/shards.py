"""The gRPC shard service: lists the shards, and turns an operator's request into a plan.

Guarantees: a plan is written only if the one that it was computed from is still current, and the shards that it uses
for the first time can be reached.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls). The leaders of the shards move
the slots.
Reference: redan/shard/v1/shard.proto.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from functools import partial
from itertools import groupby
from operator import ne
from typing import Any, Final, NamedTuple, cast

from kvservice.commands.internal.shard_plans import GOAL, NOT_PREPARED, PREPARE, READ, UNPREPARE
from kvservice.commands.internal.slot_sizes import SIZES
from kvservice.dispatch.internal_client import InternalClient
from kvservice.dispatch.status import ReplicaStatus
from kvservice.errors import Overloaded, PlanRefused
from kvservice.grpc.audited_methods import with_audit
from kvservice.grpc.backend import Backend
from kvservice.grpc.calls import CallContext, Gate, UnaryCall, unary
from kvservice.grpc.status import InvalidField
from kvservice.keyspace.slots import SLOTS
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.table import Args
from kvservice.shards.goals import LARGE_SLOT_BYTES, Goal, even_goal, goal_of_stop, goal_with_move
from kvservice.state_machine.shard_plan import HOME, SHARDS_MAX, Plan, Shard, ShardState, runs_of
from redan.shard.v1 import shard_pb2 as pb

SERVICE: Final = pb.DESCRIPTOR.services_by_name["ShardService"]
COPY_SECONDS: Final = 2.0
"""How long a call waits for this node to get the plan that shard 0 has."""
REACH_SECONDS: Final = 5.0
"""How long a call waits for a link to a shard that has just registered."""
POLL_SECONDS: Final = 0.02


class Size(NamedTuple):
    """What a slot holds."""

    keys: int
    size_bytes: int


def shard_calls(status: ReplicaStatus, client: InternalClient, gate: Gate, backend: Backend) -> Mapping[str, Any]:
    """Return a handler factory for each method."""
    service = ShardService(status, client, backend)
    calls: dict[str, UnaryCall] = {
        "ListShards": backend.guarded("ListShards", service.list_shards),
        "PrepareShards": service.prepare_shards,
        "PlanShards": service.plan_shards,
        "ServeShard": service.serve_shard,
    }
    return {name: partial(unary, gate, call=with_audit(backend, name, call)) for name, call in calls.items()}


class ShardService:
    """Implements redan.shard.v1.ShardService."""

    def __init__(self, status: ReplicaStatus, client: InternalClient, backend: Backend) -> None:
        self._status = status
        self._client = client
        self._backend = backend
        self._node = backend.this_node

    async def list_shards(self, _request: pb.ListShardsRequest, _context: CallContext) -> pb.ListShardsResponse:
        """Describe the shards from this node's map."""
        if (refusal := self._status.refusal) is not None:
            raise refusal
        shard_map = self._node.shard_map
        if (plan := shard_map.plan) is None:
            return pb.ListShardsResponse(is_done=True)
        owners = self._owners(plan)
        return pb.ListShardsResponse(
            shards=[self._described(shard, plan, owners) for shard in plan.shards],
            goal_version=plan.goal_version,
            is_done=plan.is_done,
            slots_to_move=sum(map(ne, owners, plan.goal)),
        )

    def _owners(self, plan: Plan) -> bytes:
        return plan.goal if plan.is_done else bytes(self._node.shard_map.owners)

    def _described(self, shard: Shard, plan: Plan, owners: bytes) -> pb.Shard:
        shard_map, number = self._node.shard_map, shard.number
        described = pb.Shard(
            number=number,
            state=shard.state,
            cluster_id=shard.cluster_id,
            slots=[pb.SlotRange(first=first, last=last) for first, last, owner in runs_of(owners) if owner == number],
            goal_slots=plan.goal.count(number),
        )
        if (report := shard_map.report_of(number)) is not None:
            described.keys, described.used_bytes = report.keys, report.used_bytes
            described.leader, described.problem = report.leader, report.waiting
        if shard.state is not ShardState.RETIRED and not shard_map.is_reachable(number):
            described.leader, described.problem = "", self._why_unreachable(number)
        return described

    def _why_unreachable(self, number: int) -> str:
        return self._node.shard_map.problems.get(number) or "it has not answered yet"

    async def prepare_shards(self, request: pb.PrepareShardsRequest, context: CallContext) -> pb.PrepareShardsResponse:
        """Turn the rules on or off."""
        self._authorize(context)
        addresses = [member.peer_address.encode() for member in self._node.group.members() if member.peer_address]
        await self._ask(HOME, [UNPREPARE] if request.undo else [PREPARE, self._backend.cluster_id.encode(), *addresses])
        return pb.PrepareShardsResponse()

    async def plan_shards(self, request: pb.PlanShardsRequest, context: CallContext) -> pb.PlanShardsResponse:
        """Compute a goal, and write it unless this is a dry run."""
        self._authorize(context)
        _check(request)
        plan = await self._current_plan()
        if plan is None:
            if request.HasField("rebalance") and request.rebalance.shards == 1:
                return pb.PlanShardsResponse()
            raise PlanRefused(NOT_PREPARED)
        owners = self._owners(plan)
        goal = _goal_of(request, plan, owners, ())
        await self._reach_new_shards(plan, goal)
        # A stop moves nothing, so it works while a shard is down.
        sizes = await self._sizes(owners) if goal.by_slot != owners else {}
        large = {slot: size for slot, size in sizes.items() if size.size_bytes > LARGE_SLOT_BYTES}
        affected = [slot for slot in large if goal.by_slot[slot] != owners[slot]]
        if affected and not request.allow_pause:
            goal = _goal_of(request, plan, owners, large)
        response = pb.PlanShardsResponse(transfers=_transfers(owners, goal, sizes))
        for slot in sorted(affected):
            is_moved = goal.by_slot[slot] != owners[slot]
            response.large_slots.add(slot=slot, keys=large[slot].keys, bytes=large[slot].size_bytes, is_moved=is_moved)
        if not request.dry_run:
            active = [b"%d" % number for number in sorted(goal.active)]
            removed = [b"-%d" % number for number in request.remove.numbers]
            version = await self._ask(HOME, [GOAL, b"%d" % plan.goal_version, goal.by_slot, *active, *removed])
            response.goal_version = cast("int", version)
        return response

    async def serve_shard(self, _request: pb.ServeShardRequest, context: CallContext) -> pb.ServeShardResponse:
        """End the wait of a shard that reaches no other one."""
        self._authorize(context)
        self._node.shards.confirm()
        return pb.ServeShardResponse()

    def _authorize(self, context: CallContext) -> None:
        self._backend.session(context).require_unrestricted("this call can move any key")

    async def _current_plan(self) -> Plan | None:
        """Return shard 0's plan, once this node's map follows it. Raise RedanError."""
        encoded = await self._ask(HOME, [READ])
        if encoded is None:
            return None
        plan, shard_map = Plan.decode(cast("bytes", encoded)), self._node.shard_map
        for _ in range(int(COPY_SECONDS / POLL_SECONDS)):
            if shard_map.plan is not None and shard_map.plan.version >= plan.version:
                return shard_map.plan
            await asyncio.sleep(POLL_SECONDS)
        raise Overloaded(f"this node does not have the current plan yet; try again, or ask a node of shard {HOME}")

    async def _reach_new_shards(self, plan: Plan, goal: Goal) -> None:
        """Raise PlanRefused if a goal adds a shard that does not serve. Until it did, no plan at all could end."""
        new = [it.number for it in plan.shards if it.number in goal.active and not it.may_own]
        self._node.shard_map.probe(new)
        for _ in range(int(REACH_SECONDS / POLL_SECONDS)):
            if not (new := [number for number in new if not self._node.shard_map.is_reachable(number)]):
                return
            await asyncio.sleep(POLL_SECONDS)
        raise PlanRefused(
            f"shard {new[0]} has registered, but cannot be reached ({self._why_unreachable(new[0])}). A new shard must "
            "be running and empty; see the logs of its nodes"
        )

    async def _sizes(self, owners: bytes) -> dict[int, Size]:
        """Return the sizes of the slots that have keys. Raise RedanError."""
        sizes: dict[int, Size] = {}
        for number in sorted(set(owners)):
            slot = 0
            while slot < SLOTS and (slot := owners.find(number, slot)) >= 0:
                numbers = cast("list[int]", await self._ask(number, [SIZES, b"%d" % slot]))
                found = enumerate(map(Size, numbers[::2], numbers[1::2]), slot)
                sizes |= {each: size for each, size in found if size.keys}
                slot += len(numbers) // 2
                # This node may have answered at once, and then nothing else has run since the last call.
                await asyncio.sleep(0)
        return sizes

    async def _ask(self, number: int, args: Args) -> Reply:
        """Run an internal command on a shard. Raise RedanError."""
        replies: asyncio.Future[list[Reply]] = asyncio.get_running_loop().create_future()
        ask = self._client.ask if number == self._backend.config.shard else partial(self._node.shards.ask, number)
        ask(0, [args], lambda got: None if replies.done() else replies.set_result(got))
        [reply] = await replies
        if isinstance(reply, ErrorReply):
            raise reply.cause
        return reply


def _check(request: pb.PlanShardsRequest) -> None:
    """Raise InvalidField."""
    change = request.WhichOneof("change")
    if change is None:
        raise InvalidField("change", "is missing")
    if change in ("add", "remove") and not getattr(request, change).numbers:
        raise InvalidField(f"{change}.numbers", "is empty")
    if request.rebalance.shards > SHARDS_MAX:
        raise InvalidField("rebalance.shards", f"must be between 0 and {SHARDS_MAX}, got {request.rebalance.shards}")
    ranges = request.move.slots
    if change == "move" and not (0 < len(ranges) <= SLOTS and all(each.first <= each.last < SLOTS for each in ranges)):
        raise InvalidField("move.slots", f"must be ranges of the slots 0..{SLOTS - 1}")


def _goal_of(request: pb.PlanShardsRequest, plan: Plan, owners: bytes, pinned: Collection[int]) -> Goal:
    """Raise PlanRefused."""
    if request.HasField("stop"):
        return goal_of_stop(plan, owners)
    if request.HasField("move"):
        named = bytearray(SLOTS)
        for each in request.move.slots:
            named[each.first : each.last + 1] = b"\1" * (each.last + 1 - each.first)
        return goal_with_move(plan, [slot for slot in range(SLOTS) if named[slot]], request.move.to, pinned)
    if unknown := [number for number in request.remove.numbers if plan.shard(number) is None]:
        raise PlanRefused(f"there is no shard {unknown[0]}")
    active = {*(range(request.rebalance.shards) or plan.active), *request.add.numbers} - {*request.remove.numbers}
    return even_goal(plan, owners, active, pinned)


def _transfers(owners: bytes, goal: Goal, sizes: Mapping[int, Size]) -> list[pb.Transfer]:
    by_pair: dict[tuple[int, int], list[int]] = defaultdict(list)
    for slot, (source, target) in enumerate(zip(owners, goal.by_slot, strict=True)):
        if source != target:
            by_pair[source, target].append(slot)
    return [
        pb.Transfer(
            source=source,
            target=target,
            slots=_ranges(slots),
            keys=sum(sizes[slot].keys for slot in slots if slot in sizes),
            bytes=sum(sizes[slot].size_bytes for slot in slots if slot in sizes),
        )
        for (source, target), slots in sorted(by_pair.items())
    ]


def _ranges(slots: Iterable[int]) -> list[pb.SlotRange]:
    runs = [[slot for _, slot in run] for _, run in groupby(enumerate(slots), lambda pair: pair[1] - pair[0])]
    return [pb.SlotRange(first=run[0], last=run[-1]) for run in runs]

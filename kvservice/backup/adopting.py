"""`redan ctl shard adopt`: puts shards that were recovered or restored alone in the place of those that were lost.

Such a shard has a new cluster id, and may be older than the others. If a slot has moved since, it would have two owners
or none. Each shard remembers the epoch at which it last took or gave away each slot, which reveals that.

Order: read the slots of every shard → compare their epochs → write the plan with the new ids to shard 0, or to all
others if shard 0 is new → write it to the new shards, which then serve.
Guarantees: nothing changes unless each slot is with the shard that has its highest epoch, and only there, or while a
node of a replaced shard answers. An interrupted run can be repeated.
Leaves to the caller: making sure that the lost shards do not come back.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from kvservice.backup.errors import BackupError, NodeError, UsageError
from kvservice.backup.shard_sources import ShardSources, plan_of
from kvservice.backup.source import Source
from kvservice.commands.internal.shard_copies import VERSION_STEP
from kvservice.keyspace.slots import SLOTS
from kvservice.state_machine.shard_plan import HOME, Plan, Shard, runs_of
from redan.backup.v1 import backup_pb2

RANGES_SHOWN_MAX: Final = 5

Slots = Sequence[backup_pb2.SlotRange]


def disagreeing(shards: Iterable[Slots]) -> bytes:
    """Return for each slot 1 if it has no owner, two owners, or an owner that has missed a move."""
    highest, owned_at, sent_at, owners = [0] * SLOTS, [0] * SLOTS, [0] * SLOTS, [0] * SLOTS
    for ranges in shards:
        for part in ranges:
            for slot in range(part.first, part.last + 1):
                highest[slot] = max(highest[slot], part.epoch)
                if part.owned:
                    owned_at[slot], owners[slot] = part.epoch, owners[slot] + 1
                if part.in_outbox:
                    sent_at[slot] = max(sent_at[slot], part.epoch)
    return bytes(
        owners[slot] > 1 or (owned_at if owners[slot] else sent_at)[slot] != highest[slot] or not highest[slot]
        for slot in range(SLOTS)
    )


async def adopt(sources: ShardSources, endpoints: Sequence[str], *, is_confirmed: bool) -> list[str]:
    """Adopt the shards at ``endpoints``, or only check that this is possible; return what to print."""
    new: dict[int, Source] = {}
    states: dict[int, backup_pb2.ReadShardsResponse] = {}
    for endpoint in endpoints:
        source = sources.source_at(endpoint)
        await source.refresh()
        state = await _state_of(source)
        if state.shard in new:
            raise UsageError(f"{endpoint} is another node of shard {state.shard}; name one node of each new shard")
        new[state.shard], states[state.shard] = source, state
    plan = _newest(states)
    living = {number: source for number, source in new.items() if _is_adopted(states[number])}
    if not (new := {number: source for number, source in new.items() if number not in living}):
        return ["these shards are part of the cluster already"]
    is_discovered = False
    while missing := [it for it in plan.shards if it.may_own and it.number not in states]:
        if not is_discovered:
            await sources.discover()
            is_discovered = True
        source = (await sources.of(missing[0].cluster_id).find(with_members=True))[0]
        living[missing[0].number], states[missing[0].number] = source, await _state_of(source)
        sources.learn(states[missing[0].number])
        plan = _newest(states)
    await _check(sources, plan, new, states)
    lines = [f"shard {number} becomes the cluster {source.status.cluster_id}" for number, source in new.items()]
    if not is_confirmed:
        return [*lines, "the slots of all shards agree; nothing was changed; add --yes to do it"]
    plan = replace(plan, version=plan.version + VERSION_STEP, shards=tuple(_with_new_ids(plan, new)), holds=())
    # The other shards copy the plan from shard 0, unless they do not know that shard yet.
    informed = living if HOME in new else {HOME: living[HOME]}
    for number, source in [*informed.items(), *new.items()]:
        # A later version makes the others copy the users and settings of shard 0 too.
        written = replace(plan, version=plan.version + (number == HOME))
        await source.adopt(_newest({number: states[number]}).version, written.encode())
    return lines


async def _state_of(source: Source) -> backup_pb2.ReadShardsResponse:
    if not (await source.shards()).plan:
        raise UsageError(f"{source.endpoint} is not a shard: its data has no slot plan")
    await source.adopt(0, b"")
    return await source.shards(with_slots=True)


def _is_adopted(state: backup_pb2.ReadShardsResponse) -> bool:
    own = Plan.decode(state.plan).shard(state.shard)
    return own is not None and own.cluster_id == state.header.cluster_id


def _newest(states: Mapping[int, backup_pb2.ReadShardsResponse]) -> Plan:
    return max(filter(None, map(plan_of, states.values())), key=lambda plan: plan.version)


async def _check(
    sources: ShardSources, plan: Plan, new: Mapping[int, Source], states: Mapping[int, backup_pb2.ReadShardsResponse]
) -> None:
    for number, source in new.items():
        planned = plan.shard(number)
        if planned is None or not planned.may_own:
            raise UsageError(f"the plan does not use shard {number}; keep its data, and start it on an empty directory")
        if planned.cluster_id != source.status.cluster_id:
            with suppress(NodeError):
                old = (await sources.of(planned.cluster_id).find(with_members=True))[0]
                raise UsageError(f"shard {number} still has a node at {old.endpoint}; stop all its nodes permanently")
    wrong = [
        (first, last) for first, last, is_wrong in runs_of(disagreeing(it.slots for it in states.values())) if is_wrong
    ]
    if wrong:
        shown = ", ".join(f"{first}-{last}" for first, last in wrong[:RANGES_SHOWN_MAX])
        raise BackupError(
            f"the shards disagree about the slots {shown}{', …' * (len(wrong) > RANGES_SHOWN_MAX)}. If slots are "
            "moving, try again. Otherwise they have moved since the new shard's data was written: restore it from a "
            "later backup, or restore all shards together"
        )


def _with_new_ids(plan: Plan, new: Mapping[int, Source]) -> Iterable[Shard]:
    for shard in plan.shards:
        if (source := new.get(shard.number)) is None:
            yield shard
        else:
            addresses = tuple(sorted(filter(None, [member.peer_address for member in source.status.members])))
            yield replace(shard, cluster_id=source.status.cluster_id, peer_addresses=addresses)

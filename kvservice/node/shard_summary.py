"""The shards in figures, for INFO, the metrics, the alarms and the console.

Guarantees: it is computed from this node's map, without asking anybody, and contains no key, client or secret.
"""

from __future__ import annotations

from operator import ne

from msgspec import Struct
from msgspec.structs import replace

from kvservice.node.shard_map import Report, ShardMap
from kvservice.state_machine.shard_plan import Shard, runs_of


class ShardSummary(Struct, frozen=True):
    """One shard. The figures of an unreachable one are the last that it reported."""

    number: int
    state: str
    """registered, active, leaving or retired."""
    slots: int
    goal_slots: int
    """How many slots the plan gives it."""
    keys: int = 0
    used_bytes: int = 0
    leader: str = ""
    """Empty if none is known."""
    problem: str = ""
    """Why its keys cannot be served through this node; empty if they can, or if it can own none."""
    waiting: str = ""
    """Why it does not move slots that the plan puts elsewhere."""
    outbox_slots: int = 0
    """The slots that it has given away and that their target has not confirmed yet."""
    outbox_seconds: float = 0.0
    slot_ranges: list[tuple[int, int]] = []
    """The first and the last slot of each range that it owns."""
    console_url: str | None = None
    """The console of one of its nodes."""


class ShardsSummary(Struct, frozen=True):
    """All shards and their plan, as the responding node knows them."""

    own: int
    """The number of the responding node's shard."""
    is_done: bool
    slots_to_move: int
    shards: list[ShardSummary]


def summary_of(shard_map: ShardMap) -> ShardsSummary | None:
    """Return the summary, or None if the cluster is not prepared for shards."""
    plan = shard_map.plan
    if plan is None:
        return None
    to_move = 0 if plan.is_done else sum(map(ne, shard_map.owners, plan.goal))
    shards = [_of_shard(shard_map, shard, plan.goal.count(shard.number)) for shard in plan.shards]
    return ShardsSummary(shard_map.number, plan.is_done, to_move, shards)


def for_console(summary: ShardsSummary, shard_map: ShardMap, *, is_tls: bool) -> ShardsSummary:
    """Add the slot ranges and the consoles, which INFO and the alarms do not need."""
    ranges: dict[int, list[tuple[int, int]]] = {}
    for first, last, owner in runs_of(shard_map.owners):
        ranges.setdefault(owner, []).append((first, last))

    def detailed(shard: ShardSummary) -> ShardSummary:
        report = shard_map.report_of(shard.number)
        console_url = report.console_urls[is_tls] if report else None
        return replace(shard, slot_ranges=ranges.get(shard.number, []), console_url=console_url)

    return replace(summary, shards=[*map(detailed, summary.shards)])


def _of_shard(shard_map: ShardMap, shard: Shard, goal_slots: int) -> ShardSummary:
    number = shard.number
    report = shard_map.report_of(number) or Report(number, shard.cluster_id)
    problem = ""
    if shard.may_own and not shard_map.is_reachable(number):
        problem = shard_map.problems.get(number, "no connection")
    elif shard.may_own and not report.leader:
        problem = "no leader"
    return ShardSummary(
        number=number,
        state=shard.state.value,
        slots=shard_map.owners.count(number),
        goal_slots=goal_slots,
        keys=report.keys,
        used_bytes=report.used_bytes,
        leader=report.leader,
        problem=problem,
        waiting=report.waiting,
        outbox_slots=report.outbox_slots,
        outbox_seconds=report.outbox_seconds,
    )

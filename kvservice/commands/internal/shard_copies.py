"""The internal commands with which backups, restores, imports and exports change the plan of a cluster with shards.

    REDAN.SHARD.HOLD <goal version> <holder> <ms>   on shard 0: keeps this goal for that long; 0 ends the hold
    REDAN.SHARD.RESTORED <seed>                     starts a shard of a cluster that was restored as a whole
    REDAN.SHARD.ADOPT [<version> <plan>]            takes a plan with new cluster ids; answers its own index

Guarantees: after RESTORED the plan has neither the id nor an address of any shard that the backup was taken from. All
three can be repeated after an unknown outcome, except RESTORED, which only a restore writes.
Leaves to the caller: checking that an adopted shard's slots agree with those of the others (backup/adopting).
"""

from __future__ import annotations

from hashlib import sha256
from typing import Final

from msgspec.structs import replace

from kvservice.commands.base.declare import CommandGroup
from kvservice.errors import PlanRefused
from kvservice.protocol.auditing import Audit, State
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import EVERY_KEY, Args, CheckedAs
from kvservice.state_machine.context import Context
from kvservice.state_machine.shard_plan import HOME, Plan
from kvservice.state_machine.tables.shards import ShardTable

HOLD: Final = b"REDAN.SHARD.HOLD"
RESTORED: Final = b"REDAN.SHARD.RESTORED"
ADOPT: Final = b"REDAN.SHARD.ADOPT"

VERSION_STEP: Final = 1 << 32
"""Raises a plan's version above all that a lost or rewound shard 0 can have written."""
HOLDS_MAX: Final = 100
MOVING: Final = "slots are moving, or the plan has changed; wait until `redan ctl shard list` says done"

command = CommandGroup()


def restored_id(cluster_id: str, seed: bytes) -> str:
    """Return the id that a shard has after a restore. Every shard can compute it for every other."""
    return sha256(b"%b %b" % (cluster_id.encode(), seed)).hexdigest()[: len(cluster_id)]


@command.internal(HOLD, 4, "write", checked_as=CheckedAs("restore", EVERY_KEY))
def _hold(context: Context, args: Args) -> Reply:
    table, now_ms = context.tables.of(ShardTable), context.clock.stamp_ms
    plan, holder, duration_ms = table.plan, args[2].decode(), int(args[3])
    if table.number != HOME:
        raise PlanRefused(f"only shard {HOME} holds the plan, and this is shard {table.number}")
    if plan is None or not plan.is_done or plan.goal_version != int(args[1]):
        raise PlanRefused(MOVING)
    holds = [(name, until_ms) for name, until_ms in plan.holds if name != holder and until_ms > now_ms]
    if len(holds) >= HOLDS_MAX:
        raise PlanRefused(f"{HOLDS_MAX} imports and exports are running")
    if duration_ms:
        holds.append((holder, now_ms + duration_ms))
    table.plan = replace(plan, version=plan.version + 1, holds=tuple(holds))
    table.changed()
    return OK


@command.internal(RESTORED, 2, "write")
def _restored(context: Context, args: Args) -> Reply:
    table = context.tables.of(ShardTable)
    if (plan := table.plan) is None:
        return OK
    shards = [replace(it, cluster_id=restored_id(it.cluster_id, args[1]), peer_addresses=()) for it in plan.shards]
    plan = replace(plan, shards=tuple(shards), holds=())
    if table.number == HOME:
        # The copy of another shard, whose clock was behind, may be newer. This plan replaces it, and is reached anew.
        version = plan.version + VERSION_STEP
        plan = replace(plan, version=version, goal_version=version, is_done=False)
    table.plan = plan
    table.changed()
    return OK


# A shard refuses all other commands until it is adopted, hence "loading".
@command.internal(ADOPT, -1, "write loading", audit=Audit(step_of=State.SHARDS))
def _adopt(context: Context, args: Args) -> Reply:
    table = context.tables.of(ShardTable)
    if len(args) > 1:
        plan = Plan.decode(args[2])
        if table.plan is None or table.plan.version not in (int(args[1]), plan.version):
            raise PlanRefused("the plan has changed meanwhile; run the command again")
        table.plan = plan
        table.changed()
    return context.index

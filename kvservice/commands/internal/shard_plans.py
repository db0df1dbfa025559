"""The internal commands that write the plan of a cluster with shards (state_machine/shard_plan).

In the log of shard 0, where GOAL answers the version of the goal, and the others that of the plan:

    REDAN.SHARD.PREPARE <cluster id> <peer address> …             turns the rules on, with one shard
    REDAN.SHARD.UNPREPARE                                         turns them off, while there is only that shard
    REDAN.SHARD.REGISTER <number> <cluster id> <peer address> …   adds a shard without slots, or updates its addresses
    REDAN.SHARD.REPLACE <goal version> <number> <cluster id> …    the same, in the place of a leaving shard that is lost
    REDAN.SHARD.GOAL <goal version> <goal> <active number> …      replaces that version of the goal
                                                                  -<number> among them retires a registered shard
    REDAN.SHARD.DONE <goal version>                               records that it is reached, and retires leaving shards

In the log of any other shard:

    REDAN.SHARD.PLAN <own number> <plan> [<shared state>]         copies a later plan, with its users and settings

REDAN.SHARD.VERSION reads the version of the plan, or 0.

REDAN.SHARD.SETTLED reads whether a shard owns exactly its part of the goal, and has an empty outbox.

REDAN.SHARD.READ is a read that answers a shard's plan, or null.

Guarantees: all can be repeated after an unknown outcome, except that GOAL then reports a changed plan.
Leaves to the caller: proposing DONE only when every shard that may own slots has reported that it is at this goal,
and REPLACE only when all but the lost one have.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from msgspec.structs import replace

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.internal.shared_state import copy_shared, encode_shared
from kvservice.errors import PlanRefused
from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.protocol.auditing import Audit, State
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.state_machine.shard_plan import HOME, HOME_SLOT, SHARDS_MAX, Plan, Shard, ShardState
from kvservice.state_machine.tables.clocks import ClockTable
from kvservice.state_machine.tables.imports import ImportTable
from kvservice.state_machine.tables.indexes import IndexTable
from kvservice.state_machine.tables.leases import LeaseTable
from kvservice.state_machine.tables.registry import StateTables
from kvservice.state_machine.tables.shards import ShardTable

PREPARE: Final = b"REDAN.SHARD.PREPARE"
UNPREPARE: Final = b"REDAN.SHARD.UNPREPARE"
REGISTER: Final = b"REDAN.SHARD.REGISTER"
REPLACE: Final = b"REDAN.SHARD.REPLACE"
GOAL: Final = b"REDAN.SHARD.GOAL"
DONE: Final = b"REDAN.SHARD.DONE"
COPY: Final = b"REDAN.SHARD.PLAN"
VERSION: Final = b"REDAN.SHARD.VERSION"
SETTLED: Final = b"REDAN.SHARD.SETTLED"
READ: Final = b"REDAN.SHARD.READ"

NOT_PREPARED: Final = "the cluster is not prepared for shards; run `redan ctl shard prepare` first"

command = CommandGroup()


@command.internal(PREPARE, -2, "write", audit=Audit(step_of=State.SHARDS))
def _prepare(context: Context, args: Args) -> Reply:
    table = context.tables.of(ShardTable)
    if table.plan is not None:
        return table.plan.version
    _check_leases(context)
    _check_no_indexes(context)
    home = Shard(HOME, args[1].decode(), _addresses(args[2:]), ShardState.ACTIVE)
    # Starting at the log's time keeps versions and epochs above those that a retired shard has from before UNPREPARE.
    first = context.clock.stamp_ms + context.tables.of(ClockTable).set_back_ms
    table.begin(HOME, Plan(first, (home,), bytes(SLOTS), first, is_done=True), first)
    return first


@command.internal(UNPREPARE, 1, "write", audit=Audit(step_of=State.SHARDS))
def _unprepare(context: Context, _args: Args) -> Reply:
    table = context.tables.of(ShardTable)
    if table.plan is not None:
        plan = _plan_at_home(table)
        if others := [shard.number for shard in plan.shards if shard.may_own and shard.number != HOME]:
            raise PlanRefused(f"shard {others[0]} is in use; run `redan ctl shard remove {others[0]}` first")
        table.take(ShardTable())
    return 0


@command.internal(REGISTER, -3, "write")
def _register(context: Context, args: Args) -> Reply:
    return _add_shard(context.tables.of(ShardTable), args[1:], owners=(ShardState.ACTIVE, ShardState.LEAVING))


@command.internal(REPLACE, -4, "write")
def _replace(context: Context, args: Args) -> Reply:
    table = context.tables.of(ShardTable)
    if int(args[1]) != _plan_at_home(table).goal_version:
        raise PlanRefused("the plan has changed meanwhile")
    return _add_shard(table, args[2:], owners=(ShardState.ACTIVE,))


def _add_shard(table: ShardTable, words: Args, owners: tuple[ShardState, ...]) -> int:
    """Enter a shard into the plan. It cannot take the number of one whose state is among ``owners``."""
    plan = _plan_at_home(table)
    number, cluster_id = int(words[0]), words[1].decode()
    if not 0 <= number < SHARDS_MAX:
        raise PlanRefused(f"shards have the numbers 0 to {SHARDS_MAX - 1}, not {number}")
    if twin := next((each for each in plan.shards if each.cluster_id == cluster_id and each.number != number), None):
        raise PlanRefused(f"the cluster {cluster_id} is shard {twin.number}, and cannot become shard {number}")
    known = plan.shard(number)
    state = ShardState.REGISTERED
    if known is not None and known.cluster_id == cluster_id:
        state = known.state
    elif known is not None and known.state in owners:
        raise PlanRefused(
            f"shard {number} is the cluster {known.cluster_id}, not {cluster_id}; use another number, or first run "
            f"`redan ctl shard remove {number}`"
        )
    shard = Shard(number, cluster_id, _addresses(words[2:]), state)
    if shard == known:
        return plan.version
    shards = sorted([shard, *(each for each in plan.shards if each is not known)], key=lambda each: each.number)
    return _write(table, plan, shards=tuple(shards))


@command.internal(GOAL, -4, "write", audit=Audit(step_of=State.SHARDS))
def _goal(context: Context, args: Args) -> Reply:
    table = context.tables.of(ShardTable)
    plan = _plan_at_home(table)
    goal, active = bytes(args[2]), {int(word) for word in args[3:] if not word.startswith(b"-")}
    removed = {-int(word) for word in args[3:] if word.startswith(b"-")}
    if int(args[1]) != plan.goal_version:
        raise PlanRefused("the plan has changed meanwhile; see `redan ctl shard list`")
    if unknown := sorted(active - {shard.number for shard in plan.shards}):
        raise PlanRefused(f"shard {unknown[0]} has not registered")
    if len(goal) != SLOTS or not set(goal) <= active:
        raise PlanRefused("the goal must give every slot to an active shard")
    if goal[HOME_SLOT] != HOME:
        raise PlanRefused(f"slot {HOME_SLOT} holds the keys of leases, and stays on shard {HOME}")
    shards = tuple(replace(shard, state=_state_for(shard, active, removed)) for shard in plan.shards)
    if (goal, shards) == (plan.goal, plan.shards):
        return plan.goal_version
    if any(until_ms > context.clock.stamp_ms for _holder, until_ms in plan.holds):
        raise PlanRefused("an import or export is running; wait until it ends, or for a minute if it was killed")
    if context.tables.of(ImportTable).running is not None:
        raise PlanRefused("an import has not ended; `redan ctl status` says how to end it")
    return _write(table, plan, shards=shards, goal=goal, goal_version=plan.version + 1, is_done=False)


@command.internal(DONE, 2, "write")
def _done(context: Context, args: Args) -> Reply:
    table = context.tables.of(ShardTable)
    plan = _plan_at_home(table)
    if plan.is_done or int(args[1]) != plan.goal_version:
        return plan.version
    shards = [replace(it, state=ShardState.RETIRED) if it.state is ShardState.LEAVING else it for it in plan.shards]
    return _write(table, plan, shards=tuple(shards), is_done=True)


@command.internal(VERSION, 1, "readonly")
def _version(context: Context, _args: Args) -> Reply:
    plan = context.tables.of(ShardTable).plan
    return 0 if plan is None else plan.version


@command.internal(SETTLED, 1, "readonly")
def _settled(context: Context, _args: Args) -> Reply:
    return int(context.tables.of(ShardTable).is_at_goal)


def copy_of(tables: StateTables) -> tuple[bytes, bytes]:
    """Return the plan and the shared state of shard 0, as COPY takes them."""
    plan = tables.of(ShardTable).plan
    assert plan is not None, "only a shard with a plan has links"
    return plan.encode(), encode_shared(tables)


# A new shard refuses all other commands until this one has run, hence "loading".
@command.internal(COPY, -3, "write loading", audit=Audit(step_of=State.USERS | State.SETTINGS | State.SHARDS))
def _copy(context: Context, args: Args) -> Reply:
    table, number, plan = context.tables.of(ShardTable), int(args[1]), Plan.decode(args[2])
    if number == HOME or (table.plan is not None and number != table.number):
        raise PlanRefused(f"this data belongs to shard {table.number}, and cannot take a plan as shard {number}")
    if table.plan is None:
        _begin_empty(context, number)
    if table.plan is not None and plan.version <= table.plan.version:
        return plan.version
    if len(args) > 3:
        copy_shared(context, args[3])
    if table.plan is None:
        table.begin(number, plan, 0)
    else:
        table.plan = plan
        table.changed()
    return plan.version


@command.internal(READ, 1, "readonly")
def _read(context: Context, _args: Args) -> Reply:
    plan = context.tables.of(ShardTable).plan
    return None if plan is None else plan.encode()


def _begin_empty(context: Context, number: int) -> None:
    """Raise PlanRefused if there is a live key. Nodes differ in which expired keys they have, so drop those."""
    _check_no_indexes(context)
    filled = [database for database in context.databases if database.key_count]
    if any(next(database.items(), None) for database in filled):
        raise PlanRefused(f"a new shard must be empty, but shard {number} has keys")
    for database in filled:
        database.clear()


def _check_no_indexes(context: Context) -> None:
    if context.tables.of(IndexTable).definitions:
        raise PlanRefused("indexes need a single shard; drop those of FT._LIST with FT.DROPINDEX first")


def _check_leases(context: Context) -> None:
    """Raise PlanRefused if a lease has a key that could move away from it."""
    leases = context.tables.of(LeaseTable)
    for lease in leases.behind(0):
        if not context.clock.has_reached(lease.deadline_ms) and any(
            slot_of(key) != HOME_SLOT for _db, key in leases.keys_of(lease, context.databases)
        ):
            raise PlanRefused(f"lease {lease.number} has keys without the hash tag {{home}}; rename them or revoke it")


def _plan_at_home(table: ShardTable) -> Plan:
    if table.plan is None:
        raise PlanRefused(NOT_PREPARED)
    if table.number != HOME:
        raise PlanRefused(f"only shard {HOME} changes the plan, and this is shard {table.number}")
    return table.plan


def _write(table: ShardTable, plan: Plan, **changes: Any) -> int:
    table.plan = replace(plan, version=plan.version + 1, **changes)
    table.changed()
    return table.plan.version


def _state_for(shard: Shard, active: set[int], removed: set[int]) -> ShardState:
    if shard.number in active:
        return ShardState.ACTIVE
    if shard.may_own:
        return ShardState.LEAVING
    # A shard that was never added has nothing to hand over, and need not even run.
    return ShardState.RETIRED if shard.number in removed else shard.state


def _addresses(words: Iterable[bytes]) -> tuple[str, ...]:
    return tuple(sorted(word.decode() for word in words))

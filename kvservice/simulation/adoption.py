"""Replaces a simulated shard by one with another cluster id, as `redan recover` and `redan ctl shard adopt` do.

The same hosts play both shards. They are lost, may come back as the replaced shard while they reach no other, and then
start as the adopted one. No write may be lost, because the replaced shard must never serve.

Guarantees: a replaced shard that serves, or that does not learn of its replacement, raises `RuleBroken`.
Leaves to the caller: healing all faults and finishing the plan first.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import product
from random import Random
from typing import Final, Protocol

from msgspec.structs import replace

from kvservice.commands.internal.shard_copies import ADOPT, VERSION_STEP
from kvservice.protocol.table import Args
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.environment import SECOND_US
from kvservice.simulation.process import NodeHost
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.shard_rules import ShardRules
from kvservice.simulation.shard_streams import Routes
from kvservice.state_machine.shard_plan import HOME, Plan

STEP_US: Final = 50_000
STEPS_MAX: Final = 1200
ALONE_US: Final = 8 * SECOND_US
"""Longer than a starting node tries the other shards."""


class Shard(Protocol):
    """One Raft group (simulation/sharded_world)."""

    number: int
    cluster_id: str
    hosts: dict[str, NodeHost]

    def ask_leader(self, commands: list[Args]) -> bool:
        """Let the leader run internal commands."""


class ShardedWorld(Shard, Protocol):
    """Shard 0, and what the shards have in common."""

    clock: VirtualClock
    random: Random
    routes: Routes
    shard_rules: ShardRules

    @property
    def shards(self) -> Sequence[Shard]:
        """All shards, by number."""

    @property
    def plan(self) -> Plan | None:
        """The newest plan that shard 0 has applied."""


def replace_a_shard(world: ShardedWorld) -> bool:
    """Replace a shard other than shard 0; return False if none owns slots."""
    assert world.plan is not None
    owners = [world.shards[each.number] for each in world.plan.shards if each.may_own]
    if len(owners) < 2:
        return False
    shard = world.random.choice(owners[1:])
    others, new_id = [each for each in owners if each is not shard], f"{shard.cluster_id}+"

    def is_known_to(some: Shard) -> bool:
        plan = world.shard_rules.shards[some.number].plan
        return plan is not None and new_id in [each.cluster_id for each in plan.shards]

    def adopt_at(some: Shard) -> bool:
        own, newest = world.shard_rules.shards[some.number].plan, world.plan
        assert own is not None
        assert newest is not None
        if not is_known_to(some):
            plan = newest if is_known_to(world) else _with_new_id(newest, shard.number, new_id)
            some.ask_leader([[ADOPT, b"%d" % own.version, plan.encode()]])
        return is_known_to(some)

    _stop(shard)
    _until(world, partial(adopt_at, world.shards[HOME]), "shard 0 does not take the plan")
    # A shard that does not know of the adoption would confirm the replaced one.
    _until(world, lambda: all(map(is_known_to, others)), "the other shards do not copy the plan")
    if world.random.random() < 0.7:
        _come_back_alone(world, shard)
        _until(world, partial(is_known_to, shard), "the replaced shard does not learn of it")
        _stop(shard)
    shard.cluster_id = new_id
    _start(shard)
    _until(world, partial(adopt_at, shard), "the new shard does not take the plan")
    return True


def _with_new_id(plan: Plan, number: int, cluster_id: str) -> Plan:
    shards = tuple(replace(each, cluster_id=cluster_id) if each.number == number else each for each in plan.shards)
    return replace(plan, version=plan.version + VERSION_STEP, shards=shards)


def _stop(shard: Shard) -> None:
    for host in shard.hosts.values():
        if host.is_running:
            host.kill()
        host.start_later(3 * STEPS_MAX * STEP_US)


def _start(shard: Shard) -> None:
    for host in shard.hosts.values():
        host.start()


def _come_back_alone(world: ShardedWorld, shard: Shard) -> None:
    strangers = [name for each in world.shards if each is not shard for name in each.hosts]
    for own, stranger in product(shard.hosts, strangers):
        world.routes.cut(own, stranger, ALONE_US)
        world.routes.cut(stranger, own, ALONE_US)
    _start(shard)
    for _ in range(ALONE_US // STEP_US):
        world.clock.run_until(world.clock.now_us + STEP_US)
        for host in shard.hosts.values():
            if host.process is not None and host.process.state.replica.status.refusal is None:
                raise RuleBroken("a replaced shard does not serve", f"{host.name} does")


def _until(world: ShardedWorld, holds: Callable[[], bool], complaint: str) -> None:
    for _ in range(STEPS_MAX):
        if holds():
            return
        world.clock.run_until(world.clock.now_us + STEP_US)
    raise RuleBroken("adoption", complaint)

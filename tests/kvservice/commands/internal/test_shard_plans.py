"""The plan changes only in ways that keep every slot with a shard."""

from random import Random

import pytest

from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import ErrorReply
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.shard_plan import HOME_SLOT, Plan
from kvservice.state_machine.tables.shards import ShardTable

SLOT_0_AWAY = b"\1" + bytes(SLOTS - 1)


class Node:
    def __init__(self):
        self.machine = Machine(TABLE, 2, Random)
        self.table = self.machine.tables.of(ShardTable)
        self.run("REDAN.NEEDS.NEWER.VERSION.3 3")

    def run(self, line, *more, db=0):
        machine = self.machine
        args = [*line.encode().split(), *(word if type(word) is bytes else b"%d" % word for word in more)]
        machine.begin_entry(machine.index + 1, 1, machine.clock.stamp_ms + 10, b"")
        [reply] = machine.execute(db, [TABLE.find_any(args[0])], [args])
        machine.end_entry()
        return reply.cause.text if isinstance(reply, ErrorReply) else reply

    def aim_at(self, goal, *active):
        return self.run("REDAN.SHARD.GOAL", self.table.plan.goal_version, goal, *active)

    @property
    def states(self):
        return [shard.state for shard in self.table.plan.shards]


@pytest.fixture
def home():
    node = Node()
    node.run("REDAN.SHARD.PREPARE c0 a:1")
    node.run("REDAN.SHARD.REGISTER 1 c1 b:1")
    return node


def test_undoing_preparation_for_sharding_restores_previous_state():
    node = Node()
    before = node.machine.tables.digest
    assert "prepare" in node.run("REDAN.SHARD.REGISTER 1 c1 b:1")
    node.run("REDAN.SHARD.PREPARE c0 a:1")
    assert node.table.owned == b"\1" * SLOTS
    assert node.machine.tables.digest != before
    node.run("REDAN.SHARD.UNPREPARE")
    assert (node.machine.tables.digest, node.run("REDAN.SHARD.READ")) == (before, None)


def test_slot_map_version_and_slot_epochs_increase_when_sharding_is_undone_and_enabled_again(home):
    version, epoch = home.table.plan.version, home.table.epochs[0]
    home.run("REDAN.SHARD.UNPREPARE")
    assert home.run("REDAN.SHARD.PREPARE c0 a:1") > version
    assert home.table.epochs[0] > epoch


def test_shard_is_retired_only_after_rebalancing_away_from_it_completes(home):
    added = home.aim_at(SLOT_0_AWAY, 0, 1)
    removed = home.aim_at(bytes(SLOTS), 0)
    home.run("REDAN.SHARD.DONE", added)
    assert (home.states, home.table.plan.is_done) == (["active", "leaving"], False)
    assert "shard 1 is in use" in home.run("REDAN.SHARD.UNPREPARE")
    assert "is the cluster c1" in home.run("REDAN.SHARD.REGISTER 1 other c:1")
    home.run("REDAN.SHARD.REGISTER 1 c1 b:2")
    home.run("REDAN.SHARD.DONE", removed)
    assert (home.states, home.table.plan.is_done) == (["active", "retired"], True)
    home.run("REDAN.SHARD.REGISTER 1 other c:1")
    assert home.states == ["active", "registered"]


def test_invalid_slot_assignment_leaves_slot_map_unchanged(home):
    plan = home.table.plan
    assert "changed meanwhile" in home.run("REDAN.SHARD.GOAL", plan.goal_version - 1, SLOT_0_AWAY, 0, 1)
    assert "active shard" in home.aim_at(SLOT_0_AWAY, 0)
    assert "shard 2 has not registered" in home.aim_at(SLOT_0_AWAY, 0, 1, 2)
    assert f"slot {HOME_SLOT}" in home.aim_at(b"\1" * SLOTS, 0, 1)
    assert "cannot become shard 2" in home.run("REDAN.SHARD.REGISTER 2 c1 b:1")
    assert home.aim_at(plan.goal, 0) == plan.goal_version
    assert home.table.plan is plan


def test_new_shard_accepts_its_first_slot_map_only_when_empty_and_then_ignores_older_ones(home):
    first, node = home.run("REDAN.SHARD.READ"), Node()
    home.aim_at(SLOT_0_AWAY, 0, 1)
    later = home.run("REDAN.SHARD.READ")
    node.run("SET k v")
    assert "must be empty" in node.run("REDAN.SHARD.PLAN 1", later)
    node.run("DEL k")
    node.run("REDAN.SHARD.PLAN 1", later)
    node.run("REDAN.SHARD.PLAN 1", first)
    assert (node.table.plan, node.table.owned) == (Plan.decode(later), bytes(SLOTS))
    assert "belongs to shard 1" in node.run("REDAN.SHARD.PLAN 2", later)
    assert "only shard 0" in node.aim_at(bytes(SLOTS), 0)


def test_removed_shard_is_retired_immediately_only_if_it_was_never_active(home):
    home.run("REDAN.SHARD.REGISTER 2 c2 c:1")
    home.run("REDAN.SHARD.REGISTER 3 c3 d:1")
    home.aim_at(SLOT_0_AWAY, 0, 1)
    home.aim_at(bytes(SLOTS), 0, -1, -2)
    assert home.states == ["active", "leaving", "retired", "registered"]
    home.aim_at(bytes(SLOTS), 0, -3)
    assert home.states == ["active", "leaving", "retired", "retired"]


@pytest.mark.parametrize("has_removed_it", [False, True])
def test_expired_key_does_not_prevent_new_shard_from_accepting_slot_map(home, has_removed_it):
    node = Node()
    node.run("SET k v PX 5")
    node.run("GET other")
    assert node.machine.databases[0].remove_due(node.machine.clock.stamp_ms, has_removed_it) == has_removed_it
    assert node.run("REDAN.SHARD.PLAN 1", home.run("REDAN.SHARD.READ")) == home.table.plan.version
    assert node.machine.databases[0].key_count == 0


def test_slot_sizes_add_up_to_keys_and_memory_of_all_databases():
    node = Node()
    for db in (0, 1):
        node.run("MSET", *(word for number in range(3_000) for word in (b"k%d" % number, b"value")), db=db)
    sizes = []
    while len(sizes) < 2 * SLOTS:
        sizes += node.run("REDAN.SHARD.SIZES", len(sizes) // 2)
    assert sum(sizes[::2]) == 6_000
    assert sum(sizes[1::2]) == sum(database.bytes_used for database in node.machine.databases)
    assert sizes[2 * slot_of(b"k0")] >= 2

"""Settings of the cluster come with the state of another node, and go with it."""

from __future__ import annotations

import random

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import OK
from kvservice.state_machine.machine import Machine
from tests.kvservice.fake_node import FakeNode


def copy_of(machine: Machine) -> Machine:
    """Return a machine into which a snapshot of another one was loaded."""
    copy = Machine(TABLE, len(machine.databases), random.Random)
    walk, loader = machine.begin_walk(), copy.loader()
    while (chunk := walk.next_slice(1_000)) is not None:
        loader.load(chunk)
    machine.snapshot = None
    copy.stand_at(machine.index, machine.term, machine.clock.stamp_ms, loader.chain)
    return copy


def test_installing_snapshot_applies_its_cluster_settings_or_reverts_to_local_config() -> None:
    theirs, ours, empty = FakeNode(), FakeNode(maxmemory=5_000_000), FakeNode()
    line = "CONFIG SET maxmemory 9000000 maxmemory-policy allkeys-lru set-max-intset-entries 7"
    assert theirs.run(theirs.peer(), line) == [OK]
    ours.machine.replace_by(copy_of(theirs.machine))
    assert (ours.config.maxmemory, ours.config.maxmemory_policy) == (9_000_000, "allkeys-lru")
    assert ours.run(ours.peer(), "CONFIG GET set-max-intset-entries") == [{b"set-max-intset-entries": b"7"}]
    assert ours.machine.is_equal(copy_of(theirs.machine))
    ours.machine.replace_by(copy_of(empty.machine))
    assert (ours.config.maxmemory, ours.config.maxmemory_policy) == (5_000_000, "noeviction")

"""Tests of how a node reacts to its peers' digests: whether it keeps serving, and whether it may repair itself."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec import msgpack

from kvservice.cluster.containment import LEADER_CHECKS, NO_DIGEST, SILENT_CHECKS, Status
from kvservice.cluster.errors import Diverged, RepairRefused
from kvservice.cluster.repair import Repair
from kvservice.cluster.repair_files import RECORD, RepairFiles
from kvservice.settings.config import Config
from kvservice.simulation.disk import SimulatedDisk
from kvservice.state_machine.tables.registry import FeatureLevel
from persistence.data_dir import DataDir
from persistence.disk import write_file_atomically
from replication.core.membership import Configuration
from replication.crash_points import no_crash
from replication.node import Node
from replication.wire import StateDigest
from tests.harness import lone_raft
from tests.kvservice.fake_node import LoneParts

CONFIG = Config(databases=1)
SAME = 0


def nothing(*_arguments):
    return None


class Member(LoneParts):
    """n1, which follows n2 and has a log of ``entries``; its peers are what a test says they are."""

    def __init__(self, size=3, disk=None, entries=0):
        self.disk = disk or SimulatedDisk()
        super().__init__(CONFIG, nothing, nothing)
        self.machine.tables.of(FeatureLevel).raise_to(7)
        self.raft = lone_raft.node(size=size, terms=[1] * entries)
        self.raft.leader = "n2"
        storage = SimpleNamespace(bytes_from=lambda index: 0)
        self.node = Node(self.raft, storage, self.replica.runner, wall_clock_ms=int, monotonic_clock_ms=int)
        self.replica.attach_node(self.node)
        directory = DataDir.open(Path("/n1"), self.disk, identity=b"n1", make_salt=lambda: b"12345678", lock=False)
        files = RepairFiles(directory, self.disk, no_crash)
        self.containment = self.new_containment(self.node, files, files.open(), nothing, pytest.fail)
        self.replica.status.refusal = self.replica.divergence.refusal
        transport = SimpleNamespace(broadcast=nothing)
        self.repair = Repair(
            self.replica.divergence,
            self.node,
            None,
            self.containment,
            transport,
            None,
            spawn=lambda work: work.close(),
            on_failed=None,
        )

    def second(self, **states):
        """Apply an entry, and hear the peers' digests of it: SAME, or a number that stands for another state."""
        machine = self.machine
        index = machine.index + 1
        if index > self.raft.log.last_index:
            self.raft.log.append(lone_raft.entries([1], index)[0])
        machine.begin_entry(index, 1, 1000 * index, b"")
        machine.end_entry()
        self.containment.check()
        for peer, state in states.items():
            state, status = state if isinstance(state, tuple) else (state, Status())
            self.containment.digest_received(
                peer, StateDigest(index, machine.digests.value ^ state, b"", msgpack.encode(status))
            )
        return self

    def answer_a_write(self):
        self.replica.runner.write_answered(None)

    def restarted(self):
        return Member(disk=self.disk, entries=self.raft.log.last_index)

    @property
    def serves(self):
        assert isinstance(self.replica.status.refusal, Diverged) is self.raft.is_contained
        return self.replica.status.refusal is None

    @property
    def begins_repair(self):
        self.repair.check()
        return self.containment.status.is_repairing


def test_node_reports_data_checksum_as_of_last_applied_entry_once_writes_stop():
    member, told = Member(), []
    assert member.containment.digest()[:2] == NO_DIGEST[:2]
    for index in (1, 2):
        member.machine.begin_entry(index, 1, 5000, b"")
        member.machine.end_entry()
    for _ in range(3):
        member.containment.check()
        told.append(member.containment.digest().covered_index)
    assert told == [1, 2, 2]


@pytest.mark.parametrize(
    ("size", "states", "at_once", "in_the_end"),
    [
        (3, {"n2": 1, "n3": 1}, False, False),
        (3, {"n2": SAME, "n3": 1}, True, True),
        (3, {"n2": 1, "n3": SAME}, True, True),
        (3, {"n2": 1, "n3": 2}, True, False),
        (3, {"n2": 1}, True, False),
        (3, {"n3": 1}, True, True),
        (3, {"n2": (1, Status(is_contained=True))}, True, True),
        (2, {"n2": 1}, True, False),
        (5, {"n2": SAME, "n3": 1, "n4": 1, "n5": 1}, False, False),
        (5, {"n2": SAME, "n3": 1, "n4": 1, "n5": 2}, True, True),
    ],
)
def test_node_stops_serving_when_its_data_differs_from_majority_or_if_undecided_from_leader(
    size, states, at_once, in_the_end
):
    member = Member(size).second(**states)
    assert member.serves is at_once
    for _ in range(LEADER_CHECKS):
        member.second(**states)
    assert member.serves is in_the_end


def test_learners_do_not_count_in_majority_that_decides_which_node_has_diverged():
    member = Member()
    member.raft.use_configuration(Configuration(("n1", "n2", "n3"), ("n4", "n5")))
    assert member.second(n3=1, n4=1, n5=1).serves


def test_diverged_node_refuses_clients_even_after_restart_until_its_data_matches_a_peer_again():
    member = Member().second(n2=SAME, n3=SAME)
    for _ in range(LEADER_CHECKS + 1):
        member.second(n2=1)
    assert not member.serves, "that it was equal to n3 before it differed says nothing"
    member = member.restarted()
    assert not member.second().serves
    assert member.second(n2=1, n3=SAME).serves
    assert member.restarted().serves


def test_node_with_corrupt_divergence_marker_file_refuses_clients_until_its_data_matches_a_peer():
    disk = Member().disk
    write_file_atomically(disk, Path("/n1") / RECORD, b'{"is_cont')
    member = Member(disk=disk)
    assert not member.serves
    assert member.second(n2=SAME).serves


def test_diverged_node_repairs_itself_if_its_data_still_matched_peers_after_its_last_write():
    member = Member()
    member.answer_a_write()
    assert member.second(n2=SAME, n3=SAME).second(n2=1, n3=1).begins_repair


def test_diverged_node_does_not_repair_itself_if_it_handled_write_since_it_last_matched_peers():
    for do_it in (Member.answer_a_write, lambda member: setattr(member.node, "proposed_index", 2)):
        member = Member().second(n2=SAME, n3=SAME)
        do_it(member)
        assert not member.second(n2=1, n3=1).second(n2=1, n3=1).begins_repair
        assert "answered writes" in member.repair.obstacle()
        assert not member.restarted().second(n2=1, n3=1).begins_repair


@pytest.mark.parametrize("last", [{}, {"n5": 2}, {"n5": SAME}, {"n5": (1, Status(is_repairing=True))}])
def test_diverged_node_self_repairs_only_if_all_other_voters_agree_and_none_is_repairing(last):
    member = Member(5).second(n2=1, n3=1, n4=1, **last)
    assert (member.serves, member.begins_repair) == (False, False)
    assert member.second(n2=1, n3=1, n4=1, n5=1).begins_repair


def test_diverged_node_does_not_self_repair_while_a_voter_is_silent():
    member = Member().second(n2=1, n3=1)
    for _ in range(SILENT_CHECKS + 1):
        member.second(n2=1)
    assert (member.begins_repair, member.repair.obstacle()) == (False, "n3 does not answer")


def test_diverged_node_repairs_itself_after_crash_only_if_it_has_matched_peers_since_restart():
    member = Member().second(n2=SAME, n3=SAME)
    assert not member.restarted().second(n2=1, n3=1).begins_repair
    assert member.restarted().second(n2=SAME, n3=SAME).second(n2=1, n3=1).begins_repair
    member = Member().second(n2=SAME, n3=SAME)
    member.containment.stopped()
    assert member.restarted().second(n2=1, n3=1).begins_repair


def test_diverged_node_does_not_repair_itself_if_it_crashed_after_its_last_clean_shutdown():
    member = Member().second(n2=SAME, n3=SAME)
    member.containment.stopped()
    assert not member.restarted().restarted().second(n2=1, n3=1).begins_repair


def test_automatic_repair_of_diverged_node_does_not_overwrite_data_chosen_by_operator():
    member = Member().second(n2=SAME, n3=SAME)
    member.containment.contain("an operator trusts a learner")
    member.replica.divergence.state_replaced()
    member.containment.state_repaired()
    assert not member.second(n2=1, n3=1).begins_repair
    assert not member.restarted().second(n2=1, n3=1).begins_repair


def after_n3_has_lost_its_data():
    """Return a member that still knows n3's differing digest, a `Repair` whose waits are bounded, and its tasks."""
    member, empty, tasks = Member().second(n2=(SAME, Status(order=("n1", "n3"))), n3=1), Member(), []
    empty.containment.check()
    member.containment.digest_received("n3", empty.containment.digest())
    scheduler = AsyncMock(now=float, sleep=AsyncMock(side_effect=[None] * 10 + [AssertionError("it waits for ever")]))
    parts = member.node, Mock(), member.containment, AsyncMock(broadcast=nothing), scheduler
    return member, Repair(member.replica.divergence, *parts, spawn=tasks.append, on_failed=pytest.fail), tasks


def test_operator_cannot_trust_member_that_has_lost_its_data():
    member, repair, _tasks = after_n3_has_lost_its_data()
    member.second(n2=SAME)
    with pytest.raises(RepairRefused, match=r"n3 has no data.*nothing was changed"):
        asyncio.run(repair.trust("n3"))


def test_repair_skips_member_that_has_lost_its_data():
    member, repair, _tasks = after_n3_has_lost_its_data()
    member.second(n2=SAME)
    assert asyncio.run(repair.trust("n2")) == ([], {"n3": "has no data, and waits for the leader's"})


def test_repair_is_abandoned_if_its_source_has_lost_its_data():
    member, repair, tasks = after_n3_has_lost_its_data()
    repair.check()
    assert member.containment.status.is_repairing
    asyncio.run(*tasks)
    assert not member.containment.status.is_repairing

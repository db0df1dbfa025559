"""The Raft driver persists, commits, applies and replies, in that order."""

from __future__ import annotations

import random

import pytest

from replication.core.messages import EntryKind, HardState
from replication.errors import NotLeading, Stopped
from tests.replication.fake_node import FakeNode


def test_proposal_is_persisted_then_applied_then_answered() -> None:
    node = FakeNode()
    node.elect()
    node.propose(b"hello")
    assert node.told == ["proposed", "persisting", "append 3"]
    node.report_all()
    assert node.told[3:] == ["durable", "applying", "apply 2", "answer hello", "applied"]


def test_entries_are_not_applied_before_they_are_durable() -> None:
    node = FakeNode()
    node.elect()
    for number in range(5):
        node.propose(b"%d" % number)
    assert node.machine.applied == []
    assert node.driver.proposals_pending == 5
    assert node.driver.applied_index == 1
    assert node.driver.last_index == 6
    node.report_all()
    assert node.applied_indexes == [2, 3, 4, 5, 6]
    assert node.driver.proposals_pending == 0
    assert node.driver.commit_index == node.driver.applied_index == 6


def test_term_and_vote_are_durable_before_the_node_leads() -> None:
    node = FakeNode(term=3)
    node.driver.start()
    leaders = [node.driver.leader_id]
    [(hard_state, entries, token)] = node.log.appended
    assert (hard_state, entries) == (HardState(4, "n1"), [])
    with pytest.raises(NotLeading):
        node.propose()
    node.log.appended.clear()
    node.driver.durable(token)
    assert node.driver.is_leader
    leaders.append(node.driver.leader_id)
    assert leaders == [None, "n1"]
    assert (node.driver.term, node.driver.hard_state) == (4, HardState(4, "n1"))
    [(hard_state, entries, _token)] = node.log.appended
    assert hard_state is None
    assert [(entry.kind, entry.term, entry.index) for entry in entries] == [(EntryKind.NOOP, 4, 1)]


def test_confirming_one_log_write_as_durable_also_confirms_all_earlier_ones() -> None:
    node = FakeNode()
    node.elect()
    for number in range(4):
        node.propose(b"%d" % number)
    tokens = [token for _hard_state, _entries, token in node.log.appended]
    node.driver.durable(tokens[2])
    assert node.applied_indexes == [2, 3, 4]
    node.driver.durable(tokens[0])
    node.driver.durable(tokens[1])
    assert node.applied_indexes == [2, 3, 4]
    node.driver.durable(tokens[3])
    node.driver.durable(tokens[3])
    assert node.applied_indexes == [2, 3, 4, 5]


def test_confirming_disk_write_that_was_never_started_applies_no_entry() -> None:
    node = FakeNode()
    node.elect()
    node.driver.durable(0)
    assert node.machine.applied == []


def test_entries_are_applied_once_and_in_order_when_disk_confirms_writes_late_or_twice() -> None:
    for seed in range(200):
        rng = random.Random(seed)
        node = FakeNode()
        node.elect()
        expected: list[tuple[int, str]] = []
        newest = 0
        for _ in range(30):
            if rng.random() < 0.6:
                payload = b"%d" % len(expected)
                expected.append((node.propose(payload), payload.decode()))
            elif node.log.appended:
                newest = max(newest, rng.choice(node.log.appended)[2])
                # Reports may be repeated, skip others, or come late.
                node.driver.durable(rng.choice([newest, newest, 1]))
            found = [(entry.index, batch) for entry, batch in node.machine.applied]
            assert found == expected[: len(found)], seed
            durable = [
                entry.index for _hard, entries, token in node.log.appended for entry in entries if token <= newest
            ]
            assert [index for index, _batch in found] == [index for index in durable if index > 1][: len(found)], seed
        node.report_all()
        assert [(entry.index, batch) for entry, batch in node.machine.applied] == expected, seed


def test_entry_timestamps_never_decrease_when_clock_is_set_back() -> None:
    node = FakeNode()
    node.elect()
    stamps = []
    for now_ms in (5_000, 4_000, 4_999, 5_001, 0, 6_000):
        node.now_ms = now_ms
        node.propose()
        stamps.append(node.log.appended[-1][1][-1].stamp_ms)
    assert stamps == [5_000, 5_000, 5_000, 5_001, 5_001, 6_000]


@pytest.mark.parametrize(("machine_stamp_ms", "last_stamp_ms"), [(7_000, 0), (0, 7_000), (7_000, 6_000)])
def test_entry_timestamps_never_decrease_across_restart(machine_stamp_ms: int, last_stamp_ms: int) -> None:
    node = FakeNode(machine_stamp_ms=machine_stamp_ms, last_stamp_ms=last_stamp_ms)
    node.driver.start()
    node.driver.durable(node.log.appended.pop()[2])
    [no_op] = node.log.appended[-1][1]
    assert no_op.stamp_ms == 7_000
    node.report_all()
    node.propose()
    assert node.log.appended[-1][1][0].stamp_ms == 7_000


def test_entries_from_before_restart_are_replayed_before_new_ones() -> None:
    node = FakeNode(stored=5, applied=2, term=1)
    assert (node.driver.applied_index, node.driver.replay_remaining, node.driver.is_replayed) == (2, 3, False)
    node.driver.start()
    node.report_all()
    assert node.driver.is_leader
    assert node.machine.applied == [], "replay belongs to its own slices"
    node.propose(b"new")
    node.report_all()
    assert node.machine.applied == []
    node.driver.replay_some(lambda: False)
    assert node.applied_indexes == [3, 4, 5, 6, 7]
    assert [batch for _entry, batch in node.machine.applied] == [None, None, None, None, "new"]
    assert node.driver.is_replayed
    assert node.driver.applied_index == 7


def test_node_starts_only_one_election_while_replaying_its_log_in_several_steps() -> None:
    node = FakeNode(stored=5, term=1)
    node.driver.start()
    for _ in range(10):
        node.driver.replay_some(lambda: False)
    assert node.driver.term == 2
    node.report_all()
    node.driver.replay_some(lambda: False)
    assert node.applied_indexes == [1, 2, 3, 4, 5, 6]


def test_log_replay_resumes_where_it_stopped_when_its_time_slice_ran_out() -> None:
    node = FakeNode(stored=5, term=1)
    node.driver.start()
    node.report_all()
    for done in range(1, 6):
        node.driver.replay_some(lambda: True)
        assert node.driver.replay_remaining == 5 - done
        assert node.driver.applied_index == (done if done < 5 else 6)
    assert node.applied_indexes == [1, 2, 3, 4, 5, 6]
    assert node.log.reads == 1, "the log is read once, whatever the number of slices"


def test_stored_entries_are_not_replayed_until_election_commits_them() -> None:
    node = FakeNode(stored=3, term=1)
    node.driver.start()
    node.driver.replay_some(lambda: False)
    assert node.machine.applied == []


def test_log_is_not_read_at_startup_when_all_entries_are_applied() -> None:
    node = FakeNode(stored=3, applied=3, term=1)
    node.driver.replay_some(lambda: False)
    node.driver.start()
    node.report_all()
    node.driver.replay_some(lambda: False)
    assert node.log.reads == 0
    assert node.applied_indexes == [4]


def test_stopped_node_rejects_proposals_and_applies_nothing() -> None:
    node = FakeNode()
    node.elect()
    node.propose()
    node.driver.stop()
    with pytest.raises(Stopped):
        node.propose()
    node.report_all()
    assert node.machine.applied == []
    assert node.driver.last_index == 2


def test_failed_log_write_stops_node_without_applying_entry() -> None:
    node = FakeNode()
    node.elect()
    node.log.has_failed = True
    node.propose()
    assert node.driver.is_stopped
    with pytest.raises(Stopped):
        node.propose()
    assert node.machine.applied == []


def test_disk_failure_during_election_stops_node() -> None:
    node = FakeNode()
    node.log.has_failed = True
    node.driver.start()
    assert node.driver.is_stopped
    assert not node.driver.is_leader


def test_proposed_entries_count_towards_size_of_backlog_until_they_are_applied() -> None:
    node = FakeNode()
    node.elect()
    node.propose(b"12345")
    node.propose(b"123")
    assert node.driver.bytes_pending == 8
    node.driver.durable(node.log.appended[0][2])
    assert node.driver.bytes_pending == 3
    node.report_all()
    assert node.driver.bytes_pending == 0

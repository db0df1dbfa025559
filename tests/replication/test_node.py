"""The Raft driver persists, commits, applies and replies, in that order."""

from __future__ import annotations

import random

import pytest

from replication.core.messages import EntryKind, HardState
from replication.errors import NotLeading, Stopped
from tests.replication.node_bench import Bench


def test_proposal_is_persisted_then_applied_then_answered() -> None:
    bench = Bench()
    bench.elect()
    bench.propose(b"hello")
    assert bench.told == ["proposed", "persisting", "append 3"]
    bench.report_all()
    assert bench.told[3:] == ["durable", "applying", "apply 2", "answer hello", "applied"]


def test_entries_are_not_applied_before_they_are_durable() -> None:
    bench = Bench()
    bench.elect()
    for number in range(5):
        bench.propose(b"%d" % number)
    assert bench.machine.applied == []
    assert bench.node.proposals_pending == 5
    assert bench.node.applied_index == 1
    assert bench.node.last_index == 6
    bench.report_all()
    assert bench.applied_indexes == [2, 3, 4, 5, 6]
    assert bench.node.proposals_pending == 0
    assert bench.node.commit_index == bench.node.applied_index == 6


def test_term_and_vote_are_durable_before_the_node_leads() -> None:
    bench = Bench(term=3)
    bench.node.start()
    leaders = [bench.node.leader_id]
    [(hard_state, entries, token)] = bench.log.appended
    assert (hard_state, entries) == (HardState(4, "n1"), [])
    with pytest.raises(NotLeading):
        bench.propose()
    bench.log.appended.clear()
    bench.node.durable(token)
    assert bench.node.is_leader
    leaders.append(bench.node.leader_id)
    assert leaders == [None, "n1"]
    assert (bench.node.term, bench.node.hard_state) == (4, HardState(4, "n1"))
    [(hard_state, entries, _token)] = bench.log.appended
    assert hard_state is None
    assert [(entry.kind, entry.term, entry.index) for entry in entries] == [(EntryKind.NOOP, 4, 1)]


def test_disk_completion_covers_all_earlier_log_writes() -> None:
    bench = Bench()
    bench.elect()
    for number in range(4):
        bench.propose(b"%d" % number)
    tokens = [token for _hard_state, _entries, token in bench.log.appended]
    bench.node.durable(tokens[2])
    assert bench.applied_indexes == [2, 3, 4]
    bench.node.durable(tokens[0])
    bench.node.durable(tokens[1])
    assert bench.applied_indexes == [2, 3, 4]
    bench.node.durable(tokens[3])
    bench.node.durable(tokens[3])
    assert bench.applied_indexes == [2, 3, 4, 5]


def test_disk_completion_for_no_pending_write_applies_nothing() -> None:
    bench = Bench()
    bench.elect()
    bench.node.durable(0)
    assert bench.machine.applied == []


def test_entries_are_applied_once_in_order_despite_late_or_repeated_disk_completions() -> None:
    for seed in range(200):
        rng = random.Random(seed)
        bench = Bench()
        bench.elect()
        expected: list[tuple[int, str]] = []
        newest = 0
        for _ in range(30):
            if rng.random() < 0.6:
                payload = b"%d" % len(expected)
                expected.append((bench.propose(payload), payload.decode()))
            elif bench.log.appended:
                newest = max(newest, rng.choice(bench.log.appended)[2])
                # Reports may be repeated, skip others, or come late.
                bench.node.durable(rng.choice([newest, newest, 1]))
            found = [(entry.index, batch) for entry, batch in bench.machine.applied]
            assert found == expected[: len(found)], seed
            durable = [
                entry.index for _hard, entries, token in bench.log.appended for entry in entries if token <= newest
            ]
            assert [index for index, _batch in found] == [index for index in durable if index > 1][: len(found)], seed
        bench.report_all()
        assert [(entry.index, batch) for entry, batch in bench.machine.applied] == expected, seed


def test_entry_timestamps_never_decrease_when_clock_is_set_back() -> None:
    bench = Bench()
    bench.elect()
    stamps = []
    for now_ms in (5_000, 4_000, 4_999, 5_001, 0, 6_000):
        bench.now_ms = now_ms
        bench.propose()
        stamps.append(bench.log.appended[-1][1][-1].stamp_ms)
    assert stamps == [5_000, 5_000, 5_000, 5_001, 5_001, 6_000]


@pytest.mark.parametrize(("machine_stamp_ms", "last_stamp_ms"), [(7_000, 0), (0, 7_000), (7_000, 6_000)])
def test_entry_timestamps_never_decrease_across_restart(machine_stamp_ms: int, last_stamp_ms: int) -> None:
    bench = Bench(machine_stamp_ms=machine_stamp_ms, last_stamp_ms=last_stamp_ms)
    bench.node.start()
    bench.node.durable(bench.log.appended.pop()[2])
    [no_op] = bench.log.appended[-1][1]
    assert no_op.stamp_ms == 7_000
    bench.report_all()
    bench.propose()
    assert bench.log.appended[-1][1][0].stamp_ms == 7_000


def test_entries_from_before_restart_are_replayed_before_new_ones() -> None:
    bench = Bench(stored=5, applied=2, term=1)
    assert (bench.node.applied_index, bench.node.replay_remaining, bench.node.is_replayed) == (2, 3, False)
    bench.node.start()
    bench.report_all()
    assert bench.node.is_leader
    assert bench.machine.applied == [], "replay belongs to its own slices"
    bench.propose(b"new")
    bench.report_all()
    assert bench.machine.applied == []
    bench.node.replay_some(lambda: False)
    assert bench.applied_indexes == [3, 4, 5, 6, 7]
    assert [batch for _entry, batch in bench.machine.applied] == [None, None, None, None, "new"]
    assert bench.node.is_replayed
    assert bench.node.applied_index == 7


def test_repeated_log_replay_calls_start_no_second_election() -> None:
    bench = Bench(stored=5, term=1)
    bench.node.start()
    for _ in range(10):
        bench.node.replay_some(lambda: False)
    assert bench.node.term == 2
    bench.report_all()
    bench.node.replay_some(lambda: False)
    assert bench.applied_indexes == [1, 2, 3, 4, 5, 6]


def test_log_replay_resumes_where_its_deadline_interrupted_it() -> None:
    bench = Bench(stored=5, term=1)
    bench.node.start()
    bench.report_all()
    for done in range(1, 6):
        bench.node.replay_some(lambda: True)
        assert bench.node.replay_remaining == 5 - done
        assert bench.node.applied_index == (done if done < 5 else 6)
    assert bench.applied_indexes == [1, 2, 3, 4, 5, 6]
    assert bench.log.reads == 1, "the log is read once, whatever the number of slices"


def test_stored_entries_are_not_replayed_until_election_commits_them() -> None:
    bench = Bench(stored=3, term=1)
    bench.node.start()
    bench.node.replay_some(lambda: False)
    assert bench.machine.applied == []


def test_log_is_not_read_at_startup_when_all_entries_are_applied() -> None:
    bench = Bench(stored=3, applied=3, term=1)
    bench.node.replay_some(lambda: False)
    bench.node.start()
    bench.report_all()
    bench.node.replay_some(lambda: False)
    assert bench.log.reads == 0
    assert bench.applied_indexes == [4]


def test_stopped_node_rejects_proposals_and_applies_nothing() -> None:
    bench = Bench()
    bench.elect()
    bench.propose()
    bench.node.stop()
    with pytest.raises(Stopped):
        bench.propose()
    bench.report_all()
    assert bench.machine.applied == []
    assert bench.node.last_index == 2


def test_failed_log_write_stops_node_without_applying_entry() -> None:
    bench = Bench()
    bench.elect()
    bench.log.has_failed = True
    bench.propose()
    assert bench.node.is_stopped
    with pytest.raises(Stopped):
        bench.propose()
    assert bench.machine.applied == []


def test_disk_failure_during_election_stops_node() -> None:
    bench = Bench()
    bench.log.has_failed = True
    bench.node.start()
    assert bench.node.is_stopped
    assert not bench.node.is_leader


def test_pending_bytes_count_proposed_entries_until_applied() -> None:
    bench = Bench()
    bench.elect()
    bench.propose(b"12345")
    bench.propose(b"123")
    assert bench.node.bytes_pending == 8
    bench.node.durable(bench.log.appended[0][2])
    assert bench.node.bytes_pending == 3
    bench.report_all()
    assert bench.node.bytes_pending == 0

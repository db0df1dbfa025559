"""Tests of when a batch of writes is proposed: what it waits for, and for how long."""

from __future__ import annotations

import pytest

from kvservice.dispatch.router import (
    APPLY_SECONDS,
    APPLY_SECONDS_MAX,
    APPLY_SECONDS_PER_CALL,
    CALLS_ENOUGH,
    ENTRIES_FOR_TIME_MAX,
    TURNS_MAX,
)
from kvservice.protocol.reply import OK
from replication.core.messages import EntryKind
from replication.errors import NotLeading
from tests.kvservice.fake_node import FakeNode, resp


def one_turn(node: FakeNode) -> None:
    """Run what waits for the end of this turn, and not what that asks for."""
    for _ in range(len(node.soon)):
        node.soon.popleft()()


def test_batch_of_writes_is_proposed_as_soon_as_no_more_commands_arrive() -> None:
    node = FakeNode()
    peers = [node.peer() for _ in range(3)]
    for number, peer in enumerate(peers):
        node.send(peer, f"SET k{number} v")
        one_turn(node)
        assert node.driver.log == []
    one_turn(node)
    assert node.payloads() == [resp("SET k0 v", "SET k1 v", "SET k2 v")]
    assert not node.soon
    node.commit()
    assert [peer.taken() for peer in peers] == [[OK]] * 3


def test_lone_write_waits_a_turn_for_others_only_if_the_last_batch_had_several() -> None:
    node = FakeNode()
    waited = []
    for callers in (1, 1, 2, 1, 1):
        entries = len(node.driver.log)
        for _ in range(callers):
            node.send(node.peer(), "SET k v")
        one_turn(node)
        waited.append(len(node.driver.log) == entries)
        node.turn()
        node.commit()
    assert waited == [True, False, True, True, False]


def test_writes_are_counted_as_waiting_until_their_batch_is_proposed() -> None:
    node = FakeNode()
    one, another = node.peer(), node.peer()
    assert node.replica.router.calls_open == 0
    node.send(one, "SET k v")
    node.turn()
    assert (node.replica.router.calls_open, len(node.driver.log)) == (0, 1)
    # It waits for the one before.
    node.send(another, "SET k v")
    node.turn()
    assert (node.replica.router.calls_open, len(node.driver.log)) == (1, 1)
    node.commit()
    node.turn()
    assert (node.replica.router.calls_open, len(node.driver.log)) == (0, 2)


def test_steady_stream_of_writes_cannot_delay_their_batch_indefinitely() -> None:
    node = FakeNode()
    turns = 0
    while not node.driver.log:
        node.send(node.peer(), "SET k v")
        one_turn(node)
        turns += 1
    assert turns == TURNS_MAX + 1


def test_full_write_batch_is_proposed_immediately() -> None:
    node = FakeNode()
    for _ in range(CALLS_ENOUGH):
        node.send(node.peer(), "SET k v")
    one_turn(node)
    assert len(node.driver.log) == 1


def test_write_batch_waits_until_previous_entry_is_applied() -> None:
    node = FakeNode()
    first, *others = [node.peer() for _ in range(3)]
    node.send(first, "SET k 1")
    node.turn()
    for peer in others:
        node.send(peer, "INCR k")
        node.turn()
    assert len(node.driver.log) == 1
    node.commit()
    node.turn()
    assert node.payloads() == [resp("SET k 1"), resp("INCR k", "INCR k")]
    node.commit()
    assert [peer.taken() for peer in others] == [[2], [3]]
    node.send(first, "GET k")
    assert first.taken() == [OK, b"3"]


def test_write_batch_is_proposed_after_timeout_if_previous_entry_is_slow() -> None:
    node = FakeNode()
    peers = [node.peer() for _ in range(3)]
    for number, peer in enumerate(peers):
        node.send(peer, f"SET k{number} v")
        node.turn()
    assert len(node.driver.log) == 1
    assert len(node.timers) == 1, "one timer for all that waits"
    node.fire_timers()
    node.turn()
    assert node.payloads() == [resp("SET k0 v"), resp("SET k1 v", "SET k2 v")]
    # A timer of what has been sent off meanwhile changes nothing.
    node.send(node.peer(), "SET late v")
    node.turn()
    timers, node.timers = node.timers, []
    node.commit()
    node.turn()
    node.send(node.peer(), "SET later v")
    node.turn()
    for _seconds, act in timers:
        act()
    node.turn()
    assert len(node.driver.log) == 3


@pytest.mark.parametrize(
    ("calls", "seconds"),
    [(1, APPLY_SECONDS), (4, APPLY_SECONDS), (10, 10 * APPLY_SECONDS_PER_CALL), (60, APPLY_SECONDS_MAX)],
)
def test_batch_of_writes_may_wait_longer_when_previous_batch_was_larger(calls: int, seconds: float) -> None:
    node = FakeNode()
    for number in range(calls):
        node.send(node.peer(), f"SET k{number} v")
    node.turn()
    assert len(node.driver.log) == 1
    node.send(node.peer(), "SET k v")
    node.turn()
    [(waited, _act)] = node.timers
    assert waited == seconds


def test_read_index_round_does_not_wait_for_writes_of_other_clients() -> None:
    node = FakeNode()
    node.driver.reads_at_once = False
    writer, reader = node.peer(), node.peer()
    for line in ("SET k 1", "SET k 2"):
        node.send(writer, line)
        node.turn()
    node.send(reader, "GET k")
    node.turn()
    assert len(node.driver.reads) == 1
    assert len(node.driver.log) == 1


def test_writes_not_yet_proposed_are_still_applied_after_leadership_is_lost_and_regained() -> None:
    node = FakeNode()
    first, second = node.peer(), node.peer()
    node.send(first, "SET k 1")
    node.turn()
    node.send(second, "INCR k")
    node.turn()
    node.lead("n2", 2)
    node.refuse(NotLeading("n2"))
    assert (first.taken(), second.taken()) == ([], [])
    node.lead("n1", 3, is_leader=True)
    for _ in range(3):
        node.turn()
        node.commit()
    assert (first.taken(), second.taken()) == ([OK], [2])


def test_flushing_a_batch_of_writes_proposes_it_immediately() -> None:
    node = FakeNode()
    for number in range(2):
        node.send(node.peer(), f"SET k{number} v")
        node.replica.router.flush()
        assert len(node.driver.log) == number + 1
    node.turn()
    assert [entry.kind for entry in node.driver.log] == [EntryKind.COMMANDS] * 2


def test_write_batch_is_split_at_entry_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvservice.dispatch.router.ENTRY_BYTES_MAX", 1000)
    node = FakeNode()
    peers = [node.peer() for _ in range(10)]
    for peer in peers:
        node.send(peer, "SET k " + "v" * 400)
    node.send(peers[0], "SET k " + "v" * 4000)
    node.turn()
    node.commit()
    node.turn()
    node.commit()
    assert [payload.count(b"SET") for payload in node.payloads()] == [2, 2, 2, 2, 2, 1]
    assert [peer.taken() for peer in peers] == [[OK, OK]] + [[OK]] * 9


def test_empty_entries_that_advance_time_do_not_pile_up_while_nothing_commits() -> None:
    node = FakeNode()
    router = node.replica.router
    for _ in range(200):
        router.move_time()
        router.flush()
    assert len(node.driver.queued) == ENTRIES_FOR_TIME_MAX
    node.commit()
    router.move_time()
    router.flush()
    assert len(node.driver.queued) == 1

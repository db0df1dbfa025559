"""Tests of when a batch of writes is proposed: what it waits for, and for how long."""

from __future__ import annotations

import pytest

from kvservice.dispatch.router import APPLY_SECONDS, APPLY_SECONDS_MAX, APPLY_SECONDS_PER_CALL, CALLS_ENOUGH, TURNS_MAX
from kvservice.protocol.reply import OK
from replication.core.messages import EntryKind
from replication.errors import NotLeading
from tests.kvservice.fake_node import Bench, resp


def one_turn(bench: Bench) -> None:
    """Run what waits for the end of this turn, and not what that asks for."""
    for _ in range(len(bench.soon)):
        bench.soon.popleft()()


def test_write_batch_is_proposed_after_loop_iteration_without_new_commands() -> None:
    bench = Bench()
    peers = [bench.peer() for _ in range(3)]
    for number, peer in enumerate(peers):
        bench.send(peer, f"SET k{number} v")
        one_turn(bench)
        assert bench.node.log == []
    one_turn(bench)
    assert bench.payloads() == [resp("SET k0 v", "SET k1 v", "SET k2 v")]
    assert not bench.soon
    bench.commit()
    assert [peer.taken() for peer in peers] == [[OK]] * 3


def test_router_counts_calls_as_open_until_their_batch_is_proposed() -> None:
    bench = Bench()
    one, another = bench.peer(), bench.peer()
    assert bench.replica.router.calls_open == 0
    bench.send(one, "SET k v")
    bench.turn()
    assert (bench.replica.router.calls_open, len(bench.node.log)) == (0, 1)
    # It waits for the one before.
    bench.send(another, "SET k v")
    bench.turn()
    assert (bench.replica.router.calls_open, len(bench.node.log)) == (1, 1)
    bench.commit()
    bench.turn()
    assert (bench.replica.router.calls_open, len(bench.node.log)) == (0, 2)


def test_continuous_new_writes_delay_batch_only_for_bounded_loop_iterations() -> None:
    bench = Bench()
    turns = 0
    while not bench.node.log:
        bench.send(bench.peer(), "SET k v")
        one_turn(bench)
        turns += 1
    assert turns == TURNS_MAX + 1


def test_full_write_batch_is_proposed_immediately() -> None:
    bench = Bench()
    for _ in range(CALLS_ENOUGH):
        bench.send(bench.peer(), "SET k v")
    one_turn(bench)
    assert len(bench.node.log) == 1


def test_write_batch_waits_until_previous_entry_is_applied() -> None:
    bench = Bench()
    first, *others = [bench.peer() for _ in range(3)]
    bench.send(first, "SET k 1")
    bench.turn()
    for peer in others:
        bench.send(peer, "INCR k")
        bench.turn()
    assert len(bench.node.log) == 1
    bench.commit()
    bench.turn()
    assert bench.payloads() == [resp("SET k 1"), resp("INCR k", "INCR k")]
    bench.commit()
    assert [peer.taken() for peer in others] == [[2], [3]]
    bench.send(first, "GET k")
    assert first.taken() == [OK, b"3"]


def test_write_batch_is_proposed_after_timeout_if_previous_entry_is_slow() -> None:
    bench = Bench()
    peers = [bench.peer() for _ in range(3)]
    for number, peer in enumerate(peers):
        bench.send(peer, f"SET k{number} v")
        bench.turn()
    assert len(bench.node.log) == 1
    assert len(bench.timers) == 1, "one timer for all that waits"
    bench.fire_timers()
    bench.turn()
    assert bench.payloads() == [resp("SET k0 v"), resp("SET k1 v", "SET k2 v")]
    # A timer of what has been sent off meanwhile changes nothing.
    bench.send(bench.peer(), "SET late v")
    bench.turn()
    timers, bench.timers = bench.timers, []
    bench.commit()
    bench.turn()
    bench.send(bench.peer(), "SET later v")
    bench.turn()
    for _seconds, act in timers:
        act()
    bench.turn()
    assert len(bench.node.log) == 3


@pytest.mark.parametrize(
    ("calls", "seconds"),
    [(1, APPLY_SECONDS), (4, APPLY_SECONDS), (10, 10 * APPLY_SECONDS_PER_CALL), (60, APPLY_SECONDS_MAX)],
)
def test_write_batch_timeout_grows_with_size_of_previous_batch(calls: int, seconds: float) -> None:
    bench = Bench()
    for number in range(calls):
        bench.send(bench.peer(), f"SET k{number} v")
    bench.turn()
    assert len(bench.node.log) == 1
    bench.send(bench.peer(), "SET k v")
    bench.turn()
    [(waited, _act)] = bench.timers
    assert waited == seconds


def test_read_index_round_does_not_wait_for_writes_of_other_clients() -> None:
    bench = Bench()
    bench.node.reads_at_once = False
    writer, reader = bench.peer(), bench.peer()
    for line in ("SET k 1", "SET k 2"):
        bench.send(writer, line)
        bench.turn()
    bench.send(reader, "GET k")
    bench.turn()
    assert len(bench.node.reads) == 1
    assert len(bench.node.log) == 1


def test_unproposed_writes_survive_leadership_loss() -> None:
    bench = Bench()
    first, second = bench.peer(), bench.peer()
    bench.send(first, "SET k 1")
    bench.turn()
    bench.send(second, "INCR k")
    bench.turn()
    bench.lead("n2", 2)
    bench.refuse(NotLeading("n2"))
    assert (first.taken(), second.taken()) == ([], [])
    bench.lead("n1", 3, is_leader=True)
    for _ in range(3):
        bench.turn()
        bench.commit()
    assert (first.taken(), second.taken()) == ([OK], [2])


def test_router_flush_proposes_batch_immediately() -> None:
    bench = Bench()
    for number in range(2):
        bench.send(bench.peer(), f"SET k{number} v")
        bench.replica.router.flush()
        assert len(bench.node.log) == number + 1
    bench.turn()
    assert [entry.kind for entry in bench.node.log] == [EntryKind.COMMANDS] * 2


def test_write_batch_is_split_at_entry_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvservice.dispatch.router.ENTRY_BYTES_MAX", 1000)
    bench = Bench()
    peers = [bench.peer() for _ in range(10)]
    for peer in peers:
        bench.send(peer, "SET k " + "v" * 400)
    bench.send(peers[0], "SET k " + "v" * 4000)
    bench.turn()
    bench.commit()
    bench.turn()
    bench.commit()
    assert [payload.count(b"SET") for payload in bench.payloads()] == [2, 2, 2, 2, 2, 1]
    assert [peer.taken() for peer in peers] == [[OK, OK]] + [[OK]] * 9

"""Range reads wait for the sorted key index to be built, other commands do not, and an unused index is dropped."""

from __future__ import annotations

import pytest

from kvservice.commands.internal.key_ranges import AT_ONCE_KEYS, DELETE_RANGE, IN_ORDER, KEYS, RANGE, UP
from kvservice.dispatch.slicing import key_orders
from kvservice.dispatch.slicing.key_orders import KEPT_MS, KeyOrders
from kvservice.keyspace.key_order import KeyOrder, KeyOrderBuilder
from kvservice.protocol.reply import OK
from tests.kvservice.fake_node import START_MS, Bench, Peer

COUNT = AT_ONCE_KEYS + 1_000
FIRST = [RANGE, b"", b"", b"1", KEYS, UP]


@pytest.fixture
def bench() -> Bench:
    """A fake node with many keys, whose time budget allows one step per slice."""
    made = Bench()
    made.replica.runner.scheduler.budget_ns = 0
    made.replica.runner.wall_clock_ms = lambda: made.node.now_ms
    for number in range(COUNT):
        made.machine.databases[0].set(b"%05d" % number, b"v")
    return made


def orders_of(bench: Bench) -> KeyOrders:
    return bench.replica.runner.long_reads.orders


def ask(bench: Bench, *command: bytes) -> Peer:
    """Send a command from a new trusted client, which may use internal commands as other nodes do."""
    peer = bench.peer()
    peer.is_trusted = True
    bench.connections.submit(peer, [[*command]], None)
    bench.turn()
    bench.end_round()
    bench.commit()
    return peer


def finish(bench: Bench) -> int:
    """Fire timers until none is left, and return the number of rounds that took."""
    for rounds in range(COUNT):
        if not bench.timers:
            return rounds
        bench.fire_timers()
    raise AssertionError("the order is never whole")


@pytest.mark.parametrize("at_once", [True, False])
def test_range_reads_wait_for_sorted_key_index_without_blocking_other_commands(bench: Bench, at_once: bool) -> None:
    bench.node.reads_at_once = at_once
    waiting = [ask(bench, *FIRST) for _ in range(3)]
    assert len(bench.timers) == 1, "one slice at a time, however many wait"
    assert ask(bench, b"SET", b"00000", b"new").taken() == [OK]
    assert ask(bench, b"DEL", b"00000").taken() == [1]
    assert [peer.taken() for peer in waiting] == [[], [], []]
    assert bench.machine.has_readers, "no other state is put in place meanwhile"
    assert finish(bench) > COUNT // key_orders.SLICE_KEYS
    assert [peer.taken() for peer in waiting] == [[[b"00001", b"string", b"00001", None]]] * 3
    assert not bench.machine.has_readers
    assert ask(bench, *FIRST).taken() == [[b"00001", b"string", b"00001", None]]


def test_range_read_of_disconnected_client_is_dropped(bench: Bench) -> None:
    peer = ask(bench, *FIRST)
    peer.is_closed = True
    finish(bench)
    assert (peer.taken(), peer.pending) == ([], 0)
    assert not bench.machine.has_readers


def test_sorted_key_index_is_built_on_request_and_dropped_after_an_hour_unused(bench: Bench) -> None:
    database, orders = bench.machine.databases[0], orders_of(bench)
    assert ask(bench, IN_ORDER, b"", b"").taken() == [OK]
    assert isinstance(database.order, KeyOrderBuilder)
    orders.tidy(START_MS)
    finish(bench)
    assert isinstance(database.order, KeyOrder)
    bench.node.now_ms += KEPT_MS
    assert ask(bench, DELETE_RANGE, b"0", b"1", b"1").taken() == [1]
    orders.tidy(bench.node.now_ms + KEPT_MS)
    assert database.order is not None
    orders.tidy(bench.node.now_ms + KEPT_MS + 1)
    assert database.order is None
    assert not bench.timers


def test_range_read_returns_no_keys_if_database_is_flushed_during_index_build(bench: Bench) -> None:
    peer = ask(bench, *FIRST)
    bench.fire_timers()
    assert ask(bench, b"FLUSHALL").taken() == [OK]
    finish(bench)
    assert peer.taken() == [[None]]

"""Reads wait until keys are in order, others do not; and an order goes when nobody uses it."""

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
    """A node with very many keys that has time for one step in a slice."""
    made = Bench()
    made.replica.runner.scheduler.budget_ns = 0
    made.replica.runner.wall_clock_ms = lambda: made.node.now_ms
    for number in range(COUNT):
        made.machine.databases[0].set(b"%05d" % number, b"v")
    return made


def orders_of(bench: Bench) -> KeyOrders:
    return bench.replica.runner.long_reads.orders


def ask(bench: Bench, *command: bytes) -> Peer:
    """Let a new caller ask for something, as nodes may."""
    peer = bench.peer()
    peer.is_trusted = True
    bench.connections.submit(peer, [[*command]], None)
    bench.turn()
    bench.end_round()
    bench.commit()
    return peer


def finish(bench: Bench) -> int:
    """Let all timers come due until none is set; return how often that took."""
    for rounds in range(COUNT):
        if not bench.timers:
            return rounds
        bench.fire_timers()
    raise AssertionError("the order is never whole")


@pytest.mark.parametrize("at_once", [True, False])
def test_reads_wait_for_the_order_and_others_are_served(bench: Bench, at_once: bool) -> None:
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


def test_who_has_left_is_not_answered(bench: Bench) -> None:
    peer = ask(bench, *FIRST)
    peer.is_closed = True
    finish(bench)
    assert (peer.taken(), peer.pending) == ([], 0)
    assert not bench.machine.has_readers


def test_an_order_that_the_log_asks_for_is_made_and_goes_after_an_hour_without_use(bench: Bench) -> None:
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


def test_a_database_that_is_emptied_meanwhile_has_no_keys(bench: Bench) -> None:
    peer = ask(bench, *FIRST)
    bench.fire_timers()
    assert ask(bench, b"FLUSHALL").taken() == [OK]
    finish(bench)
    assert peer.taken() == [[None]]

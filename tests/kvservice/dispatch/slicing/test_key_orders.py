"""Range reads wait for the sorted key index to be built, other commands do not, and an unused index is dropped."""

from __future__ import annotations

import pytest

from kvservice.commands.internal.key_ranges import AT_ONCE_KEYS, DELETE_RANGE, IN_ORDER, KEYS, RANGE, UP
from kvservice.dispatch.slicing import key_orders
from kvservice.dispatch.slicing.key_orders import KEPT_MS, KeyOrders
from kvservice.keyspace.key_order import KeyOrder, KeyOrderBuilder
from kvservice.protocol.reply import OK
from tests.kvservice.fake_node import START_MS, FakeNode, Peer

COUNT = AT_ONCE_KEYS + 1_000
FIRST = [RANGE, b"", b"", b"1", KEYS, UP]


@pytest.fixture
def node() -> FakeNode:
    """A fake node with many keys, whose time budget allows one step per slice."""
    made = FakeNode()
    made.replica.runner.scheduler.budget_ns = 0
    for number in range(COUNT):
        made.machine.databases[0].set(b"%05d" % number, b"v")
    return made


def orders_of(node: FakeNode) -> KeyOrders:
    return node.replica.runner.long_reads.orders


def ask(node: FakeNode, *command: bytes) -> Peer:
    """Send a command from a new trusted client, which may use internal commands as other nodes do."""
    peer = node.peer()
    peer.is_trusted = True
    node.connections.submit(peer, [[*command]], None)
    node.turn()
    node.end_round()
    node.commit()
    return peer


def finish(node: FakeNode) -> int:
    """Fire timers until none is left, and return the number of rounds that took."""
    for rounds in range(COUNT):
        if not node.timers:
            return rounds
        node.fire_timers()
    raise AssertionError("the order is never whole")


@pytest.mark.parametrize("at_once", [True, False])
def test_listing_keys_in_order_waits_for_index_build_without_blocking_other_commands(
    node: FakeNode, at_once: bool
) -> None:
    node.driver.reads_at_once = at_once
    waiting = [ask(node, *FIRST) for _ in range(3)]
    assert len(node.timers) == 1, "one slice at a time, however many wait"
    assert ask(node, b"SET", b"00000", b"new").taken() == [OK]
    assert ask(node, b"DEL", b"00000").taken() == [1]
    assert [peer.taken() for peer in waiting] == [[], [], []]
    assert node.machine.has_readers, "no other state is put in place meanwhile"
    assert finish(node) > COUNT // key_orders.SLICE_KEYS
    assert [peer.taken() for peer in waiting] == [[[b"00001", b"string", b"00001", None]]] * 3
    assert not node.machine.has_readers
    assert ask(node, *FIRST).taken() == [[b"00001", b"string", b"00001", None]]


def test_request_to_list_keys_in_order_is_dropped_when_its_client_disconnects(node: FakeNode) -> None:
    peer = ask(node, *FIRST)
    peer.is_closed = True
    finish(node)
    assert (peer.taken(), peer.pending) == ([], 0)
    assert not node.machine.has_readers


def test_sorted_key_index_is_built_on_request_and_dropped_after_an_hour_unused(node: FakeNode) -> None:
    database, orders = node.machine.databases[0], orders_of(node)
    assert ask(node, IN_ORDER, b"", b"").taken() == [OK]
    assert isinstance(database.order, KeyOrderBuilder)
    orders.tidy(START_MS)
    finish(node)
    assert isinstance(database.order, KeyOrder)
    node.driver.now_ms += KEPT_MS
    assert ask(node, DELETE_RANGE, b"0", b"1", b"1").taken() == [1]
    orders.tidy(node.driver.now_ms + KEPT_MS)
    assert database.order is not None
    orders.tidy(node.driver.now_ms + KEPT_MS + 1)
    assert database.order is None
    assert not node.timers


def test_listing_keys_in_order_returns_no_keys_if_database_is_flushed_during_index_build(node: FakeNode) -> None:
    peer = ask(node, *FIRST)
    node.fire_timers()
    assert ask(node, b"FLUSHALL").taken() == [OK]
    finish(node)
    assert peer.taken() == [[None]]

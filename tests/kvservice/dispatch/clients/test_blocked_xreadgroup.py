"""Tests of what happens to the entries of blocked XREADGROUP clients when clients or nodes go away."""

from __future__ import annotations

import random

import pytest

from kvservice.commands.internal.blocked_clients import UNWAIT_NODE
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.registry import FeatureLevel
from tests.kvservice.dispatch.clients.test_blocked import other_node, say, waits_of
from tests.kvservice.fake_clients import Clients
from tests.kvservice.fake_node import texts

READ = "XREADGROUP GROUP g {} BLOCK 0 STREAMS s >"


@pytest.fixture
def clients() -> Clients:
    """A group that waits for its first entry."""
    clients = Clients()
    say(clients, "d> XGROUP CREATE s g $ MKSTREAM")
    return clients


def test_entry_delivered_to_disconnected_xreadgroup_client_stays_pending(clients: Clients) -> None:
    say(clients, "a> " + READ.format("ann"))
    peer = clients.peers["a"]
    clients.node.send(clients.node.peer(), "XADD s 1-1 n 1")
    clients.node.turn()
    peer.close()
    clients.settle()
    assert say(clients, "d> XPENDING s g") == [[1, b"1-1", b"1-1", [[b"ann", b"1"]]]]
    say(clients, "b> " + READ.format("bob"))
    assert say(clients, "d> XADD s 1-2 n 2") == [b"1-2"]
    assert clients.peers["b"].taken() == [[b"s", [[b"1-2", [b"n", b"2"]]]]]
    assert say(clients, "b> XAUTOCLAIM s g bob 0 0 JUSTID") == [[b"0-0", [b"1-1", b"1-2"], []]]


def test_entry_delivered_to_consumer_on_dead_node_stays_pending_and_is_not_redelivered(clients: Clients) -> None:
    index = clients.node.machine.index
    other_node(clients, b"REDAN.WAIT.XREADGROUP", b"n2/7/1", b"0", *READ.format("ann").encode().split())
    say(clients, "b> " + READ.format("bob"))
    say(clients, "d> XADD s 1-1 n 1")
    other_node(clients, UNWAIT_NODE, b"n2/7/", b"%d" % index)
    assert clients.peers["b"].taken() == []
    assert say(clients, "d> XPENDING s g") == [[1, b"1-1", b"1-1", [[b"ann", b"1"]]]]
    assert b"n2/7/" not in waits_of(clients.node).lives


def test_replicas_have_equal_state_after_serving_or_failing_clients_blocked_in_xreadgroup(clients: Clients) -> None:
    node = clients.node
    say(clients, "a> " + READ.format("ann"))
    say(clients, "b> XREADGROUP GROUP g bob COUNT 1 BLOCK 0 STREAMS s >")
    say(clients, "c> " + READ.format("eve"))
    assert say(clients, "d> XADD s 1-1 n 1") == [b"1-1"]
    assert say(clients, "d> XADD s 1-2 n 2") == [b"1-2"]
    peer = node.peer()
    node.send(peer, "SET s text", "SET t text")
    clients.settle()
    assert texts(clients.peers["c"].taken())[0] == ("WRONGTYPE Operation against a key holding the wrong kind of value")
    mirror = Machine(node.machine.table, 16, random.Random)
    mirror.tables.of(FeatureLevel).raise_to(node.machine.tables.level)
    for entry in node.driver.log:
        mirror.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        mirror.replay(entry.payload)
        mirror.end_entry()
    assert mirror.is_equal(node.machine)

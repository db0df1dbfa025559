"""The expiry of a key is published promptly, once, and at the same log position on every node."""

from __future__ import annotations

import pytest

from kvservice.dispatch.expiry.expired_keys import KEYS_MAX
from kvservice.protocol.reply import OK
from kvservice.state_machine.machine import Machine
from tests.kvservice.process.test_housekeeping import Ticker
from tests.kvservice.state_machine.tables.test_cluster_settings import copy_of

Heard = tuple[bytes, bytes]


@pytest.fixture
def ticker(monkeypatch: pytest.MonkeyPatch) -> Ticker:
    return Ticker(monkeypatch)


def listen(ticker: Ticker, letters: str = "Ex") -> list[Heard]:
    """Let the cluster publish events; return where this node's subscribers hear them."""
    node = ticker.node
    assert node.run(node.peer(), f"CONFIG SET notify-keyspace-events {letters}") == [OK]
    return hearing(node.machine)


def hearing(machine: Machine) -> list[Heard]:
    heard: list[Heard] = []
    machine.notifications.subscribed = None  # or else nothing is published without subscribers
    machine.context.publish = lambda _kind, channel, message: heard.append((channel, message))
    return heard


def pass_ticks(ticker: Ticker, count: int) -> None:
    for _ in range(count):
        ticker.tick()
        ticker.settle()


def test_key_expiry_publishes_one_event_promptly(ticker: Ticker) -> None:
    node = ticker.node
    heard = listen(ticker)
    node.run(node.peer(), "SET k v PX 250", "SET j v")
    pass_ticks(ticker, 2)
    assert heard == []
    pass_ticks(ticker, 3)
    assert heard == [(b"__keyevent@0__:expired", b"k")]
    assert node.machine.databases[0].key_count == 1
    entries = len(node.driver.log)
    pass_ticks(ticker, 10)
    assert len(heard) == 1
    assert len(node.driver.log) == entries, "a node with nothing to expire is quiet"
    assert node.stats.expired_keys == 1


def test_many_keys_expiring_together_are_removed_in_several_log_entries(ticker: Ticker) -> None:
    node = ticker.node
    heard = listen(ticker)
    count = 3 * KEYS_MAX + 7
    node.run(node.peer(), *[f"SET k:{number} v PX 200" for number in range(count)])
    entries = len(node.driver.log)
    for _ in range(30):
        ticker.tick()
        ticker.settle()
        for _seconds, act in node.timers:
            act()
        node.timers.clear()
    assert sorted(key for _, key in heard) == sorted(b"k:%d" % number for number in range(count))
    assert len(node.driver.log) >= entries + 4


def test_write_to_expired_key_publishes_expired_event_first(ticker: Ticker) -> None:
    node = ticker.node
    heard = listen(ticker, "EA")
    peer = node.peer()
    node.run(peer, "SET a v PX 50", "SET b v PX 50", "SET c v PX 50")
    heard.clear()
    node.driver.now_ms += 100
    node.run(peer, "SET a 1", "INCR b", "DEL c")
    assert heard == [
        (b"__keyevent@0__:expired", b"a"),
        (b"__keyevent@0__:set", b"a"),
        (b"__keyevent@0__:expired", b"b"),
        (b"__keyevent@0__:incrby", b"b"),
        (b"__keyevent@0__:expired", b"c"),
    ]


def test_key_that_expired_before_notifications_were_enabled_publishes_no_event(ticker: Ticker) -> None:
    node = ticker.node
    node.run(node.peer(), "SET k v PX 50")
    node.driver.now_ms += 100
    heard = listen(ticker)
    pass_ticks(ticker, 5)
    assert heard == []
    assert node.machine.databases[0].key_count == 0


def test_node_restored_from_snapshot_publishes_same_expired_events(ticker: Ticker) -> None:
    node = ticker.node
    heard = listen(ticker, "EA")
    peer = node.peer()
    node.run(peer, "SET a v PX 50", "SET b v PX 50")
    node.driver.now_ms += 100
    node.run(peer, "SET other 1")
    copy = copy_of(node.machine)
    told = hearing(copy)
    heard.clear()
    index = node.machine.index
    pass_ticks(ticker, 5)
    for entry in node.driver.log[index:]:
        copy.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        copy.replay(entry.payload)
        copy.end_entry()
    assert told == heard
    assert sorted(key for _, key in told) == [b"a", b"b"]


def test_evicted_key_publishes_evicted_event_instead_of_del(ticker: Ticker) -> None:
    node = ticker.node
    heard = listen(ticker, "Eeg")
    peer = node.peer()
    node.run(peer, *[f"SET k:{number} {'x' * 900}" for number in range(50)])
    node.run(peer, "CONFIG SET maxmemory 20000 maxmemory-policy allkeys-random")
    pass_ticks(ticker, 3)
    assert {channel for channel, _ in heard} == {b"__keyevent@0__:evicted"}

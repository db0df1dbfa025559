"""The leader removes expired leases through the log, promptly and a few at a time."""

from __future__ import annotations

import pytest

from kvservice.dispatch.expiry.expired_leases import RETRY_MS
from kvservice.state_machine.tables import leases
from tests.kvservice.fake_node import FakeNode
from tests.kvservice.state_machine.tables.test_leases import TTL_MS, Owner


def table_of(node: FakeNode) -> leases.LeaseTable:
    return node.machine.tables.of(leases.LeaseTable)


@pytest.fixture
def node() -> FakeNode:
    return FakeNode()


def pass_time(node: FakeNode, until_ms: int) -> None:
    """Let timers come due in their order until a time."""
    start_ms = node.driver.now_ms
    for _ in range(1_000):
        due = [(node.driver.now_ms + round(seconds * 1000), act) for seconds, act in node.timers]
        node.timers.clear()
        if not due or min(time for time, _ in due) > until_ms:
            node.timers += [((time - until_ms) / 1000, act) for time, act in due]
            node.driver.now_ms = until_ms
            return
        now_ms = min(time for time, _ in due)
        node.driver.now_ms = now_ms
        node.timers += [((time - now_ms) / 1000, act) for time, act in due if time > now_ms]
        for time, act in due:
            if time == now_ms:
                act()
        node.turn()
        node.commit()
        node.turn()
    raise AssertionError(f"timers come for ever from {start_ms} on")


def test_lease_without_keep_alive_is_removed_shortly_after_expiry(node: FakeNode) -> None:
    owner = Owner(node)
    owner.attach("k")
    start_ms = node.driver.now_ms
    pass_time(node, start_ms + TTL_MS - 100)
    owner.run("REDAN.LEASE.KEEP #")
    entries = len(node.driver.log)
    pass_time(node, start_ms + 2 * TTL_MS - 101)
    assert len(table_of(node)) == 1
    assert len(node.driver.log) == entries, "nothing is written while nothing ends"
    pass_time(node, start_ms + 2 * TTL_MS - 80)
    assert len(table_of(node)) == 0
    assert table_of(node).bytes_used == 0
    assert node.timers == []


def test_short_lease_expires_on_time_after_longer_lease_was_granted(node: FakeNode) -> None:
    Owner(node, 5 * TTL_MS)
    Owner(node, TTL_MS)
    pass_time(node, node.driver.now_ms + TTL_MS + 20)
    assert len(table_of(node)) == 1


def test_many_leases_expiring_together_are_removed_in_several_log_entries(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leases, "PARTS_MAX", 10)
    for number in range(50):
        Owner(node).attach(f"k:{number}")
    entries = len(node.driver.log)
    pass_time(node, node.driver.now_ms + TTL_MS + 200)
    assert len(table_of(node)) == 0
    assert len(node.driver.log) - entries >= 8


def test_expired_lease_is_removed_only_once_node_becomes_leader(node: FakeNode) -> None:
    Owner(node)
    node.lead("n2", 2)
    pass_time(node, node.driver.now_ms + 2 * TTL_MS)
    assert len(table_of(node)) == 1
    assert node.timers == [], "a node that follows does not look"
    node.lead("n1", 3, is_leader=True)
    pass_time(node, node.driver.now_ms + RETRY_MS)
    assert len(table_of(node)) == 0

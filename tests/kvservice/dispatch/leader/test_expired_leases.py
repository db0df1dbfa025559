"""The leader removes expired leases through the log, promptly and a few at a time."""

from __future__ import annotations

import pytest

from kvservice.dispatch.leader.expired_leases import RETRY_MS
from kvservice.state_machine.tables import leases
from tests.kvservice.fake_node import Bench
from tests.kvservice.state_machine.tables.test_leases import TTL_MS, Owner


def table_of(bench: Bench) -> leases.LeaseTable:
    return bench.machine.tables.of(leases.LeaseTable)


@pytest.fixture
def bench() -> Bench:
    made = Bench()
    made.replica.runner.wall_clock_ms = lambda: made.node.now_ms
    return made


def pass_time(bench: Bench, until_ms: int) -> None:
    """Let timers come due in their order until a time."""
    start_ms = bench.node.now_ms
    for _ in range(1_000):
        due = [(bench.node.now_ms + round(seconds * 1000), act) for seconds, act in bench.timers]
        bench.timers.clear()
        if not due or min(time for time, _ in due) > until_ms:
            bench.timers += [((time - until_ms) / 1000, act) for time, act in due]
            bench.node.now_ms = until_ms
            return
        now_ms = min(time for time, _ in due)
        bench.node.now_ms = now_ms
        bench.timers += [((time - now_ms) / 1000, act) for time, act in due if time > now_ms]
        for time, act in due:
            if time == now_ms:
                act()
        bench.turn()
        bench.commit()
        bench.turn()
    raise AssertionError(f"timers come for ever from {start_ms} on")


def test_lease_without_keep_alive_is_removed_shortly_after_expiry(bench: Bench) -> None:
    owner = Owner(bench)
    owner.attach("k")
    start_ms = bench.node.now_ms
    pass_time(bench, start_ms + TTL_MS - 100)
    owner.run("REDAN.LEASE.KEEP #")
    entries = len(bench.node.log)
    pass_time(bench, start_ms + 2 * TTL_MS - 101)
    assert len(table_of(bench)) == 1
    assert len(bench.node.log) == entries, "nothing is written while nothing ends"
    pass_time(bench, start_ms + 2 * TTL_MS - 80)
    assert len(table_of(bench)) == 0
    assert table_of(bench).bytes_used == 0
    assert bench.timers == []


def test_short_lease_expires_on_time_after_longer_lease_was_granted(bench: Bench) -> None:
    Owner(bench, 5 * TTL_MS)
    Owner(bench, TTL_MS)
    pass_time(bench, bench.node.now_ms + TTL_MS + 20)
    assert len(table_of(bench)) == 1


def test_many_leases_expiring_together_are_removed_in_several_log_entries(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leases, "PARTS_MAX", 10)
    for number in range(50):
        Owner(bench).attach(f"k:{number}")
    entries = len(bench.node.log)
    pass_time(bench, bench.node.now_ms + TTL_MS + 200)
    assert len(table_of(bench)) == 0
    assert len(bench.node.log) - entries >= 8


def test_expired_lease_is_removed_only_once_node_becomes_leader(bench: Bench) -> None:
    Owner(bench)
    bench.lead("n2", 2)
    pass_time(bench, bench.node.now_ms + 2 * TTL_MS)
    assert len(table_of(bench)) == 1
    assert bench.timers == [], "a node that follows does not look"
    bench.lead("n1", 3, is_leader=True)
    pass_time(bench, bench.node.now_ms + RETRY_MS)
    assert len(table_of(bench)) == 0

"""Tests of maxmemory: which keys are evicted, which writes are rejected, and that evictions go through the log."""

from __future__ import annotations

from itertools import count

import pytest

from kvservice.commands.internal.notifications import EVICT_IF
from kvservice.dispatch.limits.maxmemory import SLICE_VICTIMS
from kvservice.errors import Loading
from kvservice.protocol.encoding import decode_commands
from kvservice.protocol.reply import OK, ErrorReply
from tests.kvservice.fake_node import FakeNode, Peer

VALUE = "v" * 400


def full_node(policy: str, keys: int = 200, room_keys: int = 20) -> tuple[FakeNode, Peer]:
    """A node with keys k0…, each second one with a deadline, and a limit that lets about ``room_keys`` more in."""
    node = FakeNode(maxmemory_policy=policy)
    peer = node.peer()
    for number in range(keys):
        assert node.run(peer, f"SET k{number} {VALUE}" + (" EX 1000" if number % 2 else "")) == [OK]
    node.limit.refresh()
    used = used_bytes(node)
    assert node.run(peer, f"CONFIG SET maxmemory {used + room_keys * used // keys}") == [OK]
    return node, peer


def used_bytes(node: FakeNode) -> int:
    return sum(database.bytes_used for database in node.machine.databases) + node.machine.memory.overhead_bytes


def unlinked(node: FakeNode) -> list[bytes]:
    """Return every key that an entry of the log evicts."""
    commands = [command for payload in node.payloads() for command in decode_commands(payload)]
    return [command[1] for command in commands if command[0] == EVICT_IF]


def test_noeviction_rejects_growing_write_with_redis_oom_error() -> None:
    node, peer = full_node("noeviction")
    replies = [node.run(peer, f"SET n{number} {VALUE}")[0] for number in range(40)]
    refused = [reply for reply in replies if isinstance(reply, ErrorReply)]
    assert replies[0] == OK
    assert 10 < len(refused) < 40
    assert refused[0].text == b"OOM command not allowed when used memory > 'maxmemory'."
    assert node.stats.evicted_keys == 0
    entries = len(node.driver.log)
    assert isinstance(node.run(peer, "INCR n")[0], ErrorReply)
    assert len(node.driver.log) == entries


def test_node_over_maxmemory_still_serves_reads_and_deletes() -> None:
    node, peer = full_node("noeviction", room_keys=0)
    node.run(peer, f"SET over {VALUE}")
    assert isinstance(node.run(peer, f"SET more {VALUE}")[0], ErrorReply)
    assert node.run(peer, "GET k0", "EXISTS k1", "DEL k0 k1 k2", "EXPIRE k3 5") == [VALUE.encode(), 1, 3, 1]
    assert node.run(peer, f"SET more {VALUE}") == [OK]


def test_oom_error_keeps_its_position_in_pipeline() -> None:
    node, peer = full_node("noeviction", room_keys=0)
    node.run(peer, f"SET over {VALUE}")
    [read, refused, deleted] = node.run(peer, "GET k0", f"SET x {VALUE}", "DEL k0")
    assert (read, deleted) == (VALUE.encode(), 1)
    assert isinstance(refused, ErrorReply)


@pytest.mark.parametrize(
    "policy",
    ["allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"],
)
def test_every_eviction_policy_frees_memory_through_log_entries(policy: str) -> None:
    node, peer = full_node(policy)
    for number in range(80):
        assert node.run(peer, f"SET n{number} {VALUE}") == [OK], number
    gone = unlinked(node)
    assert len(gone) == len(set(gone)) == node.stats.evicted_keys > 30
    assert used_bytes(node) <= node.config.maxmemory + 2 * len(VALUE) + 1000
    if policy.startswith("volatile"):
        assert all(int(key[1:]) % 2 and key.startswith(b"k") for key in gone)
    assert node.machine.databases[0].key_count == 280 - len(gone)


def test_volatile_policy_rejects_writes_when_only_keys_without_ttl_remain() -> None:
    node, peer = full_node("volatile-lru", room_keys=0)
    replies = [node.run(peer, f"SET n{number} {VALUE}")[0] for number in range(130)]
    assert replies[0] == OK
    assert isinstance(replies[-1], ErrorReply)
    assert node.machine.databases[0].expiry_count == 0
    assert node.run(peer, "EXISTS k0 k2 k4") == [3]


def test_evictions_are_logged_before_write_that_needs_the_memory() -> None:
    node, peer = full_node("allkeys-random", room_keys=0)
    node.run(peer, f"SET a {VALUE}")
    node.send(peer, f"SET b {VALUE}")
    node.turn()
    names = [command[0] for command in decode_commands(node.payloads()[-1])]
    assert names[0] == EVICT_IF
    assert names[-1] == b"SET"


def test_write_is_accepted_while_earlier_evictions_are_uncommitted() -> None:
    node, peer = full_node("allkeys-random", room_keys=0)
    node.run(peer, f"SET a {VALUE}")
    node.send(peer, f"SET b {VALUE}")
    node.turn()
    node.send(peer, f"SET c {VALUE}")
    node.turn()
    node.commit()
    node.turn()
    node.commit()
    assert peer.taken() == [OK, OK]


def test_eviction_takes_keys_from_all_databases() -> None:
    node, peer = full_node("allkeys-random", keys=60, room_keys=0)
    node.run(peer, "SELECT 2", *(f"SET j{number} {VALUE}" for number in range(60)), "SELECT 0")
    for number in range(60):
        node.run(peer, f"SET n{number} {VALUE}")
    gone = unlinked(node)
    assert {key[:1] for key in gone} >= {b"k", b"j"}
    assert node.stats.evicted_keys == len(gone)


def test_lru_eviction_keeps_recently_read_keys() -> None:
    node, peer = full_node("allkeys-lru")
    # Among keys of the same age, these would go first because of their names.
    hot = [f"k{number}" for number in range(80, 100)]
    for number in range(80):
        node.driver.now_ms += 100
        node.run(peer, *(f"GET {key}" for key in hot))
        node.run(peer, f"SET n{number} {VALUE}")
    gone = set(unlinked(node))
    assert len(gone) > 40
    assert gone.isdisjoint(map(str.encode, hot))


def test_fake_node_evicts_the_same_keys_in_every_run() -> None:
    def evicted() -> list[bytes]:
        node, peer = full_node("allkeys-lru", keys=40, room_keys=0)
        for number in range(10):
            node.run(peer, f"GET k{number}", f"SET n{number} {VALUE}")
        return unlinked(node)

    assert evicted() == evicted() != []


@pytest.mark.parametrize("declared", ["1 k{0}", "0"])
def test_lfu_eviction_counts_key_accesses_by_scripts(declared: str) -> None:
    node, peer = full_node("allkeys-lfu")
    for number in range(150):
        node.run(peer, *(f"EVAL return(redis.call('GET','k{hot}')) {declared.format(hot)}" for hot in range(20)))
        node.end_round()
        node.run(peer, f"SET n{number} {VALUE}")
    gone = set(unlinked(node))
    assert len(gone) > 100
    assert sum(b"k%d" % hot in gone for hot in range(20)) <= 1


def test_no_key_is_evicted_without_maxmemory() -> None:
    node = FakeNode()
    peer = node.peer()
    for number in range(50):
        assert node.run(peer, f"SET n{number} {VALUE}") == [OK]
    assert (node.stats.evicted_keys, unlinked(node)) == (0, [])


def test_removing_maxmemory_allows_writes_immediately() -> None:
    node, peer = full_node("noeviction", room_keys=0)
    node.run(peer, f"SET over {VALUE}")
    assert isinstance(node.run(peer, f"SET more {VALUE}")[0], ErrorReply)
    assert node.run(peer, "CONFIG SET maxmemory 0", f"SET more {VALUE}") == [OK, OK]


def test_evicted_keys_statistic_excludes_evictions_that_were_not_proposed() -> None:
    node, peer = full_node("allkeys-random", room_keys=0)
    node.run(peer, f"SET a {VALUE}")
    evicted = node.stats.evicted_keys
    node.driver.is_stopped = True
    [refused] = node.run(peer, f"SET b {VALUE}")
    assert isinstance(refused, ErrorReply)
    assert node.stats.evicted_keys == evicted
    node.driver.is_stopped = False
    assert node.run(peer, f"SET b {VALUE}") == [OK]
    assert node.stats.evicted_keys > evicted


def test_latency_monitor_records_eviction_cycle(monkeypatch: pytest.MonkeyPatch) -> None:
    node, peer = full_node("allkeys-random", room_keys=0)
    node.run(peer, "CONFIG SET latency-monitor-threshold 20")
    moments = count(0.0, 0.025)
    monkeypatch.setattr("kvservice.dispatch.limits.maxmemory.perf_counter", lambda: next(moments))
    for name in ("n", "m", "o"):
        assert node.run(peer, f"SET {name} {VALUE}") == [OK]
    assert node.stats.evicted_keys > 0
    assert node.stats.latency.events["eviction-cycle"].max_ms == 25


def test_time_over_maxmemory_is_counted_until_usage_falls_below_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    node, peer = full_node("noeviction", room_keys=0)
    stats, now_s = node.stats, 100.0
    monkeypatch.setattr("kvservice.dispatch.limits.maxmemory.perf_counter", lambda: now_s)
    node.limit.refresh()
    assert (stats.over_limit_ms, stats.over_limit_now_ms) == (0, 0)
    node.run(peer, f"SET over {VALUE}")
    node.limit.refresh()
    now_s += 0.75
    node.limit.refresh()
    assert (stats.over_limit_ms, stats.over_limit_now_ms) == (0, 750)
    node.run(peer, "DEL over k0 k1")
    node.limit.refresh()
    now_s += 5
    node.limit.refresh()
    assert (stats.over_limit_ms, stats.over_limit_now_ms) == (750, 0)


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-random", "volatile-ttl"])
def test_lowering_maxmemory_evicts_keys_without_any_write(policy: str) -> None:
    node, peer = full_node("noeviction", keys=6 * SLICE_VICTIMS)
    limit = used_bytes(node) - 2 * SLICE_VICTIMS * (len(VALUE) + 100)
    assert node.run(peer, f"CONFIG SET maxmemory {limit}", f"CONFIG SET maxmemory-policy {policy}") == [OK, OK]
    for _ in range(10):
        node.limit.tick()
        node.turn()
        node.commit()
    assert used_bytes(node) > limit * 0.9
    assert used_bytes(node) <= limit
    entries = [command for payload in node.payloads() for command in decode_commands(payload)]
    assert sum(command[0] == EVICT_IF for command in entries) == node.stats.evicted_keys > SLICE_VICTIMS


def test_next_eviction_batch_starts_only_after_previous_one_is_applied() -> None:
    node, peer = full_node("noeviction", keys=6 * SLICE_VICTIMS)
    node.run(peer, f"CONFIG SET maxmemory {used_bytes(node) // 2}", "CONFIG SET maxmemory-policy allkeys-random")
    node.limit.tick()
    node.turn()
    node.limit.tick()
    node.turn()
    assert len(unlinked(node)) == SLICE_VICTIMS, "one slice at a time is on its way"
    node.commit()
    _seconds, again = node.timers.pop()
    again()
    node.turn()
    assert len(unlinked(node)) == 2 * SLICE_VICTIMS


def far_above(keys: int = 12) -> tuple[FakeNode, Peer]:
    """A node with ``keys`` slices of keys more than its limit lets in, none of which is on its way out yet."""
    node, peer = full_node("noeviction", keys=keys * SLICE_VICTIMS)
    node.run(peer, f"CONFIG SET maxmemory {used_bytes(node) // 4}", "CONFIG SET maxmemory-policy allkeys-lru")
    return node, peer


def test_when_far_over_maxmemory_writes_evict_in_proportion_to_their_own_size() -> None:
    node, _peer = far_above()
    for at in range(30):
        node.send(node.peer(), f"SET new{at} {VALUE}")
    node.turn()
    gone = len(unlinked(node))
    assert SLICE_VICTIMS + 30 < gone <= SLICE_VICTIMS + 30 * 4


def test_memory_over_maxmemory_shrinks_despite_continuous_writes() -> None:
    node, peer = far_above(24)
    used = [used_bytes(node)]
    for turn in range(4):
        # No tick between: the writes alone make room.
        node.run(peer, *(f"SET new{turn}:{at} {VALUE}" for at in range(3 * SLICE_VICTIMS)))
        used.append(used_bytes(node))
    assert used == sorted(used, reverse=True)


def test_large_write_evicts_enough_keys_at_once() -> None:
    node, peer = far_above()
    node.run(peer, f"SET long {'v' * 100_000}")
    assert len(unlinked(node)) > 2 * 100_000 // 600


def test_follower_does_not_evict_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    node, peer = full_node("allkeys-random")
    asked: list[object] = []
    monkeypatch.setattr(node.limit, "make_room", lambda *commands: asked.append(commands))
    node.lead("n2", 5)
    node.limit.tick()
    node.run(peer, "CONFIG SET maxmemory 1000000")
    assert asked == []
    node.lead("n1", 6, is_leader=True)
    node.limit.tick()
    assert asked == [()]


@pytest.mark.parametrize("policy", ["allkeys-random", "noeviction"])
def test_maxmemory_is_not_enforced_on_data_that_snapshot_is_about_to_replace(policy: str) -> None:
    node, peer = full_node(policy, room_keys=0)
    node.run(peer, f"SET over {VALUE}")
    node.lead(None, 5)
    node.send(peer, f"SET waits {VALUE}")
    # It loads the snapshot of a leader that is gone, and comes to lead before that is done.
    node.driver.is_restoring, node.replica.status.refusal = True, Loading()
    node.lead("n1", 6, is_leader=True)
    node.limit.tick()
    node.turn()
    assert (unlinked(node), len(node.driver.queued)) == ([], 1)
    node.driver.is_restoring, node.replica.status.refusal = False, None
    node.commit()
    assert peer.taken() == [OK]
    node.run(peer, f"SET next {VALUE}")
    assert bool(unlinked(node)) is (policy == "allkeys-random")


def test_setting_maxmemory_and_policy_together_evicts_by_new_policy() -> None:
    node, peer = full_node("noeviction")
    half = used_bytes(node) // 2
    assert node.run(peer, f"CONFIG SET maxmemory {half} maxmemory-policy volatile-ttl") == [OK]
    gone = unlinked(node)
    assert gone
    assert {int(key[1:]) % 2 for key in gone} == {1}, "every second key has a deadline"


def test_eviction_with_small_maxmemory_keeps_keys_that_fit() -> None:
    node = FakeNode(maxmemory_policy="allkeys-random")
    peer = node.peer()
    for first in range(0, 4000, 100):
        assert node.run(peer, "MSET " + " ".join(f"k{first + number} v" for number in range(100))) == [OK]
    node.limit.refresh()
    node.run(peer, f"CONFIG SET maxmemory {used_bytes(node) // 2}")
    for _ in range(4000 // SLICE_VICTIMS + 1):
        node.limit.tick()
        node.run(peer, "PING")
    assert used_bytes(node) <= node.config.maxmemory
    assert 1200 < node.machine.databases[0].key_count < 2000

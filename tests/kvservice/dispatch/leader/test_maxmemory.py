"""Tests of maxmemory: which keys are evicted, which writes are rejected, and that evictions go through the log."""

from __future__ import annotations

from itertools import count

import pytest

from kvservice.commands.internal.notifications import EVICT_IF
from kvservice.dispatch.leader.maxmemory import SLICE_VICTIMS
from kvservice.errors import Loading
from kvservice.protocol.encoding import decode_commands
from kvservice.protocol.reply import OK, ErrorReply
from tests.kvservice.fake_node import Bench, Peer

VALUE = "v" * 400


def full_bench(policy: str, keys: int = 200, room_keys: int = 20) -> tuple[Bench, Peer]:
    """A node with keys k0…, each second one with a deadline, and a limit that lets about ``room_keys`` more in."""
    bench = Bench(maxmemory_policy=policy)
    peer = bench.peer()
    for number in range(keys):
        assert bench.run(peer, f"SET k{number} {VALUE}" + (" EX 1000" if number % 2 else "")) == [OK]
    bench.limit.refresh()
    used = used_bytes(bench)
    assert bench.run(peer, f"CONFIG SET maxmemory {used + room_keys * used // keys}") == [OK]
    return bench, peer


def used_bytes(bench: Bench) -> int:
    return sum(database.bytes_used for database in bench.machine.databases) + bench.machine.memory.overhead_bytes


def unlinked(bench: Bench) -> list[bytes]:
    """Return every key that an entry of the log evicts."""
    commands = [command for payload in bench.payloads() for command in decode_commands(payload)]
    return [command[1] for command in commands if command[0] == EVICT_IF]


def test_noeviction_rejects_growing_write_with_redis_oom_error() -> None:
    bench, peer = full_bench("noeviction")
    replies = [bench.run(peer, f"SET n{number} {VALUE}")[0] for number in range(40)]
    refused = [reply for reply in replies if isinstance(reply, ErrorReply)]
    assert replies[0] == OK
    assert 10 < len(refused) < 40
    assert refused[0].text == b"OOM command not allowed when used memory > 'maxmemory'."
    assert bench.stats.evicted_keys == 0
    entries = len(bench.node.log)
    assert isinstance(bench.run(peer, "INCR n")[0], ErrorReply)
    assert len(bench.node.log) == entries


def test_node_over_maxmemory_still_serves_reads_and_deletes() -> None:
    bench, peer = full_bench("noeviction", room_keys=0)
    bench.run(peer, f"SET over {VALUE}")
    assert isinstance(bench.run(peer, f"SET more {VALUE}")[0], ErrorReply)
    assert bench.run(peer, "GET k0", "EXISTS k1", "DEL k0 k1 k2", "EXPIRE k3 5") == [VALUE.encode(), 1, 3, 1]
    assert bench.run(peer, f"SET more {VALUE}") == [OK]


def test_oom_error_keeps_its_position_in_pipeline() -> None:
    bench, peer = full_bench("noeviction", room_keys=0)
    bench.run(peer, f"SET over {VALUE}")
    [read, refused, deleted] = bench.run(peer, "GET k0", f"SET x {VALUE}", "DEL k0")
    assert (read, deleted) == (VALUE.encode(), 1)
    assert isinstance(refused, ErrorReply)


@pytest.mark.parametrize(
    "policy",
    ["allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"],
)
def test_every_eviction_policy_frees_memory_through_log_entries(policy: str) -> None:
    bench, peer = full_bench(policy)
    for number in range(80):
        assert bench.run(peer, f"SET n{number} {VALUE}") == [OK], number
    gone = unlinked(bench)
    assert len(gone) == len(set(gone)) == bench.stats.evicted_keys > 30
    assert used_bytes(bench) <= bench.config.maxmemory + 2 * len(VALUE) + 1000
    if policy.startswith("volatile"):
        assert all(int(key[1:]) % 2 and key.startswith(b"k") for key in gone)
    assert bench.machine.databases[0].key_count == 280 - len(gone)


def test_volatile_policy_rejects_writes_when_only_keys_without_ttl_remain() -> None:
    bench, peer = full_bench("volatile-lru", room_keys=0)
    replies = [bench.run(peer, f"SET n{number} {VALUE}")[0] for number in range(130)]
    assert replies[0] == OK
    assert isinstance(replies[-1], ErrorReply)
    assert bench.machine.databases[0].expiry_count == 0
    assert bench.run(peer, "EXISTS k0 k2 k4") == [3]


def test_evictions_are_logged_before_write_that_needs_the_memory() -> None:
    bench, peer = full_bench("allkeys-random", room_keys=0)
    bench.run(peer, f"SET a {VALUE}")
    bench.send(peer, f"SET b {VALUE}")
    bench.turn()
    names = [command[0] for command in decode_commands(bench.payloads()[-1])]
    assert names[0] == EVICT_IF
    assert names[-1] == b"SET"


def test_write_is_accepted_while_earlier_evictions_are_uncommitted() -> None:
    bench, peer = full_bench("allkeys-random", room_keys=0)
    bench.run(peer, f"SET a {VALUE}")
    bench.send(peer, f"SET b {VALUE}")
    bench.turn()
    bench.send(peer, f"SET c {VALUE}")
    bench.turn()
    bench.commit()
    bench.turn()
    bench.commit()
    assert peer.taken() == [OK, OK]


def test_eviction_takes_keys_from_all_databases() -> None:
    bench, peer = full_bench("allkeys-random", keys=60, room_keys=0)
    bench.run(peer, "SELECT 2", *(f"SET j{number} {VALUE}" for number in range(60)), "SELECT 0")
    for number in range(60):
        bench.run(peer, f"SET n{number} {VALUE}")
    gone = unlinked(bench)
    assert {key[:1] for key in gone} >= {b"k", b"j"}
    assert bench.stats.evicted_keys == len(gone)


def test_lru_eviction_keeps_recently_read_keys() -> None:
    bench, peer = full_bench("allkeys-lru")
    for number in range(80):
        bench.run(peer, *(f"GET k{hot}" for hot in range(20)))
        bench.run(peer, f"SET n{number} {VALUE}")
    gone = set(unlinked(bench))
    kept = sum(f"k{hot}".encode() not in gone for hot in range(20))
    assert kept >= 15, "at 5 samples an lru of one resolution step still spares most hot keys"


@pytest.mark.parametrize("declared", ["1 k{0}", "0"])
def test_lfu_eviction_counts_key_accesses_by_scripts(declared: str) -> None:
    bench, peer = full_bench("allkeys-lfu")
    for number in range(150):
        bench.run(peer, *(f"EVAL return(redis.call('GET','k{hot}')) {declared.format(hot)}" for hot in range(20)))
        bench.end_round()
        bench.run(peer, f"SET n{number} {VALUE}")
    gone = set(unlinked(bench))
    assert len(gone) > 100
    assert sum(b"k%d" % hot in gone for hot in range(20)) <= 1


def test_no_key_is_evicted_without_maxmemory() -> None:
    bench = Bench()
    peer = bench.peer()
    for number in range(50):
        assert bench.run(peer, f"SET n{number} {VALUE}") == [OK]
    assert (bench.stats.evicted_keys, unlinked(bench)) == (0, [])


def test_removing_maxmemory_allows_writes_immediately() -> None:
    bench, peer = full_bench("noeviction", room_keys=0)
    bench.run(peer, f"SET over {VALUE}")
    assert isinstance(bench.run(peer, f"SET more {VALUE}")[0], ErrorReply)
    assert bench.run(peer, "CONFIG SET maxmemory 0", f"SET more {VALUE}") == [OK, OK]


def test_evicted_keys_statistic_excludes_evictions_that_were_not_proposed() -> None:
    bench, peer = full_bench("allkeys-random", room_keys=0)
    bench.run(peer, f"SET a {VALUE}")
    evicted = bench.stats.evicted_keys
    bench.node.is_stopped = True
    [refused] = bench.run(peer, f"SET b {VALUE}")
    assert isinstance(refused, ErrorReply)
    assert bench.stats.evicted_keys == evicted
    bench.node.is_stopped = False
    assert bench.run(peer, f"SET b {VALUE}") == [OK]
    assert bench.stats.evicted_keys > evicted


def test_latency_monitor_records_eviction_cycle(monkeypatch: pytest.MonkeyPatch) -> None:
    bench, peer = full_bench("allkeys-random", room_keys=0)
    bench.run(peer, "CONFIG SET latency-monitor-threshold 20")
    moments = count(0.0, 0.025)
    monkeypatch.setattr("kvservice.dispatch.leader.maxmemory.perf_counter", lambda: next(moments))
    for name in ("n", "m", "o"):
        assert bench.run(peer, f"SET {name} {VALUE}") == [OK]
    assert bench.stats.evicted_keys > 0
    assert bench.stats.latency.events["eviction-cycle"].max_ms == 25


def test_time_over_maxmemory_is_counted_until_usage_falls_below_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    bench, peer = full_bench("noeviction", room_keys=0)
    stats, now_s = bench.stats, 100.0
    monkeypatch.setattr("kvservice.dispatch.leader.maxmemory.perf_counter", lambda: now_s)
    bench.limit.refresh()
    assert (stats.over_limit_ms, stats.over_limit_now_ms) == (0, 0)
    bench.run(peer, f"SET over {VALUE}")
    bench.limit.refresh()
    now_s += 0.75
    bench.limit.refresh()
    assert (stats.over_limit_ms, stats.over_limit_now_ms) == (0, 750)
    bench.run(peer, "DEL over k0 k1")
    bench.limit.refresh()
    now_s += 5
    bench.limit.refresh()
    assert (stats.over_limit_ms, stats.over_limit_now_ms) == (750, 0)


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-random", "volatile-ttl"])
def test_lowering_maxmemory_evicts_keys_without_any_write(policy: str) -> None:
    bench, peer = full_bench("noeviction", keys=6 * SLICE_VICTIMS)
    bench.machine.memory.refresh()
    limit = used_bytes(bench) - 2 * SLICE_VICTIMS * (len(VALUE) + 100)
    assert bench.run(peer, f"CONFIG SET maxmemory {limit}", f"CONFIG SET maxmemory-policy {policy}") == [OK, OK]
    for _ in range(10):
        bench.limit.tick()
        bench.turn()
        bench.commit()
    assert used_bytes(bench) > limit * 0.9
    assert used_bytes(bench) <= limit
    entries = [command for payload in bench.payloads() for command in decode_commands(payload)]
    assert sum(command[0] == EVICT_IF for command in entries) == bench.stats.evicted_keys > SLICE_VICTIMS


def test_next_eviction_batch_starts_only_after_previous_one_is_applied() -> None:
    bench, peer = full_bench("noeviction", keys=6 * SLICE_VICTIMS)
    bench.run(peer, f"CONFIG SET maxmemory {used_bytes(bench) // 2}", "CONFIG SET maxmemory-policy allkeys-random")
    bench.limit.tick()
    bench.turn()
    bench.limit.tick()
    bench.turn()
    assert len(unlinked(bench)) == SLICE_VICTIMS, "one slice at a time is on its way"
    bench.commit()
    _seconds, again = bench.timers.pop()
    again()
    bench.turn()
    assert len(unlinked(bench)) == 2 * SLICE_VICTIMS


def far_above(keys: int = 12) -> tuple[Bench, Peer]:
    """A node with ``keys`` slices of keys more than its limit lets in, none of which is on its way out yet."""
    bench, peer = full_bench("noeviction", keys=keys * SLICE_VICTIMS)
    bench.run(peer, f"CONFIG SET maxmemory {used_bytes(bench) // 4}", "CONFIG SET maxmemory-policy allkeys-lru")
    return bench, peer


def test_writes_far_over_maxmemory_evict_only_one_batch_plus_twice_their_size() -> None:
    bench, _peer = far_above()
    for at in range(30):
        bench.send(bench.peer(), f"SET new{at} {VALUE}")
    bench.turn()
    gone = len(unlinked(bench))
    assert SLICE_VICTIMS + 30 < gone <= SLICE_VICTIMS + 30 * 4


def test_memory_over_maxmemory_shrinks_despite_continuous_writes() -> None:
    bench, peer = far_above(24)
    used = [used_bytes(bench)]
    for turn in range(4):
        # No tick between: the writes alone make room.
        bench.run(peer, *(f"SET new{turn}:{at} {VALUE}" for at in range(3 * SLICE_VICTIMS)))
        used.append(used_bytes(bench))
    assert used == sorted(used, reverse=True)


def test_large_write_evicts_enough_keys_at_once() -> None:
    bench, peer = far_above()
    bench.run(peer, f"SET long {'v' * 100_000}")
    assert len(unlinked(bench)) > 2 * 100_000 // 600


def test_follower_does_not_evict_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    bench, peer = full_bench("allkeys-random")
    asked: list[object] = []
    monkeypatch.setattr(bench.limit, "make_room", lambda *commands: asked.append(commands))
    bench.lead("n2", 5)
    bench.limit.tick()
    bench.run(peer, "CONFIG SET maxmemory 1000000")
    assert asked == []
    bench.lead("n1", 6, is_leader=True)
    bench.limit.tick()
    assert asked == [()]


@pytest.mark.parametrize("policy", ["allkeys-random", "noeviction"])
def test_maxmemory_is_not_enforced_on_data_that_snapshot_is_about_to_replace(policy: str) -> None:
    bench, peer = full_bench(policy, room_keys=0)
    bench.run(peer, f"SET over {VALUE}")
    bench.lead(None, 5)
    bench.send(peer, f"SET waits {VALUE}")
    # It loads the snapshot of a leader that is gone, and comes to lead before that is done.
    bench.node.is_restoring, bench.replica.status.refusal = True, Loading()
    bench.lead("n1", 6, is_leader=True)
    bench.limit.tick()
    bench.turn()
    assert (unlinked(bench), len(bench.node.queued)) == ([], 1)
    bench.node.is_restoring, bench.replica.status.refusal = False, None
    bench.commit()
    assert peer.taken() == [OK]
    bench.run(peer, f"SET next {VALUE}")
    assert bool(unlinked(bench)) is (policy == "allkeys-random")


def test_setting_maxmemory_and_policy_together_evicts_by_new_policy() -> None:
    bench, peer = full_bench("noeviction")
    half = used_bytes(bench) // 2
    assert bench.run(peer, f"CONFIG SET maxmemory {half} maxmemory-policy volatile-ttl") == [OK]
    gone = unlinked(bench)
    assert gone
    assert {int(key[1:]) % 2 for key in gone} == {1}, "every second key has a deadline"


def test_eviction_with_small_maxmemory_keeps_keys_that_fit() -> None:
    bench = Bench(maxmemory_policy="allkeys-random")
    peer = bench.peer()
    for first in range(0, 4000, 100):
        assert bench.run(peer, "MSET " + " ".join(f"k{first + number} v" for number in range(100))) == [OK]
    bench.machine.memory.refresh()
    bench.limit.refresh()
    bench.run(peer, f"CONFIG SET maxmemory {used_bytes(bench) // 2}")
    for _ in range(4000 // SLICE_VICTIMS + 1):
        bench.limit.tick()
        bench.run(peer, "PING")
    assert used_bytes(bench) <= bench.config.maxmemory
    assert 1200 < bench.machine.databases[0].key_count < 2000

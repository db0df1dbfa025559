"""Eviction approximately follows the maxmemory policy and never selects a key twice."""

from __future__ import annotations

import random
from collections.abc import Callable

import pytest

from kvservice.keyspace.access import LFU_START, MINUTE_MS, AccessTable
from kvservice.keyspace.eviction import VICTIMS_MAX, Evictor
from kvservice.keyspace.slots import SLOTS
from kvservice.node.commands.memory import key_bytes
from tests.harness.inprocess import START_MS, InProcess
from tests.harness.work import steps_of

LOTS = 1 << 40
POLICIES = (
    "allkeys-lru", "volatile-lru", "allkeys-lfu", "volatile-lfu", "allkeys-random", "volatile-random", "volatile-ttl",
)  # fmt: skip


def evictor_of(ours: InProcess, policy: str, samples: int = 5) -> Evictor:
    evictor = Evictor(ours.databases, random.Random(7).random)
    evictor.configure(policy, samples, START_MS)
    return evictor


def evict(ours: InProcess, evictor: Evictor, count: int) -> list[bytes]:
    """Evict ``count`` keys, as the service does, and return them."""
    gone: list[bytes] = []
    while len(gone) < count:
        victims = evictor.victims(1, ours.clock.now_ms)
        assert len(victims) == 1
        (db, key) = victims[0]
        assert ours.databases[db].delete(key)
        evictor.settled(victims)
        gone.append(key)
    return gone


def fill(ours: InProcess, evictor: Evictor, count: int, *options: bytes) -> list[bytes]:
    """Store keys, each used 100 ms after the one before."""
    keys = [b"key:%d" % number for number in range(count)]
    for key in keys:
        ours.run(b"SET", key, b"value", *options)
        evictor.touch(0, [key], ours.clock.now_ms)
        ours.pass_ms(100)
    return keys


def test_noeviction_policy_evicts_nothing(ours: InProcess) -> None:
    ours.say("SET a 1")
    assert evictor_of(ours, "noeviction").victims(LOTS, START_MS) == []


@pytest.mark.parametrize("policy", POLICIES)
def test_eviction_selects_nothing_from_empty_keyspace(policy: str, ours: InProcess) -> None:
    assert evictor_of(ours, policy).victims(LOTS, START_MS) == []


@pytest.mark.parametrize("policy", POLICIES)
def test_volatile_eviction_policies_select_only_keys_with_ttl(policy: str, ours: InProcess) -> None:
    evictor = evictor_of(ours, policy)
    for number in range(50):
        ours.run(b"SET", b"persistent:%d" % number, b"1")
        ours.run(b"SET", b"volatile:%d" % number, b"1", b"EX", b"1000")
    victims = evictor.victims(LOTS, START_MS)
    names = [key for _db, key in victims]
    assert len(names) == len(set(names)), "a key was chosen twice"
    if policy.startswith("volatile"):
        assert len(names) > 40
        assert all(name.startswith(b"volatile") for name in names)
    else:
        assert {name[:4] for name in names} == {b"pers", b"vola"}


@pytest.mark.parametrize("policy", POLICIES)
def test_eviction_frees_about_the_requested_number_of_bytes(policy: str, ours: InProcess) -> None:
    for number in range(100):
        ours.run(b"SET", b"key:%d" % number, bytes(10_000), b"EX", b"1000")
    before = ours.databases[0].bytes_used
    evictor = evictor_of(ours, policy)
    for db, key in evictor.victims(95_000, START_MS):
        ours.databases[db].delete(key)
    assert 95_000 <= before - ours.databases[0].bytes_used + 2_000 < 110_000


@pytest.mark.parametrize("policy", ["allkeys-random", "allkeys-lru"])
def test_eviction_does_not_select_keys_again_that_are_already_waiting_to_be_deleted(
    policy: str, ours: InProcess
) -> None:
    for number in range(5 * VICTIMS_MAX):
        ours.run(b"SET", b"key:%d" % number, b"1")
    evictor = evictor_of(ours, policy)
    first = evictor.victims(LOTS, START_MS)
    assert len(first) == VICTIMS_MAX
    assert evictor.leaving_bytes == sum(key_bytes(ours.databases[0], key) for _db, key in first)
    assert not set(first) & set(evictor.victims(LOTS, START_MS)), "chosen again before they were deleted"
    evictor.settled(first)
    evictor.settled(first)
    assert set(evictor.victims(LOTS, START_MS)) & set(first)


def test_eviction_selects_keys_from_every_database(ours: InProcess) -> None:
    for number in range(16):
        ours.databases[number].set(b"key", b"1")
    for policy in ("allkeys-random", "allkeys-lru"):
        evictor = evictor_of(ours, policy)
        assert sorted(db for db, _key in evictor.victims(LOTS, START_MS)) == list(range(16))


def test_lru_eviction_mostly_selects_least_recently_used_keys(ours: InProcess) -> None:
    evictor = evictor_of(ours, "allkeys-lru")
    keys = fill(ours, evictor, 2_000)
    oldest = set(keys[:1_000])
    gone = evict(ours, evictor, 500)
    # Random choice would take half of them from the older half.
    assert sum(key in oldest for key in gone) > 480


@pytest.mark.parametrize("tagged", [False, True])
def test_bulk_lru_eviction_mostly_selects_least_recently_used_keys(tagged: bool, ours: InProcess) -> None:
    evictor = evictor_of(ours, "allkeys-lru")
    keys = [b"{tag}%d" % number if tagged else b"key:%d" % number for number in range(6_000)]
    for key in keys:
        ours.run(b"SET", key, b"value")
        evictor.touch(0, [key], ours.clock.now_ms)
        ours.pass_ms(100)
    gone = {key for _db, key in evictor.victims(600 * key_bytes(ours.databases[0], keys[-1]), ours.clock.now_ms)}
    assert 500 < len(gone) < 800
    assert len(gone & set(keys[:2_000])) > 0.95 * len(gone)


@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-lfu"])
@pytest.mark.parametrize("count", [10, 20, 50])
def test_bulk_eviction_spares_hash_tags_whose_keys_are_all_in_use(policy: str, count: int, ours: InProcess) -> None:
    evictor, db = evictor_of(ours, policy), ours.databases[0]
    keys = [b"{%03d}%03d" % (tag, number) for tag in range(200) for number in range(110)]
    for key in keys:
        ours.run(b"SET", key, b"value", b"EX", 1000)
    ours.pass_ms(10_000)
    used = keys[: len(keys) // 2]
    for _ in range(3):
        evictor.touch(0, used, ours.clock.now_ms)
    gone: set[bytes] = set()
    for _ in range(100):
        victims = evictor.victims(count * key_bytes(db, keys[0]), ours.clock.now_ms)
        gone.update(key for _db, key in victims)
        evictor.settled(victims)
    # Random choice would take half of them from those in use.
    assert len(gone.intersection(used)) < 0.2 * len(gone)


def test_lru_eviction_spares_recently_accessed_keys(ours: InProcess) -> None:
    evictor = evictor_of(ours, "allkeys-lru")
    keys = fill(ours, evictor, 1_000)
    for key in keys[:100]:
        evictor.touch(0, [key], ours.clock.now_ms)
    gone = set(evict(ours, evictor, 300))
    assert len(gone & set(keys[:100])) <= 3


def test_lru_eviction_spares_key_that_is_accessed_after_it_became_a_candidate(ours: InProcess) -> None:
    evictor = evictor_of(ours, "allkeys-lru", samples=64)
    keys = fill(ours, evictor, 10)
    assert evict(ours, evictor, 1) == keys[:1]
    evictor.touch(0, keys[1:2], ours.clock.now_ms)
    assert evict(ours, evictor, 1) != keys[1:2]


def test_more_eviction_samples_approximate_exact_lru_better() -> None:
    shares = []
    for samples in (1, 5, 20):
        ours = InProcess()
        evictor = evictor_of(ours, "allkeys-lru", samples)
        keys = fill(ours, evictor, 1_000)
        gone = evict(ours, evictor, 200)
        shares.append(len(set(gone) & set(keys[:200])))
    assert shares == sorted(shares)
    assert shares[-1] > shares[0]


def test_lfu_eviction_spares_frequently_used_keys_even_if_not_recent(ours: InProcess) -> None:
    evictor = evictor_of(ours, "allkeys-lfu")
    hot = [b"hot:%d" % number for number in range(20)]
    for key in hot:
        ours.run(b"SET", key, b"1")
        for _ in range(200):
            evictor.touch(0, [key], ours.clock.now_ms)
    cold = fill(ours, evictor, 300)
    gone = evict(ours, evictor, 250)
    assert not set(gone) & set(hot)
    assert set(gone) <= set(cold)


def test_volatile_ttl_eviction_mostly_selects_keys_that_expire_soonest(ours: InProcess) -> None:
    for number in range(1_000):
        ours.run(b"SET", b"key:%d" % number, b"1", b"EX", b"%d" % (number + 10))
    gone = evict(ours, evictor_of(ours, "volatile-ttl"), 300)
    assert sum(int(key[4:]) < 500 for key in gone) > 285


def test_random_eviction_eventually_selects_every_key(ours: InProcess) -> None:
    evictor = evictor_of(ours, "allkeys-random")
    keys = fill(ours, evictor, 100)
    assert sorted(evict(ours, evictor, 100)) == sorted(keys)
    assert evictor.victims(1, START_MS) == []


def test_key_access_tracking_is_enabled_only_for_lru_and_lfu_policies(ours: InProcess) -> None:
    evictor = evictor_of(ours, "noeviction")
    ours.say("SET a 1")
    for policy, tracks, lfu in (
        ("noeviction", False, False), ("allkeys-lru", True, False), ("volatile-lru", True, False),
        ("allkeys-lfu", True, True), ("volatile-ttl", False, False),
    ):  # fmt: skip
        evictor.configure(policy, 5, START_MS)
        assert evictor.is_tracking is tracks
        access = ours.databases[0].access
        assert (access is not None) is tracks
        assert access is None or access.lfu is lfu


def test_key_idle_time_survives_change_from_allkeys_lru_to_volatile_lru(ours: InProcess) -> None:
    evictor = evictor_of(ours, "allkeys-lru")
    ours.say("SET a 1")
    evictor.touch(0, [b"a"], ours.clock.now_ms)
    ours.pass_ms(5_000)
    evictor.configure("volatile-lru", 5, ours.clock.now_ms)
    assert ours.say("OBJECT IDLETIME a") == 5


def test_object_idletime_enables_access_tracking_for_one_hour(ours: InProcess) -> None:
    evictor = evictor_of(ours, "noeviction")
    ours.say("SET a 1")
    tracking = [evictor.is_tracking]
    ours.say("OBJECT IDLETIME a")
    tracking.append(evictor.is_tracking)
    ours.pass_ms(50_000)
    evictor.touch(0, [b"a"], ours.clock.now_ms)
    ours.pass_ms(2_000)
    assert ours.say("OBJECT IDLETIME a") == 2
    evictor.tidy(ours.clock.now_ms + 3_600_000)
    tracking.append(evictor.is_tracking)
    evictor.tidy(ours.clock.now_ms + 3_600_001)
    tracking.append(evictor.is_tracking)
    assert tracking == [False, True, True, False]


def test_object_freq_needs_lfu_policy_and_object_idletime_rejects_it(ours: InProcess) -> None:
    evictor = evictor_of(ours, "allkeys-lfu")
    ours.say("SET a 1")
    evictor.touch(0, [b"a"], ours.clock.now_ms)
    assert ours.say("OBJECT FREQ a") == LFU_START
    assert b"An LFU maxmemory policy is selected" in repr(ours.say("OBJECT IDLETIME a")).encode()
    evictor.configure("allkeys-lru", 5, ours.clock.now_ms)
    assert b"An LFU maxmemory policy is not selected" in repr(ours.say("OBJECT FREQ a")).encode()
    assert ours.say("OBJECT IDLETIME a") == 0


@pytest.mark.parametrize("policy", POLICIES)
def test_eviction_does_bounded_work_when_only_few_keys_exist(policy: str, ours: InProcess) -> None:
    for number in range(3):
        ours.run(b"SET", b"key:%d" % number, bytes(100_000), b"EX", b"1000")
    evictor = evictor_of(ours, policy)
    chosen: list[tuple[int, bytes]] = []
    # Counting what the slots hold is one step for each slot; drawing in vain takes what is left.
    assert steps_of(lambda: chosen.extend(evictor.victims(LOTS, START_MS))) < 2 * SLOTS
    assert len(chosen) == 3


# -- the access table ------------------------------------------------------------------------------------------------


def table(**options: object) -> AccessTable:
    return AccessTable(START_MS, **options)  # type: ignore[arg-type]


def test_key_idle_time_counts_from_start_of_tracking_or_last_access() -> None:
    access = table()
    assert access.idle_ms(b"a", START_MS) == 0
    assert access.idle_ms(b"a", START_MS + 5_000) == 5_000
    access.touch(b"a", START_MS + 5_000)
    assert 0 <= access.idle_ms(b"a", START_MS + 5_000) < 64
    assert 1_000 <= access.idle_ms(b"a", START_MS + 6_000) < 1_064


def test_idle_times_of_keys_are_preserved_when_the_table_that_stores_them_grows() -> None:
    access = table()
    keys = [b"key:%d" % number for number in range(100)]
    for number, key in enumerate(keys):
        access.touch(key, START_MS + 1_000 * number)
    before = [access.idle_ms(key, START_MS + 200_000) for key in keys]
    access.reserve(100_000)
    assert not access.is_short_of(100_000)
    assert [access.idle_ms(key, START_MS + 200_000) for key in keys] == before


def lfu_counts(uses: int, log_factor: int, fraction: Callable[[], float]) -> int:
    access = table(lfu=True, fraction=fraction, lfu_log_factor=log_factor)
    for _ in range(uses):
        access.touch(b"key", START_MS)
    return access.frequency(b"key", START_MS)


@pytest.mark.parametrize(
    ("log_factor", "uses", "low", "high"),
    # The table of Redis's documentation, "The new LFU mode": counter by hits and factor.
    [
        (0, 100, 100, 110), (0, 1_000, 255, 255), (1, 1_000, 40, 60), (10, 100, 7, 13), (10, 1_000, 14, 22),
        (100, 1_000, 6, 14),
    ],
)  # fmt: skip
def test_lfu_counter_grows_as_documented_by_redis(log_factor: int, uses: int, low: int, high: int) -> None:
    assert low <= lfu_counts(uses, log_factor, random.Random(5).random) <= high


def test_lfu_counter_decays_by_one_per_minute() -> None:
    access = table(lfu=True, lfu_log_factor=0)
    for _ in range(20):
        access.touch(b"key", START_MS)
    first = access.frequency(b"key", START_MS)
    assert access.frequency(b"key", START_MS + 5 * MINUTE_MS) == first - 5
    assert access.frequency(b"key", START_MS + 5_000 * MINUTE_MS) == 0
    access.lfu_decay_minutes = 0
    assert access.frequency(b"key", START_MS + 5_000 * MINUTE_MS) == first


def test_flushdb_resets_lfu_counters(ours: InProcess) -> None:
    evictor = evictor_of(ours, "allkeys-lfu")
    ours.say("SET a 1")
    for _ in range(50):
        evictor.touch(0, [b"a"], ours.clock.now_ms)
    ours.say("FLUSHDB")
    ours.say("SET a 1")
    assert ours.say("OBJECT FREQ a") == LFU_START

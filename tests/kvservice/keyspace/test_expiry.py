"""Active expiry finds all keys that are due, in bounded slices, and renewing a TTL takes no memory."""

from __future__ import annotations

import tracemalloc

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvservice.keyspace.database import Clock, Database
from kvservice.keyspace.expiry import expire_slice
from kvservice.keyspace.slots import slot_of
from tests.harness.inprocess import START_MS, InProcess
from tests.harness.sizes import examples
from tests.harness.stored import stored_times
from tests.harness.work import steps_of

DAY_MS = 86_400_000
ROUNDS_MAX = 100_000


def database(expiry_times: dict[bytes, int]) -> Database:
    db = Database(0, Clock())
    for key, expiry_ms in expiry_times.items():
        db.set_until(key, b"v", expiry_ms)
    return db


def drain(db: Database, now_ms: int, limit: int = 1000) -> int:
    """Remove everything that is due; return how many keys that were."""
    total = 0
    for _ in range(ROUNDS_MAX):
        removed, has_more = expire_slice([db], now_ms, limit)
        assert removed <= limit
        total += removed
        if not has_more:
            return total
    raise AssertionError("something stays due for ever")


@pytest.mark.parametrize("expiry_ms", [1, START_MS, START_MS + DAY_MS, (1 << 63) - 2])
def test_active_expiry_removes_key_at_its_expiry_time_and_not_before(expiry_ms: int) -> None:
    db = database({b"key": expiry_ms})
    assert db.table.earliest_ms() == expiry_ms
    assert (drain(db, expiry_ms - 1), drain(db, expiry_ms)) == (0, 1)
    assert db.table.earliest_ms() is None


def test_next_expiry_time_ignores_postponed_and_removed_ttls() -> None:
    db = database({b"renewed": START_MS, b"deleted": START_MS + 1, b"persisted": START_MS + 2})
    db.set_expiry(b"renewed", START_MS + DAY_MS)
    db.delete(b"deleted")
    db.persist(b"persisted")
    assert db.table.earliest_ms() == START_MS + DAY_MS


def test_expired_keys_are_counted_until_they_are_removed() -> None:
    db = database({b"%d" % number: START_MS + number for number in range(200)})
    assert [db.table.estimate_due(START_MS + ms) for ms in (-1, 0, 99, DAY_MS)] == [0, 1, 100, 200]
    db.remove_due(START_MS + 99, 30)
    assert db.table.estimate_due(START_MS + 99) == 70


def test_count_of_expired_keys_is_estimated_across_many_slots() -> None:
    db = database({b"{%d}%d" % divmod(number, 4): START_MS + number % 4 for number in range(8000)})
    assert db.table.estimate_due(START_MS) == 2000


@pytest.mark.parametrize("step_ms", [7, -7])
def test_memory_stays_bounded_when_ttl_is_renewed_repeatedly(step_ms: int) -> None:
    db = database({b"session": START_MS, b"other": START_MS + DAY_MS})
    tracemalloc.start()
    try:
        for number in range(20_000):
            db.set_expiry(b"session", START_MS + number * step_ms)
        assert tracemalloc.get_traced_memory()[1] < 20_000
    finally:
        tracemalloc.stop()
    assert drain(db, START_MS + DAY_MS) == 2


@pytest.mark.slow
@pytest.mark.parametrize("name", [b"key:%d", b"{one slot}%d"])
@pytest.mark.parametrize("spread_ms", [1, 20_000])
def test_work_per_active_expiry_step_is_independent_of_key_count(name: bytes, spread_ms: int) -> None:
    db = database({name % number: START_MS + number % spread_ms for number in range(20_000)})
    limit = 50
    for _ in range(5):
        before = db.key_count
        assert steps_of(lambda: expire_slice([db], START_MS + 1000, limit)) < 200 * limit
        assert before - db.key_count == limit
    assert steps_of(lambda: db.table.due(START_MS + 1000, limit)) < 200 * limit
    drain(db, START_MS + 20_000)
    assert db.key_count == 0


def test_outdated_bounds_of_expiry_times_are_corrected_in_small_steps() -> None:
    names = [b"key:%d" % number for number in range(5000)]
    db = database(dict.fromkeys(names, START_MS) | {b"due": START_MS + 1})
    for name in names:
        db.set_expiry(name, START_MS + DAY_MS)
    # The one that is due lies behind 5,000 outdated bounds, which is too much work for one slice.
    assert expire_slice([db], START_MS + 1, 10) == (0, True)
    assert drain(db, START_MS + 1, 10) == 1
    assert db.table.earliest_ms() == START_MS + DAY_MS


ACTS = ["set", "set", "postpone", "persist", "delete", "pass", "flush", "reload"]


@settings(max_examples=examples(150))
@given(
    changes=st.lists(st.tuples(st.sampled_from(ACTS), st.integers(0, 11), st.integers(1, 50)), max_size=40),
    limit=st.integers(1, 5),
)
def test_active_expiry_matches_dict_model_under_random_operations(
    changes: list[tuple[str, int, int]], limit: int
) -> None:
    db, plain, now_ms = database({}), dict[bytes, int](), START_MS
    for act, number, amount_ms in changes:
        key = b"{%d}%d" % divmod(number, 4)
        if act == "set":
            plain[key] = now_ms + amount_ms
            db.set_until(key, b"v", plain[key])
        elif act == "postpone" and db.postpone(key, plain.get(key, 0), now_ms + amount_ms):
            plain[key] = now_ms + amount_ms
        elif act in ("persist", "delete"):
            assert getattr(db, act)(key) or key not in plain
            plain.pop(key, None)
        elif act == "pass":
            now_ms += amount_ms
            due = [key for key in plain if plain[key] <= now_ms]
            found = db.table.due(now_ms, limit)
            assert len({*found} & {*due}) == len(found) == min(limit, len(due))
            assert drain(db, now_ms, limit) == len(due)
            plain = {key: expiry_ms for key, expiry_ms in plain.items() if expiry_ms > now_ms}
        elif act in ("flush", "reload"):
            plain = plain if act == "reload" else {}
            loaded = database({})
            for key, expiry_ms in plain.items():
                loaded.load_slot(slot_of(key), {key: b"v"}, [expiry_ms])
            db.swap(loaded)
        assert db.expiry_count == len(plain)
        # Not each time, because this corrects the bounds.
        if amount_ms % 3 == 0:
            assert db.table.earliest_ms() == min(plain.values(), default=None)
    assert stored_times(db) == plain
    assert drain(db, now_ms + DAY_MS, limit) == len(plain)


def test_active_expiry_step_removes_only_expired_keys_and_reports_if_more_remain(ours: InProcess) -> None:
    for number in range(10):
        ours.run(b"SET", b"short:%d" % number, b"1", b"PX", b"50")
        ours.run(b"SET", b"long:%d" % number, b"1", b"PX", b"900000")
        ours.run(b"SET", b"ever:%d" % number, b"1")
    ours.pass_ms(500)
    assert expire_slice(ours.databases, ours.clock.stamp_ms, 7) == (7, True)
    assert expire_slice(ours.databases, ours.clock.stamp_ms, 7) == (3, False)
    assert ours.say("DBSIZE") == 20
    assert ours.run(b"EXISTS", *[b"short:%d" % number for number in range(10)]) == 0


def test_key_with_changed_ttl_is_not_removed_at_its_original_expiry_time(ours: InProcess) -> None:
    ours.say("SET a 1 PX 50")
    ours.say("PEXPIRE a 5000")
    ours.say("SET b 1 PX 50")
    ours.say("PERSIST b")
    ours.say("SET c 1 PX 50")
    ours.say("SET c 1")
    ours.pass_ms(1000)
    assert expire_slice(ours.databases, ours.clock.stamp_ms, 10) == (0, False)
    assert ours.say("EXISTS a b c") == 3


def test_active_expiry_does_not_change_command_replies(ours: InProcess) -> None:
    mirror = InProcess()
    lines = ["SET a 1 PX 50", "SET b 2 PX 50", "SET c 3", "INCR a", "RENAME b d", "GET a", "KEYS *", "EXISTS a b c d"]
    for node in (ours, mirror):
        for line in lines[:3]:
            node.say(line)
        node.pass_ms(1000)
    assert expire_slice(ours.databases, ours.clock.stamp_ms, 10) == (2, False)
    assert [ours.say(line) for line in lines[3:]] == [mirror.say(line) for line in lines[3:]]

"""The caches that reads build stay within the budget, and make no write fail and no key be evicted."""

from __future__ import annotations

import re
import tracemalloc
from collections.abc import Iterator
from random import Random

import pytest

from kvservice.commands.internal.key_ranges import (
    AT_ONCE_KEYS,
    DELETE_RANGE,
    DOWN,
    IN_ORDER,
    KEYS,
    ORDERED,
    ORDERED_SHARE,
    RANGE,
    UP,
    VALUES,
)
from kvservice.dispatch.slicing.key_orders import SLICE_KEYS
from kvservice.keyspace.key_order import KeyOrder
from kvservice.keyspace.lazy_free import has_pending_frees
from kvservice.node import memory_budget
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.tracking_mode import TrackingMode
from kvservice.settings.config import Config
from kvservice.snapshots import replay as recovery
from kvservice.state_machine.released_sets import _was_reported
from tests.kvservice.dispatch.clients.test_tracking import invalidation
from tests.kvservice.dispatch.slicing.test_key_orders import ask, finish
from tests.kvservice.fake_node import FakeNode, LoneParts

COUNT = AT_ONCE_KEYS + 1_000
INDEX_BYTES = 53 * COUNT
PAGE = [RANGE, b"", b"", b"10", KEYS, UP]


def name(number: int) -> bytes:
    return b"requests:%035d" % number


@pytest.fixture(autouse=True)
def without_least_room(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keeps the tests small."""
    monkeypatch.setattr(memory_budget, "CACHE_BYTES_MIN", 0, raising=False)


def filled(policy: str = "noeviction", *, free_bytes: int = 1000, share_bytes: int | None = None) -> FakeNode:
    """Return a node whose keys leave so much of maxmemory free. It makes one step in each slice."""
    node = FakeNode(maxmemory_policy=policy)
    node.replica.runner.scheduler.budget_ns = 0
    for number in range(COUNT):
        node.machine.databases[0].set(name(number), b"v")
    answer(node, b"GET", name(0))
    node.limit.tick()
    assert answer(node, b"CONFIG", b"SET", b"maxmemory", b"%d" % (node.machine.memory.used_bytes + free_bytes)) == OK
    if share_bytes is not None:
        node.this_node.budget.cache_bytes_max = share_bytes
    return node


def answer(node: FakeNode, *command: bytes) -> Reply:
    peer = ask(node, *command)
    finish(node)
    [reply] = peer.taken()
    return reply


def tick(node: FakeNode) -> None:
    node.limit.tick()
    node.replica.runner.long_reads.orders.tidy(node.driver.now_ms)
    node.turn()
    node.commit()
    finish(node)


@pytest.mark.parametrize("share_bytes", [0, None])
@pytest.mark.parametrize("policy", ["noeviction", "allkeys-random"])
@pytest.mark.parametrize(
    "command",
    [PAGE, [b"OBJECT", b"IDLETIME", name(0)], [IN_ORDER, b"", b""], [DELETE_RANGE, b"x", b"y", b"0"]],
    ids=lambda command: command[0].decode(),
)
def test_request_that_wants_a_cache_makes_no_write_fail_and_evicts_no_key(command, policy, share_bytes):
    node = filled(policy, share_bytes=share_bytes)
    db = node.machine.databases[0]
    answer(node, *command)
    assert (db.order is not None or db.access is not None) == (share_bytes is None), "only what fits is begun"
    tick(node)
    assert answer(node, b"SET", b"order:1", b"paid") == OK
    assert (db.key_count, node.stats.evicted_keys) == (COUNT + 1, 0)


def test_sorted_index_may_use_what_the_keys_leave_of_maxmemory_until_they_need_it():
    node = filled(free_bytes=2 * INDEX_BYTES, share_bytes=0)
    db = node.machine.databases[0]
    page = answer(node, *PAGE)
    tick(node)
    assert isinstance(db.order, KeyOrder)
    assert answer(node, b"SET", b"value", bytes(INDEX_BYTES * 3 // 2)) == OK
    tick(node)
    assert db.order is None
    assert answer(node, *PAGE) == page
    assert db.order is None


def test_caches_are_dropped_and_not_begun_while_the_memory_of_the_process_is_short():
    node = filled()
    db, budget = node.machine.databases[0], node.this_node.budget
    answer(node, *PAGE)
    assert answer(node, b"OBJECT", b"IDLETIME", name(0)) == 0
    budget.read_resident_bytes = lambda: budget.short_bytes + 1
    tick(node)
    assert db.order is None
    assert db.access is not None, "the index has made enough room"
    tick(node)
    answer(node, *PAGE)
    assert (db.order, db.access) == (None, None)


def test_small_caches_are_kept_in_a_process_whose_memory_is_always_short(monkeypatch):
    monkeypatch.setattr(memory_budget, "CACHE_BYTES_MIN", INDEX_BYTES * 2)
    node = filled()
    node.this_node.budget.read_resident_bytes = lambda: 1 << 60
    answer(node, *PAGE)
    tick(node)
    assert isinstance(node.machine.databases[0].order, KeyOrder)


def pages(node: FakeNode, first: bytes, end: bytes, count: int, direction: bytes) -> Iterator[Reply]:
    for _ in range(3):
        page = answer(node, RANGE, first, end, b"%d" % count, VALUES, direction)
        yield page
        if page[0] is None:
            return
        first, end = (page[0] + b"\0", end) if direction == UP else (first, page[0])


@pytest.mark.parametrize("direction", [UP, DOWN])
def test_range_pages_are_the_same_without_room_for_the_sorted_index(direction):
    with_room, without = filled(), filled(share_bytes=0)
    for query in [
        (b"", b"", 1),
        (b"", b"", 3_000),
        (name(70), name(2_070), 1_000),
        (name(5), name(6), 9),
        (b"x", b"", 5),
    ]:
        assert [*pages(without, *query, direction)] == [*pages(with_room, *query, direction)]
    assert without.machine.databases[0].order is None
    assert not without.machine.has_readers


def test_range_without_sorted_index_runs_in_slices_and_keeps_little_more_than_its_page():
    node = filled(share_bytes=0)
    for number in range(COUNT, 5 * COUNT):
        node.machine.databases[0].set(name(number), b"v")
    tracemalloc.start()
    try:
        peer = ask(node, *PAGE)
        slices = finish(node)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peer.taken()[0][2::3] == [*map(name, range(10))]
    assert slices > 10
    assert peak_bytes < 5 * INDEX_BYTES // 2


@pytest.mark.parametrize("direction", [UP, DOWN])
def test_range_without_sorted_index_shows_the_keys_of_one_moment_while_writes_go_on(direction):
    node, rng = filled(free_bytes=50_000, share_bytes=0), Random(1)
    db = node.machine.databases[0]
    peer = ask(node, RANGE, b"", b"", b"50", VALUES, direction)
    for turn in range(100):
        node.fire_timers()
        if peer.replies:
            break
        edge = sorted(db.table, reverse=direction == DOWN)[:50]
        ask(node, b"DEL", *rng.sample(edge, 10))
        ask(node, b"MSET", *[word for key in rng.sample(edge, 20) for word in (key + b"+", b"%d" % turn)])
    assert turn > 1
    assert db.order is None
    [page] = peer.taken()
    expected = sorted(db.table, reverse=direction == DOWN)[:50]
    assert (page[0], page[2::3]) == (expected[-1], expected)


def test_range_without_sorted_index_goes_on_after_its_page_if_all_keys_that_it_kept_are_deleted():
    node = filled(share_bytes=0)
    db = node.machine.databases[0]
    for number in range(COUNT, 2 * COUNT):
        db.set(name(number), b"v")
    peer = ask(node, *PAGE)
    for _ in range(3):
        node.fire_timers()
    assert ask(node, DELETE_RANGE, b"", name(5_000), b"0").taken() == [5_000]
    finish(node)
    [[place]] = peer.taken()
    assert place < name(5_000)


def test_range_without_sorted_index_begins_again_if_its_database_is_swapped():
    node = filled(share_bytes=0)
    for number in range(COUNT):
        node.machine.databases[1].set(b"other:%05d" % number, b"v")
    peer = ask(node, *PAGE)
    for _ in range(3):
        node.fire_timers()
    assert ask(node, b"SWAPDB", b"0", b"1").taken() == [OK]
    assert finish(node) >= COUNT // (SLICE_KEYS * ORDERED_SHARE) + 1, "the whole of the new pass runs in slices"
    assert peer.taken()[0][2::3] == [b"other:%05d" % number for number in range(10)]


def test_requests_that_wait_for_the_sorted_index_are_answered_if_it_is_dropped_unfinished():
    node = filled()
    waiting = [ask(node, *PAGE), ask(node, ORDERED, b"", b""), ask(node, *PAGE), ask(node, *PAGE)]
    node.fire_timers()
    node.this_node.budget.cache_bytes_max = 0
    waiting[2].is_closed = True
    tick(node)
    assert node.machine.databases[0].order is None
    page = [name(9), *[item for number in range(10) for item in (b"string", name(number), None)]]
    assert [peer.taken() for peer in waiting] == [[page], [OK], [], [page]]
    assert not any(peer.pending for peer in waiting)


def test_range_deletion_has_the_same_effect_without_room_for_the_sorted_index():
    nodes, replies = [filled(), filled(share_bytes=0)], []
    for node in nodes:
        answer(node, IN_ORDER, b"", b"")
        tick(node)
        ask(node, b"PEXPIRE", name(101), b"5")
        node.driver.now_ms += 10
        ranges = [(name(100), name(200), b"7"), (name(150), name(300), b"0"), (name(COUNT - 3), b"", b"9")]
        replies.append([answer(node, DELETE_RANGE, *each) for each in ranges])
    with_room, without = (node.machine.databases[0] for node in nodes)
    assert replies == [[7, 150, 3]] * 2
    assert sorted(with_room.table) == sorted(without.table)
    assert isinstance(with_room.order, KeyOrder)
    assert without.order is None


@pytest.mark.parametrize("command", [[IN_ORDER, b"", b""], [DELETE_RANGE, b"x", b"y", b"0"]])
@pytest.mark.parametrize("share_bytes", [0, None])
def test_old_entries_report_new_strings_to_blocked_clients_whether_or_not_the_index_fits(command, share_bytes):
    node = filled(share_bytes=share_bytes)
    db, key = node.machine.databases[0], b"{%b}" % name(0)
    assert not _was_reported(db, key)
    answer(node, *command)
    node.this_node.budget.cache_bytes_max = 0
    tick(node)
    assert db.order is None
    assert _was_reported(db, key)


def test_node_that_does_not_serve_yet_begins_no_index_if_its_process_has_no_room():
    parts = LoneParts(Config(), list, list, resident_bytes=lambda: 1 << 60)
    db = parts.machine.databases[0]
    db.set(name(0), b"v")
    assert parts.machine.execute(0, TABLE.find_any(IN_ORDER), [[IN_ORDER, b"", b""]]) == [OK]
    assert db.order is None


def test_sorted_index_that_outgrows_its_room_during_a_replay_is_dropped_and_freed():
    node = filled(share_bytes=2 * INDEX_BYTES)
    db = node.machine.databases[0]
    answer(node, IN_ORDER, b"", b"")
    recovery.fit_caches(node.machine)
    assert db.order is not None
    # These wait in the unfinished index, which nothing builds during a replay.
    for number in range(COUNT, COUNT + 3_000):
        db.set(name(number), b"v")
    recovery.fit_caches(node.machine)
    assert db.order is None
    assert not has_pending_frees(db)


def test_idle_times_without_room_are_refused_for_a_read_and_ignored_by_a_write():
    node = filled(share_bytes=0)
    refusal = answer(node, b"OBJECT", b"IDLETIME", name(0))
    assert re.match(rb"OOM .*process_memory_max.*LRU", refusal.text)
    assert answer(node, b"RESTORE", b"copy", b"0", answer(node, b"DUMP", name(0)), b"IDLETIME", b"9") == OK
    assert node.machine.databases[0].access is None


def test_table_of_object_idletime_grows_with_the_keys_only_within_its_room():
    node = filled(share_bytes=400_000)
    db = node.machine.databases[0]
    answer(node, b"OBJECT", b"IDLETIME", name(0))
    sizes = []
    for factor in (2, 4):
        for number in range(db.key_count, factor * COUNT):
            db.set(name(number), b"v")
        answer(node, b"GET", name(0))
        sizes.append(db.access.bytes_used)
        tick(node)
    assert (sizes, db.access) == ([128 << 10, 256 << 10], None)


def test_table_of_the_eviction_policy_is_never_dropped_and_grows_with_the_keys_instead_of_with_a_read():
    node = FakeNode(maxmemory_policy="allkeys-lru", maxmemory=1 << 30)
    node.this_node.budget.read_resident_bytes = lambda: 1 << 60
    for number in range(COUNT):
        node.machine.databases[0].set(name(number), b"v")
    tick(node)
    used_bytes = node.machine.memory.used_bytes
    answer(node, b"GET", name(0))
    assert answer(node, b"OBJECT", b"IDLETIME", name(0)) == 0
    assert node.machine.memory.used_bytes == used_bytes


@pytest.mark.parametrize("key_bytes", [10, 1_000])
def test_table_of_client_tracking_stays_within_its_share_and_invalidates_what_it_forgets(key_bytes):
    node = FakeNode()
    node.this_node.budget.cache_bytes_max = 100_000
    tracking, peer = node.replica.tracking, node.peer()
    peer.protocol = 3
    tracking.track(peer, TrackingMode())
    keys, received = [f"{number:0{key_bytes}}" for number in range(1_000)], []
    for first in range(0, len(keys), 50):
        received += node.run(peer, "MGET " + " ".join(keys[first : first + 50]))
    kept = tracking.counts()[0]
    assert 90_000 < kept * (320 + key_bytes) <= 100_000
    assert [reply for reply in received if not isinstance(reply, list)] == [*map(invalidation, keys[:-kept])]

"""No number of queries, views or waiting keys exhausts a node's memory, and an index keeps the room that it needs."""

import pytest

from kvservice.commands.search import reading
from kvservice.dispatch.indexes import indexing, queries
from kvservice.search import indexes
from kvservice.search.postings import Numbers
from tests.kvservice.dispatch.slicing.long_work import next_slices
from tests.kvservice.search.indexed_node import IndexedNode, assert_indexes_equal_fresh_ones, plain

CREATE = "FT.CREATE i PREFIX 1 k: SCHEMA n NUMERIC t TAG s TEXT"
COUNT = "FT.SEARCH i * LIMIT 0 0"
SLOW = [b"FT.SEARCH", b"i", b"@n:[0 inf] " * 3000, b"LIMIT", b"0", b"0"]


def built(count, *fields, **settings):
    """Return a node with an index that is up to date, and which makes only one step of long work in each turn."""
    node = IndexedNode(CREATE, **settings)
    node.fill(count, *fields)
    node.work_in_background()
    node.replica.runner.scheduler.budget_ns = 0
    return node


def ask(node, query, clients=1):
    peers = [node.peer() for _ in range(clients)]
    for peer in peers:
        node.submit(query, peer=peer)
    return peers


def replies_of(node, peers):
    node.until(lambda: all(peer.replies for peer in peers))
    return [plain(peer.taken()[0]) for peer in peers]


def test_rows_share_their_hashes_and_a_backlog_keeps_no_old_value():
    node = built(100)
    index = node.updater().index
    assert all(index.values[number] is node.db.peek(index.keys[number]) for number in index.current)
    node.say([b"DEL", *(b"k:%d" % number for number in range(100))])
    assert (len(index.current), any(index.values), node.updater().kept_bytes) == (100, False, 0)


@pytest.mark.parametrize("change", [[b"DEL", *(b"k:%d" % number for number in range(500))], [b"FLUSHALL"]])
def test_rows_that_only_a_query_keeps_cause_no_evictions_and_are_bounded(change):
    node = built(1000)
    updater, all_indexes = node.updater(), node.db.indexes
    cost, slow = all_indexes.cost, ask(node, SLOW)
    node.say(change, COUNT)
    assert all_indexes.cost < 0.6 * cost
    assert updater.kept_bytes > 0.5 * cost
    assert not slow[0].replies
    node.this_node.budget.kept_bytes_max = 1000
    assert replies_of(node, slow) == [f"ERR {reading.TOO_MANY_CHANGES}"]
    node.work_in_background()
    assert updater.kept_bytes == (updater.dropped_bytes or 0)


def test_keys_that_come_and_go_do_not_pile_up(monkeypatch):
    monkeypatch.setattr(indexes, "SPARE_DIRTY_KEYS", 100)
    node = built(10)
    updater = node.updater()
    node.say("""EVAL "for n = 10, 999 do redis.call('HSET', 'k:' .. n, 'n', n) redis.call('DEL', 'k:' .. n) end" 0""")
    node.work_in_background()
    assert node.say(COUNT) == [10]
    assert node.updater() is not updater


@pytest.mark.parametrize("limit", ["RUNNING_MAX", "RUNNING_PER_INDEX_MAX"])
def test_queries_beyond_the_limit_wait_for_a_place_and_then_get_an_error(limit, monkeypatch):
    monkeypatch.setattr(queries, limit, 2)
    node = built(1000)
    peers = ask(node, "FT.SEARCH i * SORTBY t LIMIT 0 1 NOCONTENT", 6)
    assert len(node.updater().views) == 2
    assert replies_of(node, peers) == [[1000, b"k:0"]] * 6

    *running, late = ask(node, SLOW, 3)
    node.now_s += reading.WAIT_MS / 1000
    assert replies_of(node, [late]) == [f"ERR {reading.TOO_MANY_QUERIES}"]
    for peer in running:
        peer.close()
    node.until(lambda: not node.replica.queries.running)
    assert not node.updater().views


@pytest.mark.parametrize("query", ["FT.SEARCH i * LIMIT 0 2000", "FT.AGGREGATE i * LOAD 1 @n"])
def test_large_results_are_made_one_at_a_time_once_their_memory_is_used_up(query):
    node = built(2000)
    node.this_node.budget.result_bytes_max = 0
    peers, largest = ask(node, query, 5), 0
    assert node.say("FT.SEARCH i @n:[7,7] NOCONTENT") == [1, b"k:7"]
    assert not any(peer.replies for peer in peers)
    while running := node.replica.queries.running:
        *others, most = sorted(job.work.held_bytes for job in running)
        assert max(others, default=0) < 3 * queries.SMALL_QUERY_BYTES
        largest = max(largest, most)
        next_slices(node)
    assert largest > 10 * queries.SMALL_QUERY_BYTES
    assert not any(isinstance(reply, str) for reply in replies_of(node, peers))


def test_long_queries_take_turns_and_are_not_timed_while_others_run(monkeypatch):
    monkeypatch.setattr(queries, "LONG_UNITS", 600)
    node = built(1000)
    peers = ask(node, "FT.SEARCH i * SORTBY t LIMIT 0 1 NOCONTENT TIMEOUT 50", 8)
    while not peers[0].replies:
        node.now_s += 0.1
        next_slices(node)
    assert [*node.replica.queries.running][-1].own_units < 2000
    assert replies_of(node, peers) == [[1000, b"k:0"]] * 8


def test_query_that_waits_needs_only_one_entry_however_many_keys_expire_meanwhile(monkeypatch):
    monkeypatch.setattr(queries, "CAPTURED_KEYS_MAX", 5)
    node = built(200)
    node.say(*(f"PEXPIRE k:{number} {number + 1}" for number in range(200)))
    node.driver.now_ms += 1
    [peer] = ask(node, COUNT)
    for _ in range(5):
        node.say(*(f"HSET k:new{number} n 1" for number in range(10)))
        node.driver.now_ms += 1
        for _ in range(20):
            next_slices(node)
    assert isinstance(plain(peer.taken()[0]), list)


def test_new_expiry_time_does_not_make_the_index_read_its_key_again():
    node = built(10)
    node.say("PEXPIRE k:1 10", "PEXPIRE k:2 10", "PERSIST k:2")
    assert not node.updater().has_work
    node.driver.now_ms += 100
    assert node.say(COUNT) == [9]


def test_query_waits_while_very_many_hashes_have_expired_fields(monkeypatch):
    monkeypatch.setattr(queries, "CAPTURED_KEYS_MAX", 5)
    node = built(10, lambda number: f"n {number} t x")
    node.say(*(f"HPEXPIRE k:{number} 10 FIELDS 1 t" for number in range(10)))
    node.say("FT.CREATE other PREFIX 1 other: SCHEMA n NUMERIC")
    node.work_in_background()
    node.driver.now_ms += 100
    node.say("SET time passes")
    peers, [of_other_index] = ask(node, "FT.SEARCH i @t:{x}"), ask(node, "FT.SEARCH other *")
    assert (peers[0].replies, plain(of_other_index.replies)) == ([], [[0]])
    assert replies_of(node, peers) == [[0]]


def test_postings_of_words_never_count_towards_maxmemory_and_go_before_the_index_does():
    node = built(300, lambda number: "s sailing," + ",".join(f"w{number}x{word}" for word in range(20)))
    memory, budget = node.db.indexes.memory, node.this_node.budget
    assert node.db.indexes.cost == memory.counted_bytes < memory.word_bytes / 4
    budget.indexed_bytes_max = node.machine.memory.used_bytes + 10_000
    budget.index_extra_bytes_max = memory.word_bytes // 2
    node.say("HSET k:new s sails")
    node.work_in_background()
    assert not node.updater().index.has_words
    assert node.say("FT.SEARCH i sail LIMIT 0 0") == [301]
    assert node.say("FT.SEARCH i sail NOCONTENT")[:2] == [301, b"k:new"]
    scored = node.say("FT.SEARCH i sail WITHSCORES NOCONTENT")
    budget.update()
    node.work_in_background()
    assert node.updater().index.has_words
    assert node.say("FT.SEARCH i sail WITHSCORES NOCONTENT") == scored
    assert_indexes_equal_fresh_ones(node.machine)


@pytest.mark.parametrize(
    ("policy", "is_refused"), [("noeviction", True), ("volatile-lru", True), ("allkeys-lru", False)]
)
def test_writes_leave_room_for_an_index_that_is_being_built_and_nothing_is_evicted_for_it(policy, is_refused):
    node = built(2000, maxmemory_policy=policy)
    limit_bytes = node.machine.memory.used_bytes - node.db.indexes.cost // 4
    node.db.drop_indexes()
    node.replica.indexing.tick()
    node.until(lambda: len(node.updater().index.current) > 100)
    node.eviction.refresh()
    assert node.say(f"CONFIG SET maxmemory {limit_bytes}", "SET a b").startswith("OOM") == is_refused
    assert node.machine.memory.used_bytes < limit_bytes
    assert node.replica.stats.evicted_keys == 0


@pytest.mark.parametrize("steps", [None, 0, 1, 3])
@pytest.mark.parametrize("tag", ["", "{tag}"])
@pytest.mark.parametrize(("room", "reply"), [(0.5, "OOM"), (1.5, "OK")])
def test_room_of_an_index_is_reserved_from_the_first_write_after_a_start(steps, tag, room, reply):
    node = IndexedNode(CREATE)
    node.say(*(f"HSET k:{tag}{number} n {number} t {'t' * 200}{number}".encode().split() for number in range(3000)))
    node.say(*(f"HSET other:{number} n 1".encode().split() for number in range(3000)))
    node.work_in_background()
    index_bytes = node.db.indexes.cost
    node.db.drop_indexes()
    node.say(f"CONFIG SET maxmemory {node.machine.memory.used_bytes + int(room * index_bytes)}")
    node.eviction.refresh()
    node.replica.runner.scheduler.budget_ns = 0
    if steps is not None:
        node.replica.indexing.tick()
        for _ in range(steps):
            next_slices(node)
    assert node.say("SET a b").startswith(reply)
    node.work_in_background()
    assert node.db.indexes.projected_bytes == 0


def test_exception_in_the_job_gives_up_the_index_until_it_is_built_again(monkeypatch):
    node, defects = built(10), []
    node.machine.on_defect = lambda _spec, error: defects.append(type(error))
    with monkeypatch.context() as patch:
        patch.setattr(Numbers, "add", None)
        assert node.say("HSET k:new n 1", COUNT) == f"ERR {indexes.FAILED}"
    node.work_in_background()
    assert (defects, node.replica.indexing.given_up()) == ([TypeError], [b"i"])
    node.now_s += indexing.RETRY_SECONDS
    node.work_in_background()
    assert node.say(COUNT) == [11]

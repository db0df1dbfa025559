"""An index that is behind slows its own writers, and nobody else."""

import pytest

from kvservice.commands.search import reading
from kvservice.dispatch.indexes import indexing
from kvservice.dispatch.limits import index_writers
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.session import Hold
from tests.kvservice.dispatch.slicing.long_work import next_slices
from tests.kvservice.search.indexed_node import IndexedNode, assert_indexes_equal_fresh_ones, plain

HASHES = "FT.CREATE i PREFIX 1 k: SCHEMA n NUMERIC s TEXT"
DOCUMENTS = "FT.CREATE i ON JSON SCHEMA $.n AS n NUMERIC"
COUNT = "FT.SEARCH i * LIMIT 0 0"
TEXT = ",".join(f"w{number}" for number in range(600))


def behind_elsewhere(create):
    """Return a node whose index is far behind on a majority and has used up its tokens, and that lag."""
    node = IndexedNode(create, COUNT)
    lags = {node.updater().id: indexing.STOP_MS}
    node.replica.index_writers.deciding_backlogs_ms = lambda: lags
    node.replica.index_writers.check()
    node.replica.index_writers._buckets[node.updater().id].tokens_ms = -index_writers.DEBT_MS_MAX
    return node, lags


def is_held(node, *commands):
    peer = node.peer()
    node.submit(*commands, peer=peer)
    node.until(lambda: Hold.INDEX in peer.holds or len(peer.replies) == len(commands))
    return Hold.INDEX in peer.holds


@pytest.mark.parametrize(
    ("create", "lines", "waits"),
    [
        (HASHES, "HSET k:1 n 1", True),
        (HASHES, "MULTI; SET a b; HINCRBY k:1 n 1; EXEC", True),
        (HASHES, "HSET job:1 n 1; HGET k:1 n; JSON.SET k:2 $ 1; SELECT 1; HSET k:1 n 1", False),
        (HASHES, "SET k:lock a NX PX 100; DEL k:lock; LPUSH k:queue a; BRPOP k:queue 0", False),
        (HASHES, "EVAL 'return redis.call(\"HSET\", KEYS[1], 1, 1)' 1 k:1", False),
        (DOCUMENTS, "JSON.MSET a $ 1 b $ 2", True),
        (DOCUMENTS, "HSET job:1 n 1; ZADD delayed 1 a; XADD events * a b; JSON.GET a", False),
    ],
)
def test_only_writes_of_the_hashes_or_documents_of_an_index_wait_for_it(create, lines, waits):
    node, _lags = behind_elsewhere(create)
    assert is_held(node, *lines.split(";")) == waits


@pytest.mark.parametrize(("group", "create"), [("hash", HASHES), ("json", DOCUMENTS)])
def test_every_write_of_the_indexed_type_waits_and_no_read_does(group, create):
    for spec in TABLE.specs:
        if spec.group == group and not spec.subcommands and "|" not in spec.name:
            node, _lags = behind_elsewhere(create)
            args = [spec.name.encode(), b"k:1", *[b"1"] * (spec.arity_min - 2)]
            assert is_held(node, args) == spec.is_write, spec.name


def test_held_writer_goes_on_slowly_even_if_the_index_never_catches_up():
    node, lags = behind_elsewhere(HASHES)
    began_s = node.now_s
    assert node.say("HSET k:1 n 1", "HSET k:2 n 1") == 1
    assert node.now_s - began_s == pytest.approx(2 * index_writers.CHEAP_WAIT_SECONDS, abs=0.1)
    node.replica.index_writers._buckets[node.updater().id].tokens_ms = 0
    began_s = node.now_s
    node.fill(100)
    assert 0 < node.now_s - began_s < index_writers.CHEAP_WAIT_SECONDS
    lags.clear()
    node.until(lambda: not node.replica.status.checks_each_write())


@pytest.mark.parametrize(("key_ms", "seconds"), [(20, 3.2), (1000, index_writers.WAIT_SECONDS_MAX)])
@pytest.mark.parametrize(
    "lines",
    [
        ["MULTI", *(f"JSON.SET {n} $ 1" for n in range(10)), "EXEC"],
        ["JSON.MSET " + " ".join(f"{n} $ 1" for n in range(10))],
    ],
)
def test_writes_of_many_keys_wait_in_proportion_to_their_indexing_time(monkeypatch, lines, key_ms, seconds):
    node, _lags = behind_elsewhere(DOCUMENTS)
    monkeypatch.setattr(type(node.updater()), "key_ms", key_ms)
    assert all(is_held(node, *lines) for _ in range(4))
    began_s = node.now_s
    node.until(lambda: node.db.key_count)
    assert node.now_s - began_s == pytest.approx(seconds, abs=0.1)


def test_load_of_long_texts_is_admitted_in_parts_and_keeps_the_backlog_short():
    node = IndexedNode(HASHES, COUNT)
    node.replica.runner.scheduler.budget_ns = 0
    node.replica.indexing.tick()
    node.fill(250, lambda _number: f"s {TEXT}")
    node.until(lambda: node.replica.status.slows_indexed_writes and len(node.updater().index.current) > 10)
    node.submit(*([b"HSET", b"k:new%d" % number, b"s", TEXT.encode()] for number in range(600)))
    lags_ms = []
    node.until(lambda: lags_ms.append(node.updater().backlog_ms) or len(node.client.replies) == 600)
    assert indexing.SLOW_MS < max(lags_ms) < 1.2 * indexing.STOP_MS
    assert max(entry.payload.count(b"k:new") for entry in node.driver.log) < 50
    assert node.say(COUNT, peer=node.peer()) == [850]


def test_query_behind_few_long_texts_holds_nobody_and_is_not_told_to_narrow_itself():
    node = IndexedNode(HASHES, COUNT)
    node.replica.runner.scheduler.budget_ns = 0
    node.fill(100, lambda number: f"n {number} s {TEXT}")
    node.submit("FT.SEARCH i @n:[7,7] NOCONTENT")
    assert node.say("SET a b", "GET a", peer=node.peer()) == b"b"
    assert not node.client.replies
    node.now_s += reading.WAIT_MS / 1000 + 1
    node.until(lambda: node.client.replies)
    assert plain(node.client.taken()) == [f"LOADING {reading.BUILDING}"]
    assert node.say("FT.SEARCH i @n:[7,7] NOCONTENT") == [1, b"k:7"]


def test_setting_ends_the_slowing_and_releases_the_writers():
    node, _lags = behind_elsewhere(HASHES)
    assert is_held(node, "HSET k:1 n 1")
    node.say("CONFIG SET flow-control no", peer=node.peer())
    node.until(lambda: not node.replica.holds.sessions(Hold.INDEX))
    node.replica.index_writers.check()
    assert not node.replica.status.slows_indexed_writes
    assert not is_held(node, "HSET k:2 n 1")


def test_write_that_a_pause_holds_is_not_charged_to_its_index():
    node, _lags = behind_elsewhere(HASHES)
    bucket = node.replica.index_writers._buckets[node.updater().id]
    bucket.tokens_ms = 1
    node.replica.pauses.pause(2**62, writes_only=True)
    node.send(writer := node.peer(), "HSET k:1 n 1")
    assert (writer.holds, bucket.tokens_ms) == ((Hold.PAUSE,), 1)
    node.replica.pauses.unpause()
    assert bucket.tokens_ms < 1


def test_lag_of_an_index_is_reported():
    node = IndexedNode(HASHES, COUNT)
    node.replica.runner.scheduler.budget_ns = 0
    assert node.replica.this_node.index_backlog_ms() == 0
    node.fill(250, lambda _number: f"s {TEXT}")
    node.until(lambda: node.replica.this_node.index_backlog_ms() == node.updater().backlog_ms > 0)


def test_first_build_slows_nobody():
    node = IndexedNode()
    node.fill(250, lambda _number: f"s {TEXT}")
    node.replica.runner.scheduler.budget_ns = 0
    node.say(HASHES)
    for _ in range(20):
        node.replica.indexing.tick()
        next_slices(node)
    assert node.updater().backlog_ms > indexing.SLOW_MS
    assert not node.replica.status.slows_indexed_writes


def test_many_indexes_share_one_scan_and_are_not_visited_while_idle(monkeypatch):
    node = IndexedNode(*(f"FT.CREATE i{n} PREFIX 1 k:{n:02} SCHEMA n NUMERIC" for n in range(40)))
    node.fill(1000)
    node.replica.indexing.tick()
    indexes, scanned = node.db.indexes, []
    covering = indexes.covering
    monkeypatch.setattr(indexes, "covering", lambda key: scanned.append(key) or covering(key))
    for _ in range(2):
        node.work_in_background()
    assert len(scanned) == 1000
    assert_indexes_equal_fresh_ones(node.machine)

    written = node.updater(b"i17")
    for updater in indexes.by_definition.values():
        if updater is not written:
            vars(updater).clear()
    node.say("HSET k:17x n 1", "SET other 1")
    node.work_in_background()
    node.eviction.tick()
    assert not node.replica.indexing.is_behind()
    assert node.say("FT.SEARCH i17 * LIMIT 0 0") == [12]

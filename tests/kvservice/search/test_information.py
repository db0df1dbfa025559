"""FT.INFO counts what a query would find once an index is built, and otherwise reports the progress."""

from itertools import count

import pytest

from kvservice.commands.search import information, reading
from kvservice.dispatch.indexes import queries
from tests.kvservice.search.indexed_node import IndexedNode, plain
from tests.kvservice.search.test_index_users import FORMS

CREATE = "FT.CREATE i PREFIX 1 k: SCHEMA n NUMERIC s TEXT"
COUNT = "FT.SEARCH i * LIMIT 0 0"
INFO = [b"FT.INFO", b"i"]
KEYS = 100
WRITES = ["MULTI", *(f"HSET k:{number} n {number}" for number in range(KEYS)), "EXEC"]


@pytest.fixture(autouse=True)
def few_keys_are_a_backlog(monkeypatch):
    monkeypatch.setattr(information, "CAUGHT_UP_KEYS", KEYS // 10)
    monkeypatch.setattr(queries, "CAPTURED_KEYS_MAX", KEYS // 10)


def progress_in(reply):
    """Return num_docs and indexing from a reply of FT.INFO, which may be inside others."""
    if isinstance(reply, dict):
        reply = plain([part for pair in reply.items() for part in pair])
    if "num_docs" in reply:
        return reply[reply.index("num_docs") + 1], reply[reply.index("indexing") + 1]
    return progress_in(reply[-1])


@pytest.mark.parametrize("form", ["alone", "transaction", "script", "txn"])
def test_built_index_counts_all_acknowledged_writes_on_every_route(form):
    node = IndexedNode(CREATE, COUNT)
    node.client.is_trusted = True
    node.say(*WRITES)
    assert progress_in(node.say(*FORMS[form](INFO))) == (KEYS, 0)


def test_expired_key_is_not_counted():
    node = IndexedNode(CREATE, "HSET k:1 n 1", "HSET k:2 n 2", "PEXPIRE k:2 50", COUNT)
    node.driver.now_ms += 100
    assert progress_in(node.say(INFO)) == (1, 0)


def test_long_build_is_reported_without_a_wait():
    node = IndexedNode(CREATE)
    node.say(*WRITES)
    assert progress_in(node.say(INFO)) == (0, 1)


def test_progress_is_reported_where_a_query_would_give_up_before_its_view(monkeypatch):
    monkeypatch.setattr(reading, "BACKLOG_MAX", KEYS // 10)
    node = IndexedNode(CREATE, COUNT)
    node.say(*WRITES)
    assert progress_in(node.say("MULTI", INFO, "EXEC")) == (0, 1)
    monkeypatch.setattr(node.replica.indexing, "start", lambda: None)
    node.submit(INFO)
    node.turn()
    assert not node.client.replies
    node.now_s += reading.WAIT_MS / 1000
    node.until(lambda: node.client.replies)
    assert progress_in(plain(node.client.taken())) == (0, 1)


def test_progress_is_reported_if_the_view_does_not_open_in_time():
    node = IndexedNode(CREATE, COUNT)
    node.fill(1, lambda _number: "s " + "a," * 100_000)
    ticks = count()
    node.machine.context.index_limits.now_s = node.replica.queries._now = lambda: next(ticks) / 100
    assert progress_in(node.say(INFO)) == (0, 1)

"""Scripts that query and write index each key a few times at most, however often they pause."""

from random import Random

import pytest

from kvservice.dispatch.indexes.queries import WITHDRAWN_KEYS_MAX
from kvservice.keyspace.pausing import PIECE
from kvservice.search.content import Index
from tests.kvservice.dispatch.slicing.long_work import next_slices
from tests.kvservice.search.indexed_node import IndexedNode, assert_indexes_equal_fresh_ones, plain

COUNT = 40
CREATE = "FT.CREATE i PREFIX 1 k: SCHEMA n NUMERIC"
QUERY = "FT.SEARCH i * LIMIT 0 0"
INSERT = b"local n = redis.call('FT.SEARCH', 'i', '*', 'LIMIT', 0, 0)[1] redis.call('HSET', 'k:' .. n, 'n', n) "
PAUSE = b"redis.call('JSON.MGET', 'none', ('a'):rep(%d)) " % PIECE
"""A command that always pauses. Lua itself pauses by the clock."""


def script(body):
    return [b"EVAL", body, b"0"]


def pausing_node():
    node = IndexedNode(CREATE)
    node.work_in_background()
    node.replica.router.scripts.is_slice_over = lambda: True
    node.replica.router.scripts.pause_seconds = 0.001
    return node


@pytest.mark.parametrize("has_reader", [False, True])
@pytest.mark.parametrize("form", ["pipeline", "clients", "loop", "transaction"])
def test_scripts_that_query_and_insert_do_not_index_their_keys_again_after_each_pause(form, has_reader, monkeypatch):
    node, stored, store = pausing_node(), [], Index.store
    monkeypatch.setattr(Index, "store", lambda *args: stored.append(args[1]) or store(*args))
    one = script(INSERT + PAUSE)
    pipelines = {
        "pipeline": [[one] * COUNT],
        "clients": [[one]] * COUNT,
        "loop": [[script(b"for _ = 1, %d do %b end" % (COUNT, INSERT + PAUSE))]],
        "transaction": [["MULTI", *[one] * COUNT, "EXEC"]],
    }
    for commands in pipelines[form]:
        node.submit(*commands, peer=node.peer())
    reader, pauses = node.peer(), 0
    node.turn()
    while node.replica.router.scripts.has_calls:
        if has_reader and not reader.pending:
            node.submit(QUERY, peer=reader)
        node.replica.indexing.tick()
        next_slices(node)
        pauses += 1
    node.until(lambda: not (reader.pending or node.driver.queued))
    assert node.say(QUERY) == [COUNT]
    assert all(reply in ([0], [COUNT]) for reply in plain(reader.replies))
    assert pauses >= COUNT
    # Once in the draft, once when that is withdrawn, and once for the entry.
    repeated = {key for key in stored if stored.count(key) > 3}
    assert len(repeated) <= (WITHDRAWN_KEYS_MAX if has_reader else 0)


@pytest.mark.parametrize("seed", range(30))
def test_paused_script_and_other_clients_each_find_their_own_keys_however_it_ends(seed):
    node, random = pausing_node(), Random(seed)
    node.fill(3)
    scripts, writer, keys, body = node.replica.router.scripts, node.peer(), {0, 1, 2}, b""
    for _ in range(20):
        number, chance = random.randrange(8), random.random()
        if chance < 0.02:
            body += b"redis.call('SWAPDB', 0, 1) " + PAUSE + b"redis.call('SWAPDB', 0, 1) "
        elif chance < 0.4:
            body += b"redis.call('HINCRBY', 'k:%d', 'n', 1) " % number
            keys.add(number)
        elif chance < 0.6:
            body += b"redis.call('DEL', 'k:%d') " % number
            keys.discard(number)
        else:
            body += b"assert(redis.call('FT.SEARCH', 'i', '*')[1] == %d) " % len(keys)
        body += PAUSE
    ending = ("commit", "kill", "drop")[seed % 3]
    node.submit(script(body + (b"return 1" if ending == "commit" else b"while true do end")), peer=writer)
    node.turn()
    for _ in range(15):
        node.replica.indexing.tick()
        next_slices(node)
        if random.random() < 0.2:
            assert node.say("MULTI", QUERY, "EXEC") == [[3]]
    assert scripts.is_running
    if ending == "drop":
        scripts.drop()
    elif ending == "kill":
        scripts.kill("SCRIPT KILL")
    node.until(lambda: writer.replies or ending == "drop")
    node.work_in_background()
    assert not node.updater().has_work
    assert_indexes_equal_fresh_ones(node.machine)
    assert (writer.replies == [1]) == (ending == "commit")
    assert node.say(QUERY) == [len(keys) if ending == "commit" else 3]

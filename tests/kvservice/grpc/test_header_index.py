"""The index in the header of a response is that of the state which was read, however late the response is built."""

import asyncio

import pytest

from kvservice.grpc.fast_path import BatchedCall
from kvservice.grpc.session import ApiSession
from redan.kv.v1 import kv_pb2
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1
from tests.kvservice.dispatch.slicing.long_work import next_slices
from tests.kvservice.grpc.every_call import call
from tests.kvservice.grpc.local_node import serving
from tests.kvservice.grpc.test_read_modes import reads_of
from tests.kvservice.search.indexed_node import IndexedNode

COUNT = 3000
READS = {
    "a short read": "LLEN list",
    "a walk": "KEYS k:*",
    "a long reply": "LRANGE list 0 -1",
    "a query": "FT.SEARCH i * SORTBY n LIMIT 0 10000 RETURN 1 n",
    "a script": "EVAL_RO return(redis.call('LLEN','list')) 0",
    "a script that could write": "EVAL return(redis.call('LLEN','list')) 0",
}


def count_in(reply):
    """Return how many keys or elements a read has seen."""
    if hasattr(reply, "resp2"):
        return reply.resp2[0]
    return reply if isinstance(reply, int) else len(reply)


def session_on(node):
    session = ApiSession(
        node.replica.machine,
        node.replica.this_node,
        node.replica.ids,
        node.replica.timers,
        node.replica.connections,
        "127.0.0.1:1",
        asyncio.get_running_loop(),
    )
    session.begin(b"default")
    return session


@pytest.mark.parametrize("in_rounds", [False, True])
@pytest.mark.parametrize("name", READS)
async def test_index_of_a_read_includes_exactly_the_writes_that_it_has_seen(name, in_rounds):
    node = IndexedNode("FT.CREATE i PREFIX 1 k: SCHEMA n NUMERIC")
    node.fill(COUNT)
    node.say([b"RPUSH", b"list", *[b"x"] * COUNT])
    node.work_in_background()
    node.driver.reads_at_once, node.replica.runner.scheduler.budget_ns = not in_rounds, 0
    counts = {node.machine.index: COUNT}
    submitted = session_on(node).submit([READS[name].encode().split()])
    for count in range(COUNT + 1, 2 * COUNT):
        if submitted.replies.done():
            break
        node.turn()
        node.submit(f"HSET k:new{count} n 1", "RPUSH list x", peer=node.peer())
        node.turn()
        node.commit()
        counts[node.machine.index] = node.db.key_count - 1
        node.end_round()
        next_slices(node)
    assert count_in(submitted.replies.result()[0]) == counts[submitted.index]


@pytest.mark.parametrize("read", ["MGET brief n", "KEYS *", "FT.SEARCH i *"])
async def test_index_of_a_read_that_runs_within_an_entry_leaves_that_entry_out(read):
    node = IndexedNode(
        "FT.CREATE i PREFIX 1 k: SCHEMA n NUMERIC", "SET brief v PX 1", "HSET k:brief n 1", "PEXPIRE k:brief 1"
    )
    node.driver.now_ms += 2
    index = node.machine.index
    submitted = session_on(node).submit([read.encode().split()])
    assert not submitted.replies.done(), "it has met a key that is due, and waits for an entry"
    node.submit("SET n 1", peer=node.peer())
    node.until(submitted.replies.done)
    assert (submitted.index, node.machine.index) == (index, index + 1)


async def test_each_batch_of_a_pipeline_has_its_own_index():
    node = IndexedNode()
    node.say([b"RPUSH", b"list", *[b"x"] * COUNT])
    node.replica.runner.scheduler.budget_ns, session = 0, session_on(node)
    node.driver.reads_at_once, first = False, node.machine.index
    long = session.submit([[b"LRANGE", b"list", b"0", b"-1"]])
    node.turn()
    short = session.submit([[b"LLEN", b"list"]])
    node.end_round()
    node.submit("RPUSH list x", peer=node.peer())
    node.turn()
    node.commit()
    node.end_round()
    assert not long.replies.done()
    node.until(short.replies.done)
    assert (long.index, short.index, short.replies.result()) == (first, first + 1, [COUNT + 1])


@pytest.mark.parametrize("read", READS)
async def test_index_of_a_batch_that_runs_in_parts_includes_its_own_write(read):
    node = IndexedNode("FT.CREATE i PREFIX 1 k: SCHEMA n NUMERIC")
    node.fill(COUNT)
    node.say([b"RPUSH", b"list", *[b"x"] * COUNT])
    node.work_in_background()
    before = node.machine.index
    commands = [READS[read].encode().split(), *[[b"GET", b"other"]] * COUNT, [b"SET", b"written", b"1"]]
    submitted = session_on(node).submit(commands)
    node.until(submitted.replies.done)
    assert submitted.index == node.machine.index > before


async def test_index_of_a_forwarded_read_leaves_out_what_the_follower_has_applied_since():
    cluster = cluster_led_by_n1()
    leader, follower = cluster.nodes["n1"], cluster.nodes["n2"]
    leader.send(leader.peer(), "SET k 1")
    cluster.settle()
    index = follower.machine.index
    submitted = session_on(follower).submit([[b"GET", b"k"]])
    cluster.turn()
    for link in cluster.links:
        link.carry()
    cluster.turn()
    cluster.end_rounds()
    leader.send(leader.peer(), "SET k 2")
    cluster.turn()
    cluster.commit()
    cluster.learn("n2")
    assert not submitted.replies.done()
    cluster.settle()
    assert (submitted.replies.result(), submitted.index) == ([b"1"], index)


@pytest.mark.parametrize("is_front", [pytest.param(True, marks=pytest.mark.uncompiled), False])
async def test_every_read_call_reports_the_index_at_which_it_ran(monkeypatch, is_front):
    complete, answer = ApiSession.complete, BatchedCall.answer

    def complete_and_apply_more(session, submission, replies):
        complete(session, submission, replies)
        node.machine.index += 1

    def apply_more_and_answer(batched, reply, index):
        node.machine.index += 1
        answer(batched, reply, index)

    async with serving(grpc_front=is_front) as (node, client):
        await client.kv.Set(kv_pb2.SetRequest(key=b"text", value=b"old"))
        requests = await reads_of(client, kv_pb2.READ_MODE_LINEARIZABLE)
        index = node.machine.index
        monkeypatch.setattr(ApiSession, "complete", complete_and_apply_more)
        if is_front:
            monkeypatch.setattr(BatchedCall, "answer", apply_more_and_answer)
        for name, request in requests.items():
            assert (name, (await call(client.channel, name, request)).header.index) == (name, index)
            node.machine.index = index

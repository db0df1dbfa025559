"""The long reads of a transaction work on copies: they see its state, and hold no other client."""

from __future__ import annotations

from random import Random

import pytest

from kvservice.commands.internal import txn
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_resp2, encode_resp3
from kvservice.protocol.reply import NULL_ARRAY, OK, ErrorReply
from kvservice.state_machine.machine import Machine
from tests.harness.inprocess import InProcess
from tests.kvservice.commands.long_calls import IN_ANY_ORDER, IN_ORDER, NEWER, filling
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1
from tests.kvservice.dispatch.slicing.test_long_replies import ALL, TEXTS, finish, move
from tests.kvservice.dispatch.slicing.test_turn_budget import FRONTS
from tests.kvservice.fake_node import FakeNode
from tests.kvservice.gateway.paired_nodes import SteppedNode

FILL = "RPUSH list " + b" ".join(TEXTS).decode()
CHANGES = ("HSET hash m5 other", "LSET list 500 1", "ZREMRANGEBYRANK zset 9 19", "XDEL stream 300-1", "SADD set new")


def filled(**settings):
    """Return a node with a long list, whose time budget allows one step per slice."""
    node = FakeNode(**settings)
    node.run(node.peer(), FILL)
    node.replica.runner.scheduler.budget_ns = 0
    return node


def assert_replay_agrees(node):
    follower = Machine(TABLE, 16, Random)
    for entry in node.driver.log:
        follower.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        follower.replay(entry.payload)
        follower.end_entry()
    assert follower.is_equal(node.machine)


@pytest.mark.parametrize("at_once", [True, False])
@pytest.mark.parametrize(
    ("lines", "expected", "entries"),
    [
        ([ALL], [TEXTS], 0),
        (["LLEN list", ALL, "LINDEX list 2500", ALL], [3000, TEXTS, TEXTS[2500], TEXTS], 0),
        ([ALL, "SELECT 1", ALL, "SELECT 0", ALL], [TEXTS, OK, [], OK, TEXTS], 1),
        (["RPUSH list a", ALL, "RPOP list", ALL], [3001, [*TEXTS, b"a"], b"a", TEXTS], 1),
    ],
)
def test_long_reads_of_a_transaction_do_not_see_writes_that_overtake_them(at_once, lines, expected, entries):
    node = filled()
    one, other = node.peer(), node.peer()
    node.driver.reads_at_once = at_once
    before = len(node.driver.log)
    node.send(one, "MULTI", *lines, "EXEC")
    move(node)
    assert len(node.driver.log) - before <= entries
    node.send(one, "LLEN list")
    assert node.run(other, "LSET list 2500 other", "DEL list") == [OK, 1]
    assert not any(isinstance(reply, list) for reply in one.replies)
    assert finish(node) > 10
    assert one.taken()[-2:] == [expected, 0]
    assert (one.pending, one.holds) == (0, ())
    assert_replay_agrees(node)


@pytest.mark.slow
@pytest.mark.parametrize("protocol", [2, 3])
def test_every_long_read_has_the_same_reply_in_a_random_transaction_as_at_once(protocol):
    node, model, rng = FakeNode(), InProcess(), Random(protocol)
    peer = node.peer()
    node.connections.submit(peer, filling(), None)
    finish(node)
    model.send(filling())
    peer.fd, peer.protocol = 100, protocol
    encode = encode_resp2 if protocol == 2 else encode_resp3
    # The model has another clock.
    reads = [line for line in IN_ORDER + IN_ANY_ORDER + NEWER if not TABLE.spec_for(line.encode().split()).shows_time]
    rng.shuffle(reads)
    for first in range(0, len(reads), 6):
        lines = [*reads[first : first + 6], *rng.sample(CHANGES, rng.randrange(3))]
        rng.shuffle(lines)
        node.send(peer, "MULTI", *lines, "EXEC")
        finish(node)
        assert encode(peer.taken()[-1:]) == encode([[*map(model.say, lines)]]), lines
    assert_replay_agrees(node)


@pytest.mark.parametrize("has_front", FRONTS)
@pytest.mark.parametrize("writes", [[], ["INCR n"]])
def test_client_on_a_socket_gets_the_long_reply_of_a_transaction_after_other_clients_have_run(has_front, writes):
    stepped = SteppedNode(has_front=has_front)
    one, other = stepped.connect(), stepped.connect()
    stepped.node.run(stepped.node.peer(), FILL)
    lines = ["MULTI", *writes, "LLEN list", ALL, *writes, "LLEN list", "EXEC", "LLEN list"]
    one.send([line.encode().split() for line in lines])
    stepped.settle()
    assert stepped.ask(other, "DEL list") == b":1\r\n"
    early = one.taken()
    assert b"t2999" not in early
    finish(stepped.node)
    stepped.turn()
    replies = [*[1] * len(writes), 3000, TEXTS, *[2] * len(writes), 3000]
    assert early + one.taken() == b"+OK\r\n" + b"+QUEUED\r\n" * len(replies) + encode_resp2([replies, 3000])
    stepped.close()


@pytest.mark.parametrize("is_changed", [False, True])
def test_watch_decides_whether_the_long_read_of_a_transaction_runs(is_changed):
    node = filled()
    peer = node.peer()
    node.run(peer, "WATCH key")
    node.run(node.peer(), "SET key 1" if is_changed else "SET other 1")
    node.send(peer, "MULTI", ALL, "EXEC")
    assert (finish(node) > 10) != is_changed
    assert peer.taken()[-1] == (NULL_ARRAY if is_changed else [TEXTS])
    assert_replay_agrees(node)


def test_blocked_client_is_served_by_a_transaction_before_its_long_reply_is_built():
    node = filled()
    blocked, peer = node.peer(), node.peer()
    node.run(blocked, "BLPOP queue 0")
    node.run(peer, "MULTI", "RPUSH queue job", ALL, "EXEC")
    assert blocked.taken() == [[b"queue", b"job"]]
    assert_replay_agrees(node)


@pytest.mark.parametrize("word", [txn.PRESENT, txn.ABSENT])
def test_long_read_in_either_branch_of_a_txn_is_overtaken_by_a_write(word):
    node, replies = filled(), []
    read = ALL.encode().split()
    command = txn.composed([txn.Comparison(word, b"list")], [TABLE.spec_for(read)], [read], [[b"PING", b"no"], read])
    node.replica.client.ask(0, [command], replies.extend)
    assert (node.run(node.peer(), "DEL list"), replies) == ([1], [])
    finish(node)
    assert replies == [[1, [TEXTS]] if word == txn.PRESENT else [0, [b"no", TEXTS]]]


def test_error_of_a_long_read_takes_only_its_own_place_in_a_transaction():
    node = filled()
    peer = node.peer()
    node.send(peer, "MULTI", "SORT_RO list", ALL, "EXEC")
    finish(node)
    error, texts = peer.taken()[-1]
    assert (type(error), texts) == (ErrorReply, TEXTS)
    counted = [node.stats.of(TABLE.by_name[name]) for name in (b"SORT_RO", b"LRANGE", b"EXEC")]
    assert [(each.calls, each.failed) for each in counted] == [(1, 1), (1, 0), (1, 0)]


def test_long_reads_of_a_transaction_are_refused_once_their_replies_exceed_the_limit():
    node = filled()
    peer = node.peer()
    node.machine.replies.bytes_max = 10 * node.machine.databases[0].peek(b"list").cost
    node.send(peer, "MULTI", *["LRANGE list 0 -1"] * 100, "EXEC")
    node.replica.runner.scheduler.budget_ns = 1 << 60
    finish(node)
    replies = peer.taken()[-1]
    assert TEXTS in replies
    assert sum(len(encode_resp2([reply])) for reply in replies) < 2 * node.machine.replies.bytes_max
    assert {reply.cause.reason for reply in replies if reply != TEXTS} == {"REPLIES_TOO_LARGE"}


def test_transaction_makes_no_more_copies_than_the_limit_of_replies_allows():
    node = filled()
    machine = node.machine
    machine.replies.bytes_max = machine.replies.left = 3 * machine.databases[0].peek(b"list").cost
    assert len(machine.context.start_all([ALL.encode().split()] * 10).inside.long_reads) == 4


def test_building_the_long_replies_of_a_transaction_stops_when_its_client_disconnects():
    node = filled()
    peer = node.peer()
    node.send(peer, "MULTI", ALL, ALL, "EXEC")
    peer.is_closed = True
    assert finish(node) < 15
    assert peer.pending == 0


@pytest.mark.parametrize("write", ["INCR n", "APPEND text a"])
def test_client_of_a_follower_gets_the_long_replies_of_its_transaction(write):
    cluster = cluster_led_by_n1()
    follower = cluster.nodes["n2"]
    peer = follower.peer()
    follower.send(peer, FILL, "MULTI", write, ALL, "DEL list", "EXEC")
    for _ in range(50):
        cluster.settle()
        cluster.pass_time()
    assert peer.taken()[-1] == [1, TEXTS, 1]

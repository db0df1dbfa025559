"""Transactions, blocking pops and other databases: the front and the general path give the same log and replies."""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands, encode_resp2, encode_resp3
from kvservice.protocol.reply import NULL_ARRAY, OK, PONG, Coordinate, MapReply, PairsReply, SetReply
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.spec_table import encode_reply
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.errors import OutcomeUnknown
from replication.feature_level import NEWEST_LEVEL, OLDEST_SERVING_LEVEL
from tests.harness.sizes import sized
from tests.kvservice.gateway.paired_nodes import SteppedNode
from tests.kvservice.state_machine.snapshot_copies import loaded_from

WRITES = (
    "SET {s} {n}", "set {s} a*b PX 700", "APPEND {s} x", "INCR {s}", "DEL {l} {s}", "MSET {s} 1 {s} 2", "SET {l} text",
    "RPUSH {l} {n}", "lpush {l} {n} {n}", "RPUSH {l} {n}", "LPOP {l}", "ZADD {z} {n} m{n}", "ZADD {z} 1.5 m",
    "HSET {h} a 1 b 2 c 3 d 4 e {n}", "EXPIRE {h} 1", "SADD set {n} m", "SPOP set 2", "XADD x * f v", "UNLINK {l} {z}",
    "ZPOPMIN {z} 2",
)  # fmt: skip
READS = (
    "GET {s}", "GET grown", "MGET {s} {l}", "HGETALL {h}", "LRANGE {l} 0 -1", "LRANGE long 0 -1", "SMEMBERS set",
    "ZREVRANGE {z} 0 9 WITHSCORES", "HGET {s} f", "PTTL {s}",
)  # fmt: skip
POPS = (
    "BRPOP {l} 0", "blpop {l} {l} 1", "BZPOPMIN {z} 0.5", "BZPOPMAX {z} {z} 0", "BRPOP {l} soon",
    "XREADGROUP GROUP g c{n} COUNT 2 BLOCK 500 STREAMS x >", "xreadgroup group g block count 1 streams x >",
    "XREADGROUP GROUP none c COUNT 1 BLOCK 0 STREAMS x >",
)  # fmt: skip
MOVES = ("BRPOPLPUSH {l} {l} 1", "BLMOVE {l} {l} LEFT RIGHT 1")
SETTINGS = ("maxmemory 1", "maxmemory 1gb", "maxmemory 1gb", "maxmemory 0", "notify-keyspace-events KA")


@pytest.fixture
def make_node():
    nodes = []

    def make(**options):
        nodes.append(SteppedNode(**options))
        return nodes[-1]

    yield make
    for node in nodes:
        node.close()


def some(rng, templates):
    keys = {name: f"{name}{rng.randrange(2)}" for name in "slzh"}
    return [word.format(n=rng.randrange(99), **keys).encode() for word in rng.choice(templates).split()]


def some_input(rng, pops):
    """Return what a client sends at once. Reads before a write are left out: only the front answers them early."""

    def transaction(templates):
        inside = [some(rng, templates) for _ in range(rng.choice([0, 1, 2, 2, 5, 70]))]
        return [[rng.choice([b"MULTI", b"multi"])], *inside, [rng.choice([b"EXEC", b"exec"])]]

    match rng.randrange(12):
        case 0 | 1 | 2:
            return [some(rng, pops)]
        case 3 | 4:
            return transaction(WRITES + READS)
        case 5:
            return transaction(READS)
        case 6:
            return [some(rng, WRITES), *transaction(WRITES + READS), *transaction(READS), some(rng, READS)]
        case 7:
            return transaction(WRITES + POPS + ("NOSUCH",))
        case 8:
            return [some(rng, ("WATCH {s} {l}", "SELECT 0", "SELECT 0", "SELECT 1"))]
        case 9:
            return [some(rng, READS)]
    return [some(rng, WRITES), some(rng, WRITES + READS)]


def run_story(member, seed):
    """Yield, after each step of random traffic, all that can be seen of a node."""
    rng, node, walk, leaving = Random(seed), member.node, None, []
    # The two servers measure parts separately, so only first parts end at the same command.
    node.replica.pipeline_parts.learn = lambda *_arguments, **_options: None
    operator, subscriber, *clients = [member.connect() for _ in range(10)]
    member.ask(operator, "APPEND grown a", "APPEND grown b", "RPUSH long" + " e" * 1100)
    member.ask(operator, "XGROUP CREATE x g 0 MKSTREAM")
    member.ask(subscriber, "PSUBSCRIBE __key*")
    for client in clients[::2]:
        member.ask(client, "HELLO 3")
    for _ in range(150):
        idle = [client for client in clients if not (client.connection.holds or client.connection.has_batched_pop)]
        senders = rng.sample(idle, min(len(idle), rng.randint(1, 3)))
        for client in senders:
            # A move that is refused uses up the name of a wait only in the front, and the logs would differ in that.
            commands = some_input(rng, POPS if node.config.maxmemory == 1 else POPS + MOVES)
            client.send(commands)
            if commands[0][0].upper().startswith((b"B", b"XREADGROUP")) and rng.random() < 0.3:
                if rng.random() >= 0.3:
                    client.send([[b"PING"]])
                elif commands[0][0] in (b"BRPOPLPUSH", b"BLMOVE"):
                    leaving.append(client)
                else:
                    client.leave()
        member.turn()
        # The end of a move is logged at once, and the front notices a closed connection a turn earlier.
        while leaving:
            leaving.pop().leave()
        if rng.random() < 0.1:
            # The proposed entry is applied all the same, but as ordinary calls.
            node.lead("n1", node.driver.term + 1, is_leader=True)
        member.settle()
        snapshot = None
        if walk is None:
            walk = node.machine.begin_walk()
        elif rng.random() < 0.2:
            while walk.next_slice(1000) is not None:
                pass
            snapshot, walk, node.machine.snapshot = walk.digest, None, None
        node.driver.now_ms += rng.choice([0, 10, 400])
        member.ask(operator, "CONFIG SET " + rng.choice(SETTINGS) if rng.random() < 0.1 else "DEL none")
        received = [client.taken() for client in (subscriber, *clients)]
        yield node.driver.log[-6:], received, node.machine.digests.value, snapshot
        clients = [member.connect() if client.connection.is_closed else client for client in clients]


def counted(node):
    # An internal command shares the counts of the one that it stands for, and is listed only once Python has run it.
    stats = {spec.counts_as or spec: each for spec, each in node.node.stats.commands.items()}
    return {spec.name: (each.calls, each.failed) for spec, each in stats.items() if each.calls and spec.is_data}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "level"), [*[(seed, NEWEST_LEVEL) for seed in range(sized(2, 5))], (5, OLDEST_SERVING_LEVEL)]
)
def test_front_and_general_path_give_same_log_and_replies_for_random_traffic(make_node, seed, level):
    front, python = make_node(has_front=True, level=level), make_node(has_front=False, level=level)
    for step, (ours, expected) in enumerate(zip(run_story(front, seed), run_story(python, seed), strict=True)):
        assert ours == expected, step
    assert counted(front) == counted(python)
    follower = Machine(TABLE, len(front.node.machine.databases), Random)
    follower.tables.of(FeatureLevel).raise_to(level)
    for entry in front.node.driver.log:
        follower.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        follower.replay(entry.payload)
        follower.end_entry()
    assert follower.is_equal(front.node.machine)


def run_scripts(node, seed):
    """Yield the log and the replies after each random script, which may come in pieces and in any session state."""
    rng, clients = Random(seed), [node.connect() for _ in range(3)]
    node.ask(clients[0], "ACL SETUSER limited on nopass ~a* +@all")
    states = ("MULTI", "EXEC", "EXEC", "SELECT 1", "HELLO 3", "AUTH limited x", "RESET", "CLIENT TRACKING ON", "INCR a")
    bodies = (b"return redis.call('INCR', KEYS[1])", b"return {KEYS[1], false}", b"error('no')", b"0" * 40)
    for _ in range(300):
        client = rng.choice(clients)
        if rng.random() < 0.3:
            client.send([rng.choice(states).encode().split()])
        name = rng.choice([b"EVAL", b"eval", b"eval", b"Eval", b"EVALSHA", b"fcall", b"EVAL_RO"])
        args = [name, rng.choice(bodies), rng.choice([b"1", b"1", b"2"]), rng.choice([b"a", b"b"])]
        data = encode_commands([args[: rng.choice([2, 4, 4, 4])]] * rng.choice([1, 1, 1, 2]))
        cut = rng.choice([0, 0, rng.randrange(len(data))])
        for piece in filter(None, (data[:cut], data[cut:])):
            client.send_bytes(piece)
        node.settle()
        yield node.node.driver.log[-3:], [each.taken() for each in clients]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(sized(1, 3)))
def test_front_and_general_path_give_same_log_and_replies_for_random_scripts(make_node, seed):
    front, python = make_node(has_front=True), make_node(has_front=False)
    for step, (ours, expected) in enumerate(zip(run_scripts(front, seed), run_scripts(python, seed), strict=True)):
        assert ours == expected, step
    assert counted(front) == counted(python)


@pytest.mark.parametrize("db", [0, 3])
def test_compiled_resp_server_handles_transactions_and_blocking_pops_without_python(make_node, db):
    node = make_node(has_front=True)
    client = node.connect()
    node.ask(client, f"SELECT {db}")
    before = client.connection.parsed_bytes
    queued = b"+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n"
    assert node.ask(client, "MULTI", "HSET h f v", "EXPIRE h 9", "EXEC") == queued + b":1\r\n:1\r\n"
    assert node.ask(client, "MULTI", "HGETALL h", "GET k", "EXEC") == queued + b"*2\r\n$1\r\nf\r\n$1\r\nv\r\n$-1\r\n"
    assert node.ask(client, "LPUSH q a", "ZADD z 7 m") == b":1\r\n:1\r\n"
    assert node.ask(client, "BRPOP q 2") == b"*2\r\n$1\r\nq\r\n$1\r\na\r\n"
    assert node.ask(client, "BZPOPMIN z 5") == b"*3\r\n$1\r\nz\r\n$1\r\nm\r\n$1\r\n7\r\n"
    assert client.connection.parsed_bytes == before
    assert node.node.machine.databases[db].key_count == 1


@pytest.mark.parametrize("rest", [b"\rE\rE", b"xx$x", b"  *"])
@pytest.mark.parametrize("has_front", [True, False])
def test_broken_input_after_a_name_without_a_line_end_is_refused_at_once(make_node, rest, has_front):
    node = make_node(has_front=has_front)
    client = node.connect()
    client.send_bytes(b"*3\r\n$6\r\nEXPIRE" + rest + b"\rE")
    node.settle()
    assert client.taken().startswith(b"-ERR Protocol error")


def test_compiled_resp_server_works_with_slowlog_disabled(make_node):
    node = make_node(has_front=True, slowlog_log_slower_than=-1)
    assert node.ask(node.connect(), "HSET h f v", "GET k", "SLOWLOG LEN") == b":1\r\n$-1\r\n:0\r\n"


def test_compiled_resp_server_records_transaction_as_one_exec_in_slowlog(make_node):
    node = make_node(has_front=True)
    client = node.connect()
    # Through its setting, a threshold this low would turn the fast path off.
    meter, noted = node.node.replica.runner.meter, []
    meter.watched_ns = meter._slow_us = 0
    node.node.stats.slowlog.note = lambda args, *_rest: noted.append(b" ".join(args))
    node.ask(client, "MULTI", "INCR n", "GET n", "EXEC", "INCR m")
    assert (noted, client.connection.parsed_bytes) == ([b"EXEC INCR n GET n", b"INCR m"], 0)


def pop_in_flight(node):
    """Return a worker whose BRPOP is proposed, while the queue holds two jobs."""
    worker = node.connect()
    node.ask(worker, "LPUSH q first second")
    worker.send([[b"BRPOP", b"q", b"0"]])
    node.turn()
    return worker


def job(name):
    return b"*2\r\n$1\r\nq\r\n$%d\r\n%b\r\n" % (len(name), name)


@pytest.mark.parametrize("fate", ["applied", "lost", "skipped by a snapshot"])
def test_brpop_in_c_extension_is_retried_after_uncertain_commit_only_if_it_popped_nothing(make_node, fate):
    member = make_node(has_front=True)
    node, worker = member.node, pop_in_flight(member)
    entry = node.driver.log[-1]
    if fate == "skipped by a snapshot":
        leader = loaded_from(node.machine)
        leader.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        leader.replay(entry.payload)
        leader.end_entry()
        node.machine.replace_by(leader)
    node.refuse(OutcomeUnknown(entry.index, entry.term, "a test"))
    if fate == "applied":
        node.replica.runner.apply(entry, None)
    for _ in range(3):
        member.settle()
        node.fire_timers()
    assert worker.taken() == job(b"first")
    assert member.ask(worker, "LRANGE q 0 -1") == b"*1\r\n$6\r\nsecond\r\n"


def test_connection_forgets_earlier_uncertain_write_once_transaction_in_c_extension_succeeds(make_node):
    node = make_node(has_front=True)
    client = node.connect()
    client.send([[b"SET", b"k", b"v"]])
    node.turn()
    node.node.refuse(OutcomeUnknown(1, 1, "a test"))
    node.settle()
    node.node.fire_timers()
    node.settle()
    assert client.taken().startswith(b"-UNKNOWN")
    assert client.connection.is_in_doubt
    node.ask(client, "MULTI", "INCR n", "EXEC")
    assert not client.connection.is_in_doubt


def test_brpop_in_c_extension_pushes_element_back_if_client_disconnected(make_node):
    node = make_node(has_front=True)
    pop_in_flight(node).connection.close(after_replies=False)
    node.settle()
    assert node.ask(node.connect(), "BRPOP q 0") == job(b"first")


def test_c_extension_rejects_brpoplpush_over_maxmemory_but_allows_brpop(make_node):
    node = make_node(has_front=True)
    worker = node.connect()
    node.ask(worker, "LPUSH q first second", "CONFIG SET maxmemory 1")
    assert node.ask(worker, "BRPOPLPUSH q other 0").startswith(b"-OOM")
    assert node.ask(worker, "BRPOP q 0") == job(b"first")


def test_brpop_in_c_extension_fails_instead_of_blocking_if_node_starts_to_shut_down(make_node):
    node = make_node(has_front=True)
    worker = node.connect()
    worker.send([[b"BRPOP", b"q", b"0"]])
    node.node.replica.drain.begin()
    node.settle()
    assert worker.taken().startswith(b"-")
    assert not len(node.node.machine.tables.of(BlockedClientTable))


def test_brpop_in_c_extension_returns_noperm_if_user_loses_permission_while_it_runs(make_node):
    node = make_node(has_front=True)
    operator, worker = node.connect(), node.connect()
    node.ask(operator, "ACL SETUSER worker on nopass ~q* +@all")
    node.node.fire_timers()
    node.settle()
    node.ask(worker, "AUTH worker any")
    operator.send([b"ACL SETUSER worker -brpop".split()])
    worker.send([[b"BRPOP", b"q", b"0"]])
    node.settle()
    node.node.fire_timers()
    node.settle()
    assert worker.taken().startswith(b"-NOPERM")


SCALARS = st.one_of(
    st.binary(max_size=9),
    st.integers(-(2**63), 2**63 - 1),
    st.floats(),
    st.integers(-(2**63), 2**63).map(float),
    st.sampled_from([None, True, OK, PONG, NULL_ARRAY, Coordinate(1.0), 0.0, -0.0, 2.0**62, -(2.0**62)]),
)
REPLIES = st.recursive(
    SCALARS,
    lambda inner: st.one_of(
        st.dictionaries(st.binary(max_size=3), inner, max_size=3),
        st.builds(
            lambda kind, pairs: kind([element for pair in pairs for element in pair]),
            st.sampled_from([list, SetReply, PairsReply, MapReply]),
            st.lists(st.tuples(inner, inner), max_size=3),
        ),
    ),
    max_leaves=12,
)


@given(REPLIES)
def test_compiled_reply_encoder_matches_python_encoder(reply):
    assert (encode_reply(reply, 2), encode_reply(reply, 3)) == (encode_resp2([reply]), encode_resp3([reply]))

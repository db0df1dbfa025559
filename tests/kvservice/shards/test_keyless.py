"""On the plain port, a command without keys either covers all shards or is rejected."""

from __future__ import annotations

import pytest

from kvservice.commands.internal import txn
from kvservice.commands.internal.request_ids import wrapped
from kvservice.errors import NotWithShards, ShuttingDown
from kvservice.keyspace.slots import SLOTS, key_in_slot, slot_of
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import OK, QUEUED
from kvservice.protocol.session import Routing
from kvservice.shards.relay_messages import REQUEST
from kvservice.state_machine.tables.libraries import Libraries
from kvservice.state_machine.tables.scripts import script_digest
from tests.kvservice.shards.fake_shards import Network
from tests.kvservice.shards.test_relay import Client, Cluster

LIBRARY = b"#!lua name=l\nredis.register_function('f', function(keys) return keys[1] or 'none' end)"


@pytest.fixture
def cluster():
    cluster = Cluster()
    assert cluster.client()("SET a 1", "SET b 2", "SET c 3", "SET {c}2 4") == [OK] * 4
    return cluster


def ask(client, *args, seconds=0.0):
    client.node.connections.submit(client.session, [[*args]], None)
    client.node.network.run(seconds)
    [reply] = client.session.taken()
    return reply


def test_dbsize_and_keys_cover_all_shards_on_regular_port_but_one_on_cluster_mode_port(cluster):
    client = cluster.client(1)
    size, keys, some = client("DBSIZE", "KEYS *", "KEYS {c}*")
    assert (size, sorted(keys), some) == (4, [b"a", b"b", b"c", b"{c}2"], [b"{c}2"])
    assert {key[-1:] for key in client(*["RANDOMKEY"] * 6)} >= {b"a", b"b"}
    assert client("DEL a", "DEL c {c}2", *["RANDOMKEY"] * 3, "SELECT 1", "RANDOMKEY", "DBSIZE") == [
        1, 2, b"b", b"b", b"b", OK, None, 0,
    ]  # fmt: skip
    assert cluster.client(0, Routing.REDIRECTED)("DBSIZE", "KEYS *", "SCAN 0") == [0, [], [b"0", []]]


@pytest.mark.parametrize("name", ["FLUSHDB", "FLUSHALL"])
def test_flushdb_and_flushall_empty_all_shards(cluster, name):
    assert cluster.client(2)(f"{name} NOW", "SET b 5", name, "DBSIZE") == ["ERR", OK, OK, 0]


def test_flushdb_with_idempotency_key_runs_once_on_each_shard(cluster):
    client, flush = cluster.client(), wrapped(TABLE, b"id", [b"FLUSHDB"])
    client.session.is_trusted = True
    assert ask(client, *flush) == OK
    assert client("DBSIZE", "SET b 1") == [0, OK]
    assert (ask(client, *flush), client("DBSIZE")) == (OK, [1])


def test_keys_flushall_and_function_flush_are_rejected_while_slots_move(cluster):
    cluster.silent.add("c:1")
    cluster.plan(a=2)
    for line in "KEYS *", "FLUSHALL", "FUNCTION FLUSH":
        assert isinstance(ask(cluster.client(), *line.encode().split()).cause, NotWithShards)


def test_scan_across_shards_returns_every_key_once_while_slots_move(cluster):
    client, keys = cluster.client(1), [f"k{number}" for number in range(30)]
    client(*[f"SET {key} 1" for key in keys])
    found, cursor, calls = [], b"0", 0
    while not calls or cursor != b"0":
        if calls % 4 == 0:
            cluster.move(**{key: (at + calls) % 3 for at, key in enumerate(keys)})
        cursor, some = ask(client, b"SCAN", cursor, b"COUNT", b"2", b"MATCH", b"k*")
        found += some
        calls += 1
    assert sorted(found) == sorted(key.encode() for key in keys)
    assert client("SCAN x", f"SCAN {SLOTS << 32}", "SCAN 0 COUNT 0") == ["ERR", [b"0", []], "ERR"]


def test_sample_key_generated_for_each_slot_hashes_to_that_slot():
    assert [slot_of(key_in_slot(slot)) for slot in range(SLOTS)] == [*range(SLOTS)]


def test_acl_permissions_apply_to_commands_that_span_all_shards(cluster):
    admin, client = cluster.client(), cluster.client()
    assert admin("ACL SETUSER u on nopass ~* +scan +dbsize", seconds=0.5) == [OK]
    size, (_cursor, _keys), refused = client("AUTH u x", "DBSIZE", "SCAN 0", "FLUSHALL")[1:]
    assert (size, refused) == (4, "NOPERM")


def test_script_and_function_commands_apply_to_all_shards(cluster):
    client, loaded, cached = (
        cluster.client(1),
        script_digest(b"return(1)").decode(),
        script_digest(b"return(2)").decode(),
    )
    assert client("SCRIPT LOAD return(1)", f"EVALSHA {loaded} 1 c", "EVAL return(2) 1 c") == [loaded.encode(), 1, 2]
    assert client(f"SCRIPT EXISTS {loaded} {cached}", f"SCRIPT SHOW {cached}") == [[1, 0], b"return(2)"]
    assert client("SCRIPT FLUSH", f"SCRIPT SHOW {cached}", "SCRIPT KILL") == [OK, "NOSCRIPT", "NOTBUSY"]
    assert ask(client, b"FUNCTION", b"LOAD", LIBRARY) == b"l"
    assert client("FCALL f 1 a", "FCALL f 1 c", "FCALL f 0") == [b"a", b"c", b"none"]
    assert ask(client, b"FUNCTION", b"LOAD", LIBRARY).text == b"ERR Library 'l' already exists"
    assert client("FUNCTION DELETE l", "FUNCTION DELETE l") == [OK, "ERR"]
    assert cluster.count(Libraries) == [0, 0, 0]


def test_shard_without_slots_forwards_function_commands_to_shard_0():
    cluster = Cluster(is_sharded=False)
    assert ask(cluster.client(1), b"FUNCTION", b"LOAD", LIBRARY) == b"l"
    assert (cluster.count(Libraries), cluster.client(1)("FCALL f 0")) == ([1, 0, 0], [b"none"])


def test_write_that_reaches_only_some_shards_is_reported_as_partly_applied_and_can_be_retried(cluster):
    client, last = cluster.client(), cluster.by_number[2]
    assert ask(client, b"FUNCTION", b"LOAD", LIBRARY) == b"l"
    del cluster.nodes["c:1"]
    cluster.cut(2)
    assert ask(client, b"FUNCTION", b"DELETE", b"l", seconds=4).text.startswith(
        b"UNKNOWN the command has run on shard 0, 1, but shard 2 answered"
    )
    assert type(client("DBSIZE", seconds=4)[0]) is str
    cluster.nodes["c:1"] = last
    cluster.run(3)
    assert (client("FUNCTION DELETE l"), cluster.count(Libraries)) == ([OK], [0, 0, 0])


@pytest.mark.parametrize("is_sharded", [False, True], ids=["prepared", "sharded"])
def test_commands_that_see_only_one_shard_are_rejected_unless_sent_to_cluster_mode_port(is_sharded):
    cluster = Cluster(is_sharded=is_sharded)
    for line in "CLIENT TRACKING ON", "SUBSCRIBE c __keyevent@0__:expired", "PSUBSCRIBE __key*__:*":
        assert b"cluster port" in ask(cluster.client(), *line.encode().split()).text
    assert cluster.client()("MULTI", "DBSIZE", "SCRIPT FLUSH", "EXEC") == [OK, "ERR", "ERR", "EXECABORT"]
    client, flush = cluster.client(), txn.composed([], [TABLE.by_name[b"FLUSHDB"]], [[b"FLUSHDB"]], [])
    client.session.is_trusted = True
    for command in flush, wrapped(TABLE, b"id", flush):
        assert b"send it by itself" in ask(client, *command).text
    direct = cluster.client(0, Routing.REDIRECTED)
    assert direct("CLIENT TRACKING ON", "MULTI", "DBSIZE", "EXEC") == [OK, OK, QUEUED, [0]]


@pytest.mark.parametrize("line", ["DBSIZE", "FLUSHALL"])
def test_exec_aborts_if_sharding_was_enabled_after_command_without_keys_was_queued(line):
    network = Network()
    client = Client(network.home, Routing.RELAYED)
    assert client("SET a 1", "MULTI", line) == [OK, OK, QUEUED]
    network.prepare()
    assert client("EXEC", "GET a") == ["EXECABORT", b"1"]


def test_keys_and_flushdb_work_after_slot_move_before_every_shard_learns_that_it_ended(cluster):
    client, flush = cluster.client(), wrapped(TABLE, b"id", [b"FLUSHDB"])
    client.session.is_trusted = True
    cluster.by_number[1].replica.status.refusal = ShuttingDown()
    cluster.plan(b=2)
    assert isinstance(ask(client, *flush).cause, NotWithShards)
    cluster.by_number[1].replica.status.refusal = None
    cluster.run(0.1)
    for node in cluster.by_number[1:]:
        node.shards._planning.check = lambda: None
    cluster.move()
    assert not any(node.table.plan.is_done for node in cluster.by_number[1:])
    assert cluster.client(2, Routing.REDIRECTED)("KEYS b") == [[b"b"]]
    assert (client("KEYS b"), ask(client, *flush), client("DBSIZE")) == ([[b"b"]], OK, [0])


def test_flushdb_rejected_during_slot_move_succeeds_on_retry_with_same_idempotency_key(cluster):
    client = cluster.client(0, Routing.REDIRECTED)
    client.session.is_trusted = True
    commands = [[b"FLUSHDB"], [b"FUNCTION", b"LOAD", LIBRARY]]
    commands = [wrapped(TABLE, args[0], args) for args in commands]
    cluster.by_number[2].replica.status.refusal = ShuttingDown()
    cluster.plan(a=2)
    assert [type(ask(client, *args).cause) for args in commands] == [NotWithShards] * 2
    cluster.by_number[2].replica.status.refusal = None
    cluster.move()
    assert [ask(client, *args) for args in commands] == [OK, b"l"]


@pytest.mark.parametrize(("line", "reply"), [("DBSIZE", 4), ("FLUSHALL", "UNKNOWN")])
def test_dbsize_and_flushall_do_not_silently_miss_keys_that_move_between_shards(cluster, line, reply):
    client, link, late = cluster.client(), cluster.home.shards.links.to(2), []
    send = link.send
    link.send = lambda *message: late.append(message) if message[0] == REQUEST else send(*message)
    assert client(line) == []
    link.send = send
    cluster.move(c=0)
    send(*late.pop())
    assert client() == [reply]


def test_dbsize_does_not_wait_for_shard_that_is_removed_while_it_runs(cluster):
    client, link, late = cluster.client(), cluster.home.shards.links.to(1), []
    cluster.goal[slot_of(b"c")] = 0
    cluster.by_number[2].replica.status.refusal = ShuttingDown()
    cluster.set_goal(bytes(cluster.goal), 0, 1)
    send = link.send
    link.send = lambda *message: late.append(message) if message[0] == REQUEST else send(*message)
    assert client("DBSIZE") == []
    link.send, cluster.by_number[2].replica.status.refusal = send, None
    cluster.run(2)
    assert cluster.home.shards.links.to(2) is None
    send(*late.pop())
    assert client() == [4]

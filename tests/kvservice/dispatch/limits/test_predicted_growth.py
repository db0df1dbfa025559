"""No entry is proposed whose memory is unknown: a write adds about its own size, or the leader predicts how much."""

from __future__ import annotations

from contextlib import closing
from functools import cache

import pytest

from kvservice.commands.base.arguments import TOO_LONG
from kvservice.commands.generic.dump import payload_of
from kvservice.commands.internal import importing, txn
from kvservice.commands.scripting import functions
from kvservice.dispatch.limits.growth import StoredSizes
from kvservice.keyspace.value_types import type_of
from kvservice.node.commands.registry import TABLE
from kvservice.rdb import lzf
from kvservice.rdb.strings import LZF, encoded_length
from kvservice.settings.values import HostPort
from kvservice.state_machine.tables.registry import FeatureLevel
from kvservice.structures import Stream
from replication.feature_level import NEWEST_LEVEL
from tests.kvservice.commands.declared_keys import SPECS, calls_of, key_positions
from tests.kvservice.dispatch.api_clients import FAILED, PROTOCOLS, ApiClients
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1
from tests.kvservice.fake_node import FakeNode, texts
from tests.kvservice.rdb.test_footprint import node_with_shared_name, stream_body
from tests.kvservice.search.indexed_node import IndexedNode

MB = 1024 * 1024
SMALL_NODE = {"maxmemory": 8 * MB, "process_memory_max": 256 * MB, "value_bytes_max": 2 * MB}
"""It has 120 MiB for one command."""
CALLING = b"return redis.call(unpack(ARGV))"


def compressed(head: bytes, repeats: int, tail: bytes = b"") -> bytes:
    """Return an LZF string in which the last byte of ``head`` follows another 264 times for each repeat."""
    tokens = lzf.as_literals(head) + b"\xe0\xff\0" * repeats + lzf.as_literals(tail)
    size = len(head) + 264 * repeats + len(tail)
    return bytes((LZF,)) + encoded_length(len(tokens)) + encoded_length(size) + tokens


BODIES = {
    "shared field name": stream_body([node_with_shared_name(b"f" * 50_000, 3000)]),
    "compressed members": b"\2" + encoded_length(150) + b"".join(compressed(b"%dx" % n, 3700) for n in range(150)),
}
"""Each is under 2 MiB, and takes about 150 MB."""


def restore(body: bytes) -> list[bytes]:
    return [b"RESTORE", b"k", b"0", payload_of(body)]


def record(body: bytes) -> list[bytes]:
    return [b"%d" % (importing.FIRST | importing.LAST), b"100", b"100", body[:1] + b"\1k" + body[1:]]


FORMS = {
    "alone": lambda body: [restore(body)],
    "as RESTORE-ASKING": lambda body: [[b"RESTORE-ASKING", *restore(body)[1:]]],
    "in a pipeline": lambda body: [[b"PING"], [b"DEL", b"k"], restore(body)],
    "in a transaction": lambda body: [[b"MULTI"], restore(body), [b"EXEC"]],
    "in a script": lambda body: [[b"EVAL", CALLING, b"0", *restore(body)]],
    "with a request id": lambda body: [[b"REDAN.ONCE.GROWING", b"id", *restore(body)]],
    "imported": lambda body: [[importing.KEYS, *record(body)]],
    "imported as a piece": lambda body: [[importing.PIECE, *record(body)]],
}


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("kind", BODIES)
@pytest.mark.parametrize("name", ["n1", "n2"])
def test_payload_that_expands_beyond_the_memory_of_a_node_is_refused(form, kind, name):
    cluster = cluster_led_by_n1(**SMALL_NODE)
    for node in cluster.nodes.values():
        node.machine.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
    peer = cluster.nodes[name].peer()
    peer.is_trusted = True
    cluster.nodes[name].connections.submit(peer, FORMS[form](BODIES[kind]), None)
    cluster.settle()
    assert "OOM this command would need about" in str(texts(peer.taken())[-1])
    assert not any(node.machine.databases[0].key_count for node in cluster.nodes.values())


def test_payload_that_expands_beyond_the_memory_of_a_node_is_refused_over_grpc_and_http():
    node = FakeNode(grpc_addr=HostPort("127.0.0.1", 0), **SMALL_NODE)
    call = restore(BODIES["shared field name"])
    with closing(ApiClients(node, lambda: (node.turn(), node.commit()))) as clients:
        for send in PROTOCOLS:
            for request_id in ("", send.__name__):
                assert send(clients, call, request_id, in_a_transaction=bool(request_id)) == FAILED
    assert not node.payloads()


def test_full_cache_takes_a_restored_value_that_is_larger_than_its_margin():
    node = IndexedNode(maxmemory_policy="allkeys-random", **SMALL_NODE)
    for number in range(9):
        node.say(f"SETRANGE filler{number} {MB} x")
    assert node.say(restore(stream_body([node_with_shared_name(b"f" * 5000, 1000)]))) == "OK"


def test_libraries_that_expand_too_far_are_refused_unexpanded():
    payload = payload_of((bytes((functions.OPCODE,)) + compressed(b"#", 100_000)) * 3)
    assert "too long once they are decompressed" in IndexedNode().say([b"FUNCTION", b"RESTORE", payload])


# -- writes that multiply stored data ----------------------------------------------------------------------------------

REPEATING = ["RPUSH list" + " a" * 200, f"SETRANGE of:a {MB} x", f"HSET hash:a field {'v' * MB}"]
MULTIPLYING = {
    "sort with a string": "SORT list BY nosort GET of:* STORE k",
    "sort with a field": "SORT list BY nosort GET hash:*->field STORE k",
    "sort with many patterns": "SORT list BY nosort" + " GET #" * 30_000,
    "sort that copies a field again": "SORT list BY nosort" + " GET hash:*->field" * 200,
}


@pytest.mark.parametrize("kind", MULTIPLYING)
@pytest.mark.parametrize("form", ["alone", "behind the writes of its keys", "in their transaction", "in a script"])
def test_sort_whose_result_would_not_fit_is_refused(kind, form):
    call = MULTIPLYING[kind].encode().split()
    # A stored result of so few elements is limited to 65 MiB, so its node must have less room than that.
    node = IndexedNode(**SMALL_NODE | ({"process_memory_max": 128 * MB} if b"STORE" in call else {}))
    writes = [line.encode().split() for line in REPEATING]
    if form == "in a script":
        # Lua unpacks at most 8,000 values.
        writes += [[b"RPUSH", b"list", *[b"b"] * 1000]] if len(call) > 8000 else []
        call = [b"EVAL", CALLING, b"0", *call[:7900]]
    if form == "in their transaction":
        reply = node.say("MULTI", *writes, call, "EXEC")
    elif form == "behind the writes of its keys":
        reply = node.say(*writes, call)
    else:
        node.say(*writes)
        reply = node.say(call)
    assert "OOM th" in reply


def test_sorts_with_small_results_are_admitted_in_a_transaction():
    node = IndexedNode("RPUSH list 1 2 3", "SET of:1 one", f"SETRANGE other {MB} x", **SMALL_NODE)
    assert node.say("MULTI", *[f"SORT list GET of:* GET # STORE k{n}" for n in range(50)], "EXEC") == [6] * 50


@pytest.mark.parametrize(
    "before",
    [
        ["MOVE big 1", "SELECT 1"],
        ["SWAPDB 0 1", "SELECT 1"],
        ["COPY big big DB 1", "SELECT 1"],
        ["RENAME big other", "LMOVE other big LEFT LEFT"],
    ],
    ids=lambda lines: lines[-2],
)
def test_copies_of_data_that_their_transaction_has_moved_are_counted(before):
    node = IndexedNode([b"RPUSH", b"big", b"v" * MB], **SMALL_NODE)
    copies = [f"SORT big BY nosort STORE k{number}" for number in range(40)]
    assert "OOM these commands would add" in node.say("MULTI", *before, *copies, "EXEC")


@pytest.mark.parametrize(
    ("write", "away"),
    [
        *((write, "MOVE k {}") for write in ("BITOP NOT k big", "COPY big k", f"SETRANGE k {MB} x")),
        (f"SETRANGE k {MB} x", "SWAPDB 0 {}"),
    ],
)
def test_key_that_its_transaction_fills_again_after_it_has_left_the_database_is_counted_each_time(write, away):
    node = IndexedNode([b"SET", b"big", b"v" * MB], **SMALL_NODE)
    rounds = [line for db in range(1, 16) for line in (write, away.format(db))]
    assert "OOM these commands would add" in node.say("MULTI", *rounds, "EXEC")


@pytest.mark.parametrize("write", ["BITOP NOT k big", "COPY big k"])
def test_copies_of_a_key_that_its_transaction_takes_along_through_swapdb_are_counted_each_time(write):
    node = IndexedNode([b"SET", b"big", b"v" * MB], **SMALL_NODE)
    rounds = [
        line for db in range(1, 16) for line in (write, f"SWAPDB 0 {db}", f"SELECT {db}", "MOVE big 0", "SELECT 0")
    ]
    assert "OOM these commands would add" in node.say("MULTI", *rounds, "EXEC")


def test_swapdb_in_the_branch_that_a_txn_does_not_run_hides_no_copies():
    node = IndexedNode([b"SET", b"big", b"v" * MB], **SMALL_NODE)
    swap, copies = [b"SWAPDB", b"0", b"1"], [[b"COPY", b"big", b"k%d" % number] for number in range(40)]
    whole = txn.composed([txn.Comparison(txn.ABSENT, b"big")], [*map(TABLE.spec_for, [swap, *copies])], [swap], copies)
    replies = []
    node.replica.client.ask(0, [whole], replies.extend)
    node.until(lambda: replies)
    assert b"OOM these commands would add" in replies[0].text


@pytest.mark.parametrize("away", ["MOVE big 1", "MOVE other 1", "SWAPDB 0 1"])
def test_small_writes_behind_a_move_are_not_each_counted_at_the_size_of_their_key(away):
    node = IndexedNode([b"SET", b"big", b"v" * MB], **SMALL_NODE)
    assert len(node.say("MULTI", away, *[f"SETBIT big {bit} 1" for bit in range(40)], "EXEC")) == 41


@pytest.mark.parametrize("copy", ["BITOP NOT k{} big", "COPY big k{}"])
@pytest.mark.parametrize(
    "before",
    [["RENAMENX big small"], ["RENAME missing big"], ["COPY small big"], ["RENAME big new", "RENAMENX new small"]],
    ids=" ".join,
)
def test_copies_of_data_that_a_failing_command_leaves_in_place_are_counted(before, copy):
    node = IndexedNode([b"SET", b"big", b"v" * MB], "SET small v", **SMALL_NODE)
    copies = [copy.format(number).replace("big", "new" if len(before) > 1 else "big") for number in range(40)]
    assert "OOM these commands would add" in node.say("MULTI", *before, *copies, "EXEC")


@pytest.mark.parametrize(
    "before",
    [
        ["RENAME k new"],
        ["RENAMENX k new"],
        ["COPY k new"],
        ["SELECT 1"],
        ["SWAPDB 0 1"],
        ["SELECT 1", "MOVE new 0", "SELECT 0"],
    ],
    ids=" ".join,
)
def test_transaction_cannot_grow_a_string_beyond_the_limit_under_another_name_or_in_another_database(before):
    writes = ["SETRANGE k 1019 x", "SELECT 1", "SETRANGE new 1019 x", "SELECT 0"]
    node = IndexedNode(*writes, value_bytes_max=1024, key_bytes_max=100)
    assert TOO_LONG in node.say("MULTI", *before, "APPEND new 12345", "EXEC")
    assert node.say("MULTI", *before, "APPEND new 1234", "EXEC")[-1] == 1024


@pytest.mark.parametrize(
    "before",
    [
        ["RENAME k new"],
        ["COPY k new"],
        ["BITOP OR new k"],
        ["MULTI", "RENAME k new", "EXEC"],
        ["SWAPDB 0 1"],
        ["SELECT 1", "MOVE new 0", "SELECT 0"],
    ],
    ids=" ".join,
)
@pytest.mark.parametrize("is_transaction", [False, True])
def test_pipeline_cannot_grow_a_string_beyond_the_limit_under_another_name(before, is_transaction):
    writes = [f"SETRANGE k {MB - 5} x", "SELECT 1", f"SETRANGE new {MB - 5} x", "SELECT 0"]
    for text, length in (("12345", MB - 4), ("1234", MB)):
        node = IndexedNode(*writes, value_bytes_max=MB)
        lines = [*before, *(["MULTI", f"APPEND new {text}", "EXEC"] if is_transaction else [f"APPEND new {text}"])]
        node.submit(*lines, peer=(peer := node.peer()))
        node.until(lambda node=node, peer=peer, lines=lines: node.fire_timers() or len(peer.replies) == len(lines))
        assert node.say("STRLEN new") == length


@pytest.mark.parametrize("follows_move", [False, True])
def test_compiled_front_leaves_an_append_behind_a_pending_move_to_the_general_path(follows_move):
    shortcuts, args = IndexedNode().replica.connections.shortcuts, [b"APPEND", b"k", b"v"]
    spec = TABLE.spec_for(args)
    assert shortcuts.growth_check(0)(spec, args, 0, follows_move) != follows_move
    assert shortcuts.reserve_growth(0, [(spec, args)], 0, follows_move) != follows_move


@pytest.mark.parametrize("write", ["SETBIT {0} 1 1", "RENAME {0} {0}2"])
def test_keys_that_a_transaction_changes_in_place_after_swapdb_need_no_room(write):
    node = IndexedNode(*[f"SETRANGE {key} {2 * MB} x" for key in "abc"], maxmemory=7 * MB)
    assert len(node.say("MULTI", "SWAPDB 0 1", "SELECT 1", *map(write.format, "abc"), "EXEC")) == 5


@pytest.mark.parametrize("swap", ["SWAPDB 0 16", "SWAPDB 0 -1", "SWAPDB 0 01", "SWAPDB 0 x", "SWAPDB 0 0"])
def test_copies_of_data_that_a_failing_swapdb_leaves_in_place_are_counted(swap):
    node = IndexedNode([b"SET", b"big", b"v" * MB], **SMALL_NODE)
    copies = [f"COPY big k{number}" for number in range(40)]
    assert "OOM these commands would add" in node.say("MULTI", swap, *copies, "EXEC")


def test_copies_of_data_that_a_pending_write_moves_are_counted():
    node = IndexedNode([b"RPUSH", b"other", b"v" * MB], **SMALL_NODE)
    node.submit("LMOVE other big LEFT LEFT", peer=(peer := node.peer()))
    node.submit(*[f"SORT big BY nosort STORE k{number}" for number in range(40)], peer=peer)
    node.until(lambda: node.fire_timers() or len(peer.replies) == 41)
    assert node.machine.memory.used_bytes < 11 * MB


def test_union_of_small_sets_of_integers_is_predicted_at_the_size_of_a_large_set():
    keys = [b"set%d" % number for number in range(40)]
    writes = [[b"SADD", key, *[b"%d" % (at * 500 + number) for number in range(500)]] for at, key in enumerate(keys)]
    node, call = IndexedNode(*writes), [b"SUNIONSTORE", b"union", *keys]
    sizes = StoredSizes(node.machine.databases[0])
    predicted = TABLE.spec_for(call).sizes_after(call, sizes)[b"union"]
    assert node.say(call) == 20_000
    assert predicted == pytest.approx(sizes(b"union"), rel=0.3)


@cache
def long_stream() -> Stream:
    stream = Stream()
    for number in range(200_000):
        stream.add(number + 1 << 64, [b"f", b"v"])
    return stream


@pytest.mark.parametrize("name", ["n1", "n2"])
@pytest.mark.parametrize("options", ["", "BLOCK 100", "COUNT 1000000"])
def test_delivery_of_more_entries_than_fit_is_refused_and_a_smaller_one_is_not(name, options):
    cluster = cluster_led_by_n1(**SMALL_NODE)
    for node in cluster.nodes.values():
        node.machine.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
        node.machine.databases[0].set(b"s", long_stream().copy())
    peer = cluster.nodes[name].peer()
    read = "XREADGROUP GROUP g c {} STREAMS s >"
    for line in ("XGROUP CREATE s g 0", read.format(options), read.format("COUNT 1"), "XGROUP SETID s g 199990"):
        cluster.nodes[name].send(peer, line)
        cluster.settle()
    cluster.nodes[name].send(peer, read.format(options))
    cluster.settle()
    created, refused, one, _moved, rest = texts(peer.taken())
    assert (created, refused[:3], len(one[1]), len(rest[1])) == ("OK", "OOM", 1, 10)


# -- every write -------------------------------------------------------------------------------------------------------


@cache
def large_values() -> list:
    node, members = IndexedNode(), [b"%d" % (10**9 + number) for number in range(400)]
    long_members = [member + b"m" * 500 for member in members]
    node.say(
        [b"SET", b"string", b"v" * 200_000],
        [b"RPUSH", b"list", *long_members],
        [b"SADD", b"set", *long_members],
        [b"HSET", b"hash", *long_members],
        [b"ZADD", b"zset", *[word for pair in zip(members, long_members, strict=True) for word in pair]],
        [b"JSON.SET", b"json", b"$", b"[%b]" % b",".join([b'{"a":[%b],"b":"x"}' % each for each in members * 10])],
        *[[b"XADD", b"stream", b"*", b"f", member] for member in long_members],
    )
    return [value for _key, value in node.db.items()]


@pytest.mark.parametrize("spec", [spec for spec in SPECS if spec.is_write], ids=lambda spec: spec.name)
def test_write_adds_no_more_than_is_predicted_or_than_follows_from_its_own_size(spec):
    node = IndexedNode()
    for call in calls_of(spec)[:12]:
        for value in large_values():
            for db in node.machine.databases:
                for key in [key for key, _value in db.items()] if db.key_count else ():
                    db.delete(key)
            keys = [call[position] for position in key_positions(call)]
            # The first key is often the destination, which grows most if it is new.
            for key in keys[1:] if spec.key_access[:1] == ("OW update",) else keys[:1]:
                node.db.set(key, type_of(value).copied(value))
            predicted = node.replica.reserved_memory.growth_of(0, TABLE.spec_for(call), call).added_bytes
            if predicted > MB or (spec.blocking is not None and spec.blocking.may_wait(call)):
                continue
            before = sum(db.bytes_used for db in node.machine.databases)
            node.say(call)
            added = sum(db.bytes_used for db in node.machine.databases) - before
            # A result of another type than its source is somewhat larger or smaller.
            assert added <= predicted + max(before, predicted) // 4 + 16 * 1024 + 64 * sum(map(len, call)), call

"""A few short commands cannot exhaust a node with their replies, and what a write has removed is always returned."""

from __future__ import annotations

import tracemalloc
from random import Random
from unittest.mock import Mock

import pytest

from kvservice.commands.internal import request_ids
from kvservice.commands.internal.transactions import composed
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import OK, ErrorReply
from kvservice.protocol.reply_size import size_of
from kvservice.state_machine.machine import Machine
from tests.kvservice.fake_node import FakeNode

MB = 1024 * 1024
BUDGET = 4 * MB
COUNT = 60
FREE = 48 * MB
"""The free memory of a node that is short of it."""
FILL = [f"SETRANGE big {MB - 1} x", f"RPUSH list {'e' * MB}", f"HSET hash f {'v' * MB}"]
READS = ["GETRANGE big 1 -1", "GET big", "MGET big", "LINDEX list 0", "LRANGE list 0 -1", "HGETALL hash"]
WRITES = ["GETEX big", "LMOVE list list LEFT RIGHT", "SORT list ALPHA"]


@pytest.fixture
def node():
    node = FakeNode(process_memory_max=400 * MB, output_buffer_bytes_max=BUDGET, value_bytes_max=2 * MB)
    node.run(node.peer(), *FILL)
    return node


@pytest.fixture
def short_node(node):
    """A node whose free memory shrinks by what ``peak_of`` traces."""
    budget = node.replica.this_node.budget
    budget.read_resident_bytes = lambda: budget.limit_bytes - FREE + tracemalloc.get_traced_memory()[0]
    return node


def peak_of(act):
    tracemalloc.start()
    try:
        return act(), tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def replayed(node):
    """Return a machine that has applied the log, and the most memory that its last entry took."""
    machine, peak = Machine(TABLE, 16, Random), 0
    for entry in node.driver.log:
        machine.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        _, peak = peak_of(lambda entry=entry: machine.replay(entry.payload))
        machine.end_entry()
    return machine, peak


def executed(node, *lines):
    """Return the reply to a transaction. One that logs nothing is confirmed by a round, as a read is."""
    peer = node.peer()
    replies = node.run(peer, "MULTI", *lines, "EXEC")
    while peer.pending:
        node.end_round()
        node.fire_timers()
        node.turn()
    return [*replies, *peer.taken()][-1]


def reasons(replies):
    return {reply.cause.reason for reply in replies if isinstance(reply, ErrorReply)}


@pytest.mark.parametrize("line", READS + WRITES)
def test_transaction_that_writes_is_refused_as_a_whole_if_no_node_could_hold_its_replies(short_node, line):
    node, entries = short_node, len(short_node.driver.log)
    reply, peak = peak_of(lambda: executed(node, "SET a 1", *[line] * 5000, "INCR a"))
    assert peak < FREE
    assert reply.text.endswith(b"nothing was done")
    assert (node.payloads()[entries:], node.run(node.peer(), "EXISTS a")) == ([], [0])


@pytest.mark.parametrize("line", READS + WRITES)
def test_transaction_that_writes_gets_replies_beyond_the_output_limit_and_is_replayed_without_them(node, line):
    replies = node.run(node.peer(), "MULTI", "SET a 1", *[line] * 12, "INCR a", "EXEC")[-1]
    assert (replies[0], [round(size_of(reply) / MB) for reply in replies[1:-1]], replies[-1]) == (OK, [1] * 12, 2)
    machine, peak = replayed(node)
    assert peak < (100_000 if line in READS else 4 * MB)
    assert machine.is_equal(node.machine)


@pytest.mark.parametrize("line", READS)
def test_pipeline_that_only_reads_stays_within_the_output_limit(node, line):
    peer = node.peer()
    replies, peak = peak_of(lambda: node.run(peer, *[line] * COUNT))
    assert peak < BUDGET + 6 * MB
    assert len(replies) == COUNT
    assert reasons(node.run(peer, line)) == set(), "the next command has a budget of its own"


@pytest.mark.parametrize("line", READS + WRITES)
def test_pipeline_that_writes_stays_within_the_free_memory(short_node, line):
    node, peer = short_node, short_node.peer()
    replies, peak = peak_of(lambda: node.run(peer, "SET a 1", *[line] * COUNT, "INCR a"))
    assert peak < FREE
    assert (len(replies), replies[-1], reasons(replies[:10])) == (COUNT + 2, 2, set())
    assert reasons(node.run(peer, line)) == set(), "the next command has a budget of its own"
    assert replayed(node)[0].is_equal(node.machine)


LIST = "RPUSH q{0} {1}"
SORTED_SET = "ZADD q{0} 1 {1}"
STRING = "SET q{0} {1}"
TAKING = {
    "LPOP q{}": LIST, "RPOP q{} 2": LIST, "LMPOP 1 q{} LEFT": LIST, "BLPOP q{} 0": LIST, "BRPOP q{} 0": LIST,
    "BLMPOP 0 1 q{} LEFT": LIST, "ZPOPMIN q{}": SORTED_SET, "ZPOPMAX q{}": SORTED_SET, "ZMPOP 1 q{} MIN": SORTED_SET,
    "BZPOPMIN q{} 0": SORTED_SET, "BZPOPMAX q{} 0": SORTED_SET, "BZMPOP 0 1 q{} MIN": SORTED_SET,
    "SPOP q{}": "SADD q{0} {1}", "HGETDEL q{} FIELDS 1 f": "HSET q{0} f {1}", "GETDEL q{}": STRING,
    "GETSET q{} new": STRING, "SET q{} new GET": STRING, "JSON.ARRPOP q{}": 'JSON.SET q{0} $ ["{1}"]',
}  # fmt: skip
"""Writes whose reply is the only copy of what they remove, and how to fill a key for each."""
TAKEN_COUNT = 12


def test_every_command_that_answers_what_it_deletes_is_tried():
    flagged = {
        spec.name
        for spec in TABLE.by_name.values()
        if len(spec.key_access) == 1 and {"access", "delete"} <= set(spec.key_access[0].split())
    }
    assert flagged
    assert flagged <= {line.split()[0].lower() for line in TAKING}


@pytest.mark.parametrize("line", TAKING)
@pytest.mark.parametrize("is_transaction", [False, True])
@pytest.mark.parametrize("before", [[], ["LRANGE list 0 -1"] * 6], ids=["alone", "after reads"])
def test_write_keeps_the_reply_with_what_it_has_removed(node, line, is_transaction, before):
    peer = node.peer()
    for number in range(TAKEN_COUNT):
        node.run(peer, TAKING[line].format(number, "v" * MB))
    lines = [*before, *map(line.format, range(TAKEN_COUNT))]
    replies = node.run(peer, "MULTI", *lines, "EXEC")[-1] if is_transaction else node.run(peer, *lines)
    assert [size_of(reply) // MB for reply in replies[len(before) :]] == [1] * TAKEN_COUNT
    assert replayed(node)[0].is_equal(node.machine)


@pytest.mark.parametrize("count", [30, 400])
@pytest.mark.parametrize(
    ("fill", "pop"), [("RPUSH q", "LPOP q"), ("SADD q", "SPOP q"), ("ZADD q", "ZPOPMIN q")], ids=["list", "set", "zset"]
)
def test_pops_of_very_short_elements_keep_their_replies_behind_reads_beyond_the_output_limit(node, fill, pop, count):
    words = " ".join(f"{number} {number}" for number in range(450))
    node.run(node.peer(), f"{fill} {words}")
    pops = [f"{pop} {count}"] * (400 // count)
    replies = node.run(node.peer(), "MULTI", *["LRANGE list 0 -1"] * 6, *pops, "EXEC")[-1]
    assert reasons(replies) == set()
    assert all(len(reply) >= count for reply in replies[6:])
    assert replayed(node)[0].is_equal(node.machine)


def test_pops_of_very_short_elements_beyond_the_output_limit_return_all_of_them():
    node = FakeNode(output_buffer_bytes_max=MB, value_bytes_max=1024, key_bytes_max=100)
    node.run(node.peer(), *[f"RPUSH q{' a' * 1000}"] * 300)
    assert node.run(node.peer(), "MULTI", *["LPOP q 1000"] * 300, "EXEC")[-1] == [[b"a"] * 1000] * 300


@pytest.mark.parametrize(
    ("fill", "lines"),
    [
        ([], ["GET big", "DEL big"]),
        ([f"HSET a f {'v' * 300_000}", "HSET b f v"], ["HGETALL a", "HGETALL b", "DEL a b"]),
        ([f"RPUSH a{' element' * 30_000}"], ["LRANGE a 0 -1", "DEL a"]),
    ],
    ids=["one value", "small keys", "long reply"],
)
@pytest.mark.parametrize("is_transaction", [False, True])
def test_reads_beside_a_deletion_are_answered_although_other_reads_lack_room(node, fill, lines, is_transaction):
    node.run(node.peer(), "PING", *fill)
    this_node, peer = node.replica.this_node, node.peer()
    free_bytes = this_node.budget.evicting_free_bytes + 4 * MB
    this_node.budget.read_resident_bytes = lambda: this_node.budget.limit_bytes - free_bytes
    this_node.replies.hold(Mock(taken_bytes=None), free_bytes)
    assert not this_node.replies.has_room(1)
    replies = node.run(peer, *(["MULTI", *lines, "EXEC"] if is_transaction else lines))
    while peer.pending:
        node.fire_timers()
        node.turn()
    replies += peer.taken()
    assert [type(reply) is ErrorReply for reply in (replies[-1] if is_transaction else replies)] == [False] * len(lines)


def test_error_of_a_long_read_leaves_the_other_commands_of_a_drafted_transaction_alone(node):
    node.run(node.peer(), "JSON.SET document $ [" + ",".join(['{"a":1}'] * 100_000) + "]", "SET job 1")
    job, error, done = executed(node, "GETDEL job", "JSON.GET document ..a .missing", "SET after 1")
    assert (job, type(error), done) == (b"1", ErrorReply, OK)


def test_index_is_dropped_with_its_keys_beside_a_long_read(node):
    node.run(node.peer(), "FT.CREATE i PREFIX 1 doc: SCHEMA t TAG", "HSET doc:1 t x")
    assert executed(node, "LRANGE list 0 -1", "FT.DROPINDEX i DD", "EXISTS doc:1")[1:] == [OK, 0]


def test_transaction_that_deletes_what_it_has_read_gets_all_of_it(node):
    peer = node.peer()
    for number in range(TAKEN_COUNT):
        node.run(peer, f"HSET q{number} f {'v' * MB}")
    lines = [line for number in range(TAKEN_COUNT) for line in (f"HGET q{number} f", f"DEL q{number}")]
    assert node.run(peer, "MULTI", *lines, "EXEC")[-1] == [b"v" * MB, 1] * TAKEN_COUNT


@pytest.mark.parametrize("is_transaction", [False, True])
@pytest.mark.parametrize("take", [["GETDEL made"], ["GETRANGE made 1 -1", "DEL made"]], ids=["pop", "read"])
def test_data_that_short_commands_make_and_remove_again_stays_within_the_free_memory(short_node, take, is_transaction):
    node, lines = short_node, [f"SETRANGE made {MB - 1} x", *take] * 2 * COUNT
    replies, peak = peak_of(lambda: [executed(node, *lines)] if is_transaction else node.run(node.peer(), *lines))
    assert peak < FREE
    assert reasons(replies)
    assert replayed(node)[0].is_equal(node.machine)


def test_values_returned_without_copying_do_not_count_toward_reply_limit(node):
    peer = node.peer()
    node.run(peer, *(f"SET k{number} {'v' * MB}" for number in range(8)))
    assert node.run(peer, "MULTI", *(f"GET k{number}" for number in range(8)), "EXEC")[-1] == [b"v" * MB] * 8


@pytest.mark.parametrize(
    "line",
    [f"MGET{' big' * COUNT}", f"HMGET hash{' f' * COUNT}", "SORT names BY nosort GET b*"],
    ids=lambda line: line[:5],
)
def test_value_requested_many_times_by_one_command_is_copied_once(node, line):
    node.run(node.peer(), f"RPUSH names{' ig' * COUNT}")
    [reply], peak = peak_of(lambda: node.run(node.peer(), line))
    assert [*map(len, reply)] == [MB] * COUNT
    assert peak < 3 * MB


def test_replaying_raft_log_restores_the_full_reply_stored_for_an_idempotency_key(node):
    inside = [[b"INCR", b"n"], [b"STRLEN", b"big"]]
    whole = composed(b"", map(TABLE.spec_for, inside), inside)
    replies = []
    node.replica.client.ask(0, [request_ids.wrapped(TABLE, b"id", whole)], replies.extend)
    node.run(node.peer(), "PING")
    assert replies == [[1, MB]]
    assert replayed(node)[0].request_ids.answers() == node.machine.request_ids.answers()


@pytest.mark.uncompiled
def test_read_that_runs_out_of_memory_undoes_the_transaction_that_writes(node, monkeypatch):
    def exhausted(_ctx, _value):
        raise MemoryError

    monkeypatch.setattr("kvservice.commands.strings.strings.whole_text", exhausted)
    reply = executed(node, "INCR n", "GET big", "GET big", "INCR n")
    assert (reply.cause.reason, node.run(node.peer(), "EXISTS n")) == ("OUT_OF_MEMORY", [0])

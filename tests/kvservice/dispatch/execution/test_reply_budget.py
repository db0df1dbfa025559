"""A few short commands cannot make a node gather unbounded replies, and a replay gathers none."""

from __future__ import annotations

import tracemalloc
from random import Random

import pytest

from kvservice.commands.internal import request_ids
from kvservice.commands.internal.transactions import composed
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.reply import OK, ErrorReply
from kvservice.state_machine.machine import Machine
from tests.kvservice.fake_node import FakeNode

MB = 1024 * 1024
BUDGET = 4 * MB
COUNT = 60
FILL = [f"SETRANGE big {MB - 1} x", f"RPUSH list {'e' * MB}", f"HSET hash f {'v' * MB}"]
READS = ["GETRANGE big 1 -1", "GET big", "MGET big", "LINDEX list 0", "LRANGE list 0 -1", "HGETALL hash"]
WRITES = ["GETEX big", "LMOVE list list LEFT RIGHT", "SORT list ALPHA"]


@pytest.fixture
def node():
    node = FakeNode(output_buffer_bytes_max=BUDGET, value_bytes_max=2 * MB)
    node.run(node.peer(), *FILL)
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


def reasons(replies):
    return {reply.cause.reason for reply in replies if isinstance(reply, ErrorReply)}


@pytest.mark.parametrize("line", READS + WRITES)
def test_transaction_whose_replies_exceed_size_limit_still_applies_its_writes(node, line):
    replies, peak = peak_of(lambda: node.run(node.peer(), "MULTI", "SET a 1", *[line] * COUNT, "INCR a", "EXEC")[-1])
    assert peak < BUDGET + 6 * MB
    assert (replies[0], replies[-1], len(replies)) == (OK, 2, COUNT + 2)
    assert reasons(replies[:4]) == set()
    assert reasons(replies) == {"REPLIES_TOO_LARGE" if line in READS else "WRITE_REPLY_DROPPED"}
    machine, peak = replayed(node)
    assert peak < (100_000 if line in READS else 4 * MB)
    assert machine.is_equal(node.machine)


@pytest.mark.parametrize("line", READS + WRITES)
@pytest.mark.parametrize("before", [[], ["SET a 1"]])
def test_pipeline_replies_stay_within_memory_limit(node, before, line):
    peer = node.peer()
    replies, peak = peak_of(lambda: node.run(peer, *before, *[line] * COUNT))
    assert peak < BUDGET + 6 * MB
    assert len(replies) == len(before) + COUNT
    assert reasons(node.run(peer, line)) == set(), "the next command has a budget of its own"
    machine, _peak = replayed(node)
    assert machine.is_equal(node.machine)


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
def test_read_that_runs_out_of_memory_in_transaction_returns_oom_error(node, monkeypatch):
    def exhausted(_ctx, _value):
        raise MemoryError

    monkeypatch.setattr("kvservice.commands.strings.strings.whole_text", exhausted)
    first, read, last = node.run(node.peer(), "MULTI", "INCR n", "GET big", "INCR n", "EXEC")[-1]
    assert (first, read.text, last) == (1, b"OOM there is not enough memory for the reply", 2)


def test_reply_size_limit_also_applies_to_long_transaction_that_runs_in_steps(node):
    runner = node.replica.runner
    runner.long_entries.first_slice_ns = runner.scheduler.budget_ns = 0
    pauses = []
    node.replica.pauses.begin_entry = lambda: pauses.append(True)
    replies = node.run(
        node.peer(), "MULTI", "SET a 1", *["STRLEN a"] * 3_000, *["GET big", *["STRLEN a"] * 500] * 9, "EXEC"
    )[-1]
    assert pauses
    assert sum(type(reply) is bytes for reply in replies) <= BUDGET // MB + 1

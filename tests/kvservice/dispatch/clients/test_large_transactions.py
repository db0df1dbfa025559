"""A transaction with very many commands does what they do one by one, and is not examined command by command."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest

from kvservice.commands.internal.transactions import Whole, composed
from kvservice.node.commands.registry import TABLE
from kvservice.observability import shown_commands
from kvservice.observability.slowlog import trimmed
from kvservice.protocol.encoding import encode_resp2
from kvservice.protocol.reply import ErrorReply
from kvservice.protocol.table import CommandTable
from kvservice.state_machine.machine import Machine
from tests.kvservice.fake_node import FakeNode

COMMON = (
    "SET {k} {n}", "set {k} v", "INCR {k}", "GET {k}", "HSET {k} f {n}", "HGETALL {k}", "SADD {k} {n}", "RPUSH {k} {n}",
    "LPOP {k}", "LPOS {k} 1", "ZADD {k} {n} m", "EXPIRE {k} 100", "DEL {k} a", "MSET {k} 1 b 2",
)  # fmt: skip
RARE = (
    "APPEND {k} x", "Incr {k}", "COPY {k} b", "MOVE {k} 1", "SWAPDB 0 1", "SELECT {d}", "OBJECT ENCODING {k}",
    "SUNIONSTORE {k} a b", "PING",
)  # fmt: skip


def random_lines(rng, count, rare_share):
    templates = (rng.choice(RARE if rng.random() < rare_share else COMMON) for _ in range(count))
    return [each.format(k=rng.choice("abcdefg"), n=rng.randrange(5), d=rng.randrange(2)) for each in templates]


def calls_of(node):
    counted = {(spec.counts_as or spec).name: (each.calls, each.failed) for spec, each in node.stats.commands.items()}
    return {name: counts for name, counts in counted.items() if name not in ("multi", "exec") and any(counts)}


@pytest.mark.parametrize(("count", "rare_share"), [(8, 0.3), (60, 0.1), (1200, 0.0), (1200, 0.02)])
@pytest.mark.parametrize("seed", range(3))
def test_random_transaction_has_the_replies_and_statistics_of_its_commands_sent_alone(seed, count, rare_share):
    lines = random_lines(Random(seed), count, rare_share)
    together, alone = FakeNode(), FakeNode()
    peer = alone.peer()
    expected = [reply for line in lines for reply in alone.run(peer, line)]
    assert encode_resp2(together.run(together.peer(), "MULTI", *lines, "EXEC")[-1]) == encode_resp2(expected)
    assert calls_of(together) == calls_of(alone)
    follower = Machine(TABLE, 16, Random)
    for entry in together.driver.log:
        follower.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        follower.replay(entry.payload)
        follower.end_entry()
    assert follower.is_equal(together.machine)


def test_logged_transaction_runs_its_commands_up_to_an_invalid_one():
    machine = FakeNode().machine
    whole = Whole(b"REDAN.EXEC", b"", [[b"INCR", b"n"], [b"INCR", b"n"], [b"INCR"], [b"INCR", b"n"]])
    machine.begin_entry(1, 1, 1, b"")
    [reply] = machine.execute(0, TABLE.spec_for(whole), [whole])
    assert isinstance(reply, ErrorReply)
    assert machine.execute(0, TABLE.by_name[b"GET"], [[b"GET", b"n"]]) == [b"2"]


def test_exec_of_ordinary_writes_takes_no_general_step_for_each_of_them(monkeypatch):
    node, calls = FakeNode(slowlog_log_slower_than=0), Counter()
    peer = node.peer()
    node.run(peer, "MULTI", *(f"{name} {name}{n} {n}" for n in range(1000) for name in ("SET", "SADD", "RPUSH")))

    def count(owner, name):
        original = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *args, **more: calls.update([name]) or original(*args, **more))

    for owner, name in (
        (CommandTable, "spec_for"),
        (Machine, "call"),
        (shown_commands, "redacted"),
        (node.stats, "ran"),
    ):
        count(owner, name)
    [replies] = node.run(peer, "EXEC")
    assert len(replies) == 3000
    assert calls["call"] > 0
    assert max(calls.values()) < 50, calls


@pytest.mark.parametrize("count", [1, 15, 16, 30, 31, 32, 33, 34, 500])
@pytest.mark.parametrize("command", [[b"PING"], [b"AUTH", b"secret"]])
def test_slow_log_shows_the_beginning_of_a_transaction_and_counts_the_rest(command, count):
    whole = composed(b"", [TABLE.by_name[b"PING"]], [command] * count)
    one = shown_commands.as_one_command(TABLE, whole)
    assert b"secret" not in one
    assert trimmed(one) == trimmed([b"EXEC", *shown_commands.redacted(command) * count])

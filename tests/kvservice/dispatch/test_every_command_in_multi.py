"""Every command in the table replies the same inside MULTI as outside, or is explicitly rejected there.

No command is listed here. Each command in the table is tried, with generated arguments if it has any.
"""

from __future__ import annotations

from random import Random

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_resp2
from kvservice.protocol.reply import QUEUED, Reply
from kvservice.protocol.table import CommandSpec
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.feature_level import NEWEST_LEVEL
from tests.harness.sizes import sized
from tests.kvservice.commands.strategies import EVERY_COMMAND, stores_for, whole_pool_of
from tests.kvservice.fake_node import START_MS, FakeNode, Peer

CALLS = sized(10, 30)
STORES = 6
ABOUT_THE_TRANSACTION = {"multi", "exec", "discard", "watch", "unwatch", "reset", "quit"}
FAIL_INSIDE = {"monitor"}
"""As in Redis."""
TELLS_WHAT_PASSES = {
    "info",
    "latency",
    "client",
    "slowlog",
    "memory",
    "debug",
    "command",
    "time",
    "lastsave",
    "config",
    "cluster",
    "acl",
}
"""Only the reply type of these is compared, because they report time, memory or earlier calls."""
LEAVES = [leaf for spec in TABLE.specs if spec.blocking is None for leaf in (spec.subcommands.values() or [spec])]
"""Blocking commands are left out, because they wait only outside a transaction. scripts/several covers them."""


def calls_of(spec: CommandSpec, count: int) -> list[list[bytes]]:
    """Return calls of a command: a sample of its generated calls, or else minimal calls with numbers as arguments."""
    words = spec.name.upper().encode().split(b"|")
    if spec.name in EVERY_COMMAND:
        return Random(spec.name).sample(whole_pool_of(spec.name), count)
    filled = [*words, *[b"1"] * (spec.arity_min - len(words))]
    return [filled] if spec.arity_max == spec.arity_min else [filled, [*filled, b"1"]]


def new_node() -> FakeNode:
    node = FakeNode()
    node.machine.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
    node.replica.runner.wall_clock_ms = lambda: START_MS
    return node


def answer(node: FakeNode, peer: Peer, *commands: list[bytes]) -> Reply:
    """Send commands one by one, run all pending work after each, and return the last reply."""
    for command in commands:
        node.connections.submit(peer, [command], None)
        for _ in range(20):
            node.turn()
            node.end_round()
            node.commit()
        if not peer.replies:
            node.now_s += 1
            node.fire_timers()
            node.turn()
    return peer.taken()[-1]


@pytest.mark.slow
@pytest.mark.parametrize("spec", LEAVES, ids=lambda spec: spec.name)
def test_command_returns_same_reply_inside_multi_as_outside(spec: CommandSpec) -> None:
    name = spec.name.partition("|")[0]
    if name in ABOUT_THE_TRANSACTION:
        return
    outside, inside = new_node(), new_node()
    there, here = outside.peer(), inside.peer()
    # In RESP2 a subscribed client may not send other commands.
    there.protocol = here.protocol = 3 if spec.group == "pubsub" else 2
    for store in Random(1).sample(stores_for(spec.name), STORES):
        answer(outside, there, store)
        answer(inside, here, store)
    for call in calls_of(spec, CALLS):
        if "no_multi" in spec.flags:
            assert b"not allowed inside a transaction" in encode_resp2([answer(inside, here, [b"MULTI"], call)])
            answer(inside, here, [b"DISCARD"])
            continue
        expected = answer(outside, there, call)
        queued = answer(inside, here, [b"MULTI"], call)
        if not spec.arity_min <= len(call) <= spec.arity_max:
            assert queued == expected, call
            answer(inside, here, [b"DISCARD"])
            continue
        assert queued == QUEUED, call
        reply = answer(inside, here, [b"EXEC"])
        assert isinstance(reply, list), call
        assert len(reply) == 1
        if name in FAIL_INSIDE:
            assert encode_resp2(reply).startswith(b"-ERR"), call
        elif name in TELLS_WHAT_PASSES:
            assert type(reply[0]) is type(expected), call
        else:
            assert encode_resp2(reply) == encode_resp2([expected]), call
    if spec.group == "search":
        assert inside.machine.tables.digest == outside.machine.tables.digest
    elif spec.group != "pubsub" and spec.name != "acl|setuser":
        # Subscriptions and ACL users are replicated, so those commands change the digest.
        assert inside.machine.tables.digest == new_node().machine.tables.digest

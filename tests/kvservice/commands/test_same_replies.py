"""A command replies the same in every process, whatever its hash seed, unless it declares ``reads_node_state``.

The reply of a transaction with a request id is replicated state, so an undeclared difference makes a node diverge.
"""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest

from kvservice.commands.internal import request_ids, txn
from kvservice.node.commands.registry import TABLE
from tests.kvservice.commands import long_calls
from tests.kvservice.commands.declared_keys import SPECS, calls_of, key_positions, renamed, respelled, stores_before
from tests.kvservice.fake_node import FakeNode

CALLS = 6
READS = [
    leaf
    for spec in TABLE.specs
    for leaf in spec.subcommands.values() or [spec]
    if leaf.is_data and not leaf.is_write and not leaf.is_script and leaf.name != "pfselftest"
]
"""PFSELFTEST takes seconds, and only ever replies OK."""
LIBRARY = b"#!lua name=library\nredis.register_function('f', function() return '%b' end)" % (b"text " * 100)
LARGE_KEYS = [b"text", b"paged", b"hash", b"list", b"set", b"zset", b"stream", b"geo"]
RUN_CALLS = """
import pickle, sys, zlib
from kvservice.protocol.reply_codec import encode_replies
from kvservice.state_machine.tables.libraries import Libraries
from tests.harness.inprocess import InProcess
from tests.kvservice.fake_node import FakeNode

library, calls = pickle.load(sys.stdin.buffer)
loader, node = FakeNode(), InProcess()
client = loader.peer()
loader.connections.submit(client, [[b"FUNCTION", b"LOAD", library]], None)
assert loader.run(client, "PING")[0] == b"library"
node.context.tables.of(Libraries).take(loader.machine.tables.of(Libraries))
pickle.dump([zlib.crc32(encode_replies([node.run(*call)])) for call in calls], sys.stdout.buffer)
"""


def all_calls():
    """Yield calls of every command on small values, and of every read on large and compressible ones."""
    for spec in dict.fromkeys([*SPECS, *READS]):
        calls = calls_of(spec)[:CALLS]
        yield [b"FLUSHALL"]
        yield from stores_before(spec, Random(spec.name))
        yield from [*calls, *respelled(calls[0])]
    yield from long_calls.filling()
    yield from ([b"SET", b"text", b"text " * 1000], [b"SETRANGE", b"paged", b"1100000", b"end"])
    yield from (line.encode().split() for line in (*long_calls.IN_ORDER, *long_calls.IN_ANY_ORDER))
    for spec in READS:
        for call in calls_of(spec)[:2]:
            if key_positions(call) and spec.name != "lcs":  # LCS takes quadratic time.
                yield from (renamed(call, lambda _key, key=key: key) for key in LARGE_KEYS)


def replies_of(calls, hash_seed: str):
    done = subprocess.run(
        [sys.executable, "-c", RUN_CALLS], input=pickle.dumps((LIBRARY, calls)), stdout=subprocess.PIPE, check=True,
        env=os.environ | {"PYTHONHASHSEED": hash_seed}, cwd=Path(__file__).parents[3],
    )  # fmt: skip
    return pickle.loads(done.stdout)


@pytest.mark.slow
def test_two_processes_reply_differently_only_to_node_dependent_commands() -> None:
    calls = [*all_calls()]
    ones, others = replies_of(calls, "1"), replies_of(calls, "2")
    differing = {
        TABLE.spec_for(call): call for call, one, other in zip(calls, ones, others, strict=True) if one != other
    }
    assert [call[:8] for spec, call in differing.items() if not spec.reads_node_state] == []


@pytest.mark.parametrize("read", [[b"DUMP", b"k"], [b"FUNCTION", b"DUMP"]])
def test_transaction_with_idempotency_key_replicates_reply_of_dump_instead_of_the_command(read) -> None:
    commands = [[b"INCR", b"n"], read]
    whole = txn.composed([], [*map(TABLE.spec_for, commands)], commands, [])
    request = [*request_ids.wrapped(TABLE, b"id", whole)]
    node = FakeNode()
    client = node.peer()
    client.is_trusted = True
    node.run(client, "SET k v")
    node.connections.submit(client, [request, request], None)
    first, retry, _pong = node.run(client, "PING")
    assert first == retry == [1, [1, *node.run(client, b" ".join(read).decode())]]
    assert b"DUMP" not in b"".join(node.payloads())

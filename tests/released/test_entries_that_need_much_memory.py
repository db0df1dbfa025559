"""Release b11048f could log an entry that ran out of memory at every start. The current version must apply it."""

from __future__ import annotations

import resource
import tracemalloc
from random import Random

import pytest
import redis

from kvservice.commands.internal.feature_level import raising
from kvservice.commands.internal.transactions import composed
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.state_machine.machine import Machine
from tests.harness.process import NodeProcess

pytestmark = pytest.mark.slow

MB = 1024 * 1024
MEMORY = 1024 * MB
BIT = 120_000_000
DAYS = [("SETBIT", f"day:{number}", BIT, 1) for number in range(100)]
READS = [("SET", "a", 1), *[("GETRANGE", "big", 1, -1)] * 2000]


REPLAY_BYTES_MAX = 100 * MB


class LimitedNode:
    """A node whose memory is limited to 1 GiB."""

    def __init__(self, node):
        self.node = node

    def start(self):
        self.node.launch()
        resource.prlimit(self.node.pid, resource.RLIMIT_DATA, (MEMORY, MEMORY))
        self.node.wait_until_ready()
        return redis.Redis(*self.node.addresses["resp"], socket_timeout=60, retry=None)


def send(client, commands, *, is_transaction):
    pipeline = client.pipeline(transaction=is_transaction)
    for command in commands:
        pipeline.execute_command(*command)
    return pipeline.execute(raise_on_error=False)


def replayed(commands):
    """Return a machine that has replayed a transaction of level 2 within a bound on its memory."""
    machine = Machine(TABLE, 16, Random)
    words = [[str(word).encode() for word in command] for command in commands]
    entries = [raising(2), [b"SET", b"big", b"x" * 10 * MB], [b"REDAN.EXEC.GROWING", *composed(b"", (), words)[1:]]]
    tracemalloc.start()
    try:
        for index, command in enumerate(entries, 1):
            payload = encode_commands([command])
            machine.begin_entry(index, 1, index, payload)
            machine.replay(payload)
            machine.end_entry()
        assert tracemalloc.get_traced_memory()[1] < REPLAY_BYTES_MAX
    finally:
        tracemalloc.stop()
    return machine


def test_old_log_entry_whose_reads_return_gigabytes_is_replayed():
    assert replayed(READS).databases[0].get(b"a") == 1


def test_old_log_entry_whose_setbits_add_gigabytes_of_padding_is_replayed():
    assert replayed(DAYS).databases[0].key_count == len(DAYS) + 1


def test_transactions_needing_gigabytes_of_memory_return_errors_and_node_survives(tmp_path):
    node = NodeProcess(tmp_path, "--maxmemory", "64mb")
    try:
        client = LimitedNode(node).start()
        client.set("big", b"x" * 10 * MB)
        with pytest.raises(redis.ResponseError, match="would add about"):
            send(client, DAYS, is_transaction=True)
        replies = send(client, DAYS, is_transaction=False)
        assert replies[:4] == [0] * 4
        assert {type(reply) for reply in replies[4:]} == {redis.OutOfMemoryError}
        client.delete("day:0", "day:1")
        with pytest.raises(redis.ResponseError, match="nothing was done"):
            send(client, READS, is_transaction=True)
        node.kill()
        client = LimitedNode(node).start()
        assert (client.get("a"), client.strlen("big")) == (None, 10 * MB)
    finally:
        node.kill()

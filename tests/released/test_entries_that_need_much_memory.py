"""Release b11048f could log an entry that ran out of memory at every start. The current version must apply it."""

from __future__ import annotations

import os
import resource
from contextlib import suppress

import pytest
import redis

from tests.harness.process import NodeProcess
from tests.released.programs import TODAY, released_node

pytestmark = pytest.mark.slow

MB = 1024 * 1024
MEMORY = 1024 * MB
BIT = 120_000_000
DAYS = [("SETBIT", f"day:{number}", BIT, 1) for number in range(100)]
READS = [("SET", "a", 1), *[("GETRANGE", "big", 1, -1)] * 2000]


class LimitedNode:
    """A node whose memory is limited to 1 GiB."""

    def __init__(self, node):
        self.node = node

    def start(self):
        self.node.launch()
        resource.prlimit(self.node.pid, resource.RLIMIT_DATA, (MEMORY, MEMORY))
        self.node.wait_until_ready()
        return redis.Redis(*self.node.addresses["resp"], socket_timeout=60, retry=None)

    def has_ended(self):
        os.waitid(os.P_PID, self.node.pid, os.WEXITED | os.WNOWAIT)
        return not self.node.is_running


def send(client, commands, *, is_transaction):
    pipeline = client.pipeline(transaction=is_transaction)
    for command in commands:
        pipeline.execute_command(*command)
    return pipeline.execute(raise_on_error=False)


@pytest.fixture
def upgraded(tmp_path):
    """Return a function that crashes an old release with a transaction, then starts the current version on its data."""
    node = released_node("b11048f", tmp_path, "--maxmemory", "64mb")
    limited = LimitedNode(node)

    def upgrade_after(commands):
        client = limited.start()
        client.set("big", b"x" * 10 * MB)
        with suppress(redis.ConnectionError):
            send(client, commands, is_transaction=True)
        assert limited.has_ended()
        assert "MemoryError" in node.log_path.read_text()
        TODAY.is_run_by(node)
        return limited, limited.start()

    yield upgrade_after
    node.kill()


@pytest.mark.nightly
def test_node_replays_old_log_entry_whose_reads_return_gigabytes(upgraded):
    _limited, client = upgraded(READS)
    assert (client.get("a"), client.strlen("big")) == (b"1", 10 * MB)


@pytest.mark.nightly
def test_node_replays_old_log_entry_whose_setbits_add_gigabytes_of_padding(upgraded):
    limited, client = upgraded(DAYS)
    assert client.dbsize() == 101
    with pytest.raises(redis.OutOfMemoryError):
        client.set("more", 1)
    assert limited.node.stop() == 0
    client = limited.start()
    assert limited.node.wait_for_events("snapshot_loaded")
    assert [(client.getbit(key, BIT), client.bitcount(key)) for _, key, _, _ in DAYS[::9]] == [(1, 1)] * 12
    assert client.delete(*(key for _, key, _, _ in DAYS)) == 100
    assert client.set("more", 1)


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
        # The node may also close a connection that does not read the remaining replies fast enough.
        with suppress(redis.ConnectionError):
            assert "output_buffer_bytes_max" in str(send(client, READS, is_transaction=True)[-1])
        node.kill()
        assert LimitedNode(node).start().get("a") == b"1"
    finally:
        node.kill()

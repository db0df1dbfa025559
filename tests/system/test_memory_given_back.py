"""A real node takes about the memory that it counts, and gives that of removed keys back to the system."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from pathlib import Path
from random import Random

import pytest

from kvservice.protocol.encoding import encode_commands
from tests.harness.cluster_processes import ClusterNode, ClusterProcesses
from tests.harness.process import TIMEOUT_S

pytestmark = pytest.mark.usefixtures("unforked_nodes")

VALUE_BYTES = 50_000
"""Too short for pages of its own, which the allocator would give back by itself."""
COUNT = 3000
KEYS = 1_000_000
BATCH_KEYS = 2000
STRING = ("SET", "v" * 64)
HASH = ("HSET", *[word for number in range(5) for word in (f"field{number}", f"value-{number:04}")])


def for_each_key(node: ClusterNode, keys: Sequence[bytes], name: str, *rest: str) -> set[bytes]:
    """Send a command for each key, faster than redis-py would; return the first words of the replies."""
    head, tail, words = name.encode(), [word.encode() for word in rest], set[bytes]()
    with socket.create_connection(node.addresses["resp"], TIMEOUT_S) as client, client.makefile("rb") as replies:
        for first in range(0, len(keys), BATCH_KEYS):
            commands = [[head, key, *tail] for key in keys[first : first + BATCH_KEYS]]
            client.sendall(encode_commands(commands))
            words.update(replies.readline().split()[0] for _ in commands)
    return words


def names(prefix: bytes = b"key") -> list[bytes]:
    return [b"%b:%012d" % (prefix, number) for number in range(KEYS)]


def used_bytes(node: ClusterNode) -> int:
    with node.client() as client:
        return int(client.info("memory")["used_memory"])


def test_flushall_returns_memory_to_operating_system(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 1, "--fsync", "os") as cluster:
        node = cluster["n1"]
        client = node.client()
        with client.pipeline(transaction=False) as pipeline:
            for number in range(COUNT):
                pipeline.setrange(f"key:{number}", VALUE_BYTES - 1, "x")
            pipeline.execute()
        full = node.resident_bytes
        client.flushall()
        cluster.until(lambda: node.resident_bytes < full - COUNT * VALUE_BYTES * 3 // 4, "memory to be given back")


def test_deleting_large_values_returns_memory_to_operating_system(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 1, "--fsync", "os") as cluster:
        node, keys = cluster["n1"], [f"key:{number}" for number in range(300)]
        client = node.client()
        for key in keys:
            client.set(key, b"x" * 1_000_000)
        full = node.resident_bytes
        client.delete(*keys[:-1])
        cluster.until(lambda: node.resident_bytes < full - 200_000_000, "memory to be given back")


@pytest.mark.parametrize(("write", "mode"), [(STRING, "SYNC"), (HASH, "ASYNC")], ids=["strings", "hashes"])
def test_flushall_returns_four_fifths_of_what_small_keys_took(
    write: tuple[str, ...], mode: str, tmp_path: Path
) -> None:
    with ClusterProcesses(tmp_path, 1, "--fsync", "os") as cluster:
        node = cluster["n1"]
        empty = node.resident_bytes
        assert for_each_key(node, names(), *write) <= {b"+OK", b":5"}
        growth = node.resident_bytes - empty
        assert 0.8 < used_bytes(node) / growth < 1.2
        with node.client() as client:
            client.execute_command("FLUSHALL", mode)
        cluster.until(lambda: node.resident_bytes < empty + growth / 5, "memory to be given back")


@pytest.mark.parametrize("prefix", [b"key", b"{a}"])
@pytest.mark.parametrize("removal", ["DEL", "PEXPIRE 1"])
def test_removing_most_short_strings_at_random_returns_four_fifths_of_their_share(
    removal: str, prefix: bytes, tmp_path: Path
) -> None:
    keys, share = names(prefix), 0.9
    with ClusterProcesses(tmp_path, 1, "--fsync", "os") as cluster:
        node = cluster["n1"]
        empty = node.resident_bytes
        assert for_each_key(node, keys, *STRING) == {b"+OK"}
        full = node.resident_bytes
        assert for_each_key(node, Random(0).sample(keys, int(share * KEYS)), *removal.split()) == {b":1"}
        cluster.until(lambda: full - node.resident_bytes > 0.8 * share * (full - empty), "memory to be given back")


@pytest.mark.parametrize(("policy", "replies"), [("noeviction", {b"+OK", b"-OOM"}), ("allkeys-lru", {b"+OK"})])
def test_full_node_stays_near_maxmemory(policy: str, replies: set[bytes], tmp_path: Path) -> None:
    limit = 64 << 20
    options = "--fsync", "os", "--maxmemory", str(limit), "--maxmemory-policy", policy
    with ClusterProcesses(tmp_path, 1, *options) as cluster:
        node = cluster["n1"]
        empty = node.resident_bytes
        assert for_each_key(node, names(), *STRING) == replies
        assert 0.95 < used_bytes(node) / limit < 1.07
        assert node.resident_bytes - empty < 1.4 * limit
        with node.client() as client:
            assert limit / client.dbsize() < 140, "0.6.0 counts over 200 bytes for such a key"

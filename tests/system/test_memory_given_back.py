"""A real node gives the memory of flushed values back to the system."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.harness.cluster_processes import ClusterProcesses

pytestmark = pytest.mark.usefixtures("unforked_nodes")

VALUE_BYTES = 50_000
"""Too short for pages of its own, which the allocator would give back by itself."""
COUNT = 3000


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


@pytest.mark.parametrize("deletion", ["FLUSHALL", "DEL"])
def test_removing_short_strings_returns_memory_to_operating_system(deletion: str, tmp_path: Path) -> None:
    batches = [[f"key:{number}" for number in range(first, first + 2000)] for first in range(0, 200_000, 2000)]
    with ClusterProcesses(tmp_path, 1, "--fsync", "os") as cluster:
        node = cluster["n1"]
        client = node.client()
        for keys in batches:
            client.mset(dict.fromkeys(keys, "v" * 200))
        goal = node.resident_bytes - client.info("memory")["used_memory"] * 2 // 3
        for arguments in batches if deletion == "DEL" else [[]]:
            client.execute_command(deletion, *arguments)
        cluster.until(lambda: node.resident_bytes < goal, "memory to be given back")

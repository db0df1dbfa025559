"""Real nodes on small file systems: a full disk leaves reads and deletes working, and writes resume by themselves."""

from __future__ import annotations

import os
from contextlib import ExitStack
from pathlib import Path

import pytest
import redis

from persistence.reserve import RESERVE
from tests.harness.cluster_processes import ClusterProcesses, store
from tests.harness.process import NodeProcess
from tests.harness.small_disk import fill, needs_mount, small_disk
from tests.harness.waiting import until

DISK_BYTES = 8 << 20
VALUE_BYTES = 20_000
KEYS_MAX = DISK_BYTES // VALUE_BYTES
SMALL = ("--wal-segment-bytes", "256kb")


def node_on(disk: Path) -> NodeProcess:
    node = NodeProcess(disk.parent, *SMALL)
    node.data_dir = disk / "data"
    return node


def refusal(client: redis.Redis, key: str = "probe") -> str:
    """Write a value that does not compress; return the error, or nothing."""
    try:
        client.set(key, os.urandom(VALUE_BYTES))
    except redis.OutOfMemoryError as error:
        return str(error)
    return ""


def write(client: redis.Redis, keys: list[str]) -> None:
    for key in keys:
        until(lambda key=key: not refusal(client, key), f"room for {key}")


@needs_mount
def test_writes_that_would_fill_disk_are_rejected_until_keys_are_deleted(tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk", DISK_BYTES) as disk, node_on(disk) as node:
        keys = [f"k{number}" for number in range(KEYS_MAX // 3)]
        # The log of these writes alone is larger than the disk.
        write(node.client(), keys * 4)
        with node.client() as client:
            keys += [key for key in map(str, range(KEYS_MAX)) if not refusal(client, key)]
            # Deletes are never rejected, and their log entries could use up the space that snapshots need.
            deletes = client.pipeline(transaction=False)
            for _ in range(KEYS_MAX // 2):
                deletes.srem("none", bytes(VALUE_BYTES))
                if len(deletes) == 5:
                    assert deletes.execute() == [0] * 5
        assert len(keys) < KEYS_MAX // 2
        assert "snapshot_failed" not in {event["event"] for event in node.events()}
        node.kill()
        with node.start().client() as client:
            assert client.delete(*keys) == len(keys)
            write(client, keys[: KEYS_MAX // 3])


@needs_mount
def test_node_restarts_and_serves_deletes_while_another_program_fills_disk(tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk", DISK_BYTES) as disk, node_on(disk) as node:
        keys = [f"{number:05000}" for number in range(100)]
        write(node.client(), keys)
        node.kill()
        filler = fill(disk)
        with node.start().client() as client:
            assert "no disk space on" in refusal(client)
            # The long key names of these deletes fill two log segments.
            for key in keys:
                # Space from the reserve is briefly free while a segment is prepared. This small one has none to lose.
                if any(file.stat().st_size == 256 << 10 for file in (node.data_dir / "wal").glob("*.next")):
                    fill(disk)
                assert (client.strlen(key), client.delete(key)) == (VALUE_BYTES, 1)
            filler.unlink()
            write(client, ["again"])
            until(lambda: (node.data_dir / RESERVE).stat().st_size >= 768 << 10, "the reserve to be refilled")
        assert node.stop() == 0


@needs_mount
def test_writes_are_rejected_only_while_majority_of_disks_is_full(tmp_path: Path) -> None:
    cluster = ClusterProcesses(tmp_path, 3, *SMALL)
    with ExitStack() as stack:
        for node in cluster.nodes.values():
            node.data_dir = stack.enter_context(small_disk(tmp_path / f"disk-{node.name}", DISK_BYTES)) / "data"
        stack.enter_context(cluster)
        leader, (first, second) = cluster.leader(), cluster.followers()
        for name in cluster.nodes:
            store(leader.client(), name, "kept")
        fillers = [fill(first.data_dir.parent)]
        first.wait_for_events("disk_full")
        assert [refusal(node.client()) for node in (first, second, leader)] == [""] * 3
        fillers.append(fill(second.data_dir.parent))
        until(lambda: f"on {first.name}, {second.name};" in refusal(leader.client()), "the followers to be named")
        fillers.append(fill(leader.data_dir.parent))
        until(lambda: "on n1, n2, n3;" in refusal(leader.client()), "all nodes to be named")
        for name, node in cluster.nodes.items():
            with node.client() as client:
                assert (client.get(name), client.delete(name)) == (b"kept", 1)
                with pytest.raises(redis.OutOfMemoryError, match="no disk space"):
                    client.set(name, "more")
        for filler in fillers:
            filler.unlink()
        write(first.client(), ["again"])

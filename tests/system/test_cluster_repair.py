"""Real nodes that are damaged, removed or moved: what they report, and how they rejoin."""

from __future__ import annotations

from pathlib import Path

import pytest
import redis

from persistence.disk import RealDisk
from persistence.snapshot import SnapshotFile, list_snapshots
from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, ClusterNode, ClusterProcesses, free_ports
from tests.harness.process import PLANES, NodeProcess, readyz


def flip(path: Path) -> None:
    """Flip a bit in the middle of a file's content."""
    content = bytearray(path.read_bytes())
    content[len(content.rstrip(b"\0")) // 2] ^= 1
    path.write_bytes(content)


def snapshots_of(node: NodeProcess) -> list[SnapshotFile]:
    return list_snapshots(node.data_dir / "snapshots", RealDisk())


def set_aside(node: NodeProcess) -> list[str]:
    """Return the names of the files that the node has moved aside, without their numeric prefixes."""
    return sorted(path.name.partition("-")[2] for path in (node.data_dir / "damaged").iterdir())


def has_bound(node: NodeProcess) -> bool:
    """Return whether a launched node listens on all its ports."""
    node.read_addresses()
    return set(PLANES) <= node.addresses.keys()


# -- damage ------------------------------------------------------------------------------------------------------------


def test_single_node_with_corrupt_wal_exits_and_reports_file_and_offset(tmp_path: Path) -> None:
    with NodeProcess(tmp_path) as node:
        for number in range(100):
            node.client().set(f"k{number}", number)
        node.kill()
        (segment,) = (node.data_dir / "wal").glob("*.wal")
        flip(segment)
        for _ in range(2):
            node.launch()
            assert node.wait() == 3
            (refused,) = [line for line in node.events() if line["event"] == "data_directory_refused"]
            assert f"{segment} is damaged at offset" in str(refused["error"])
        assert not (node.data_dir / "damaged").exists()


def test_corrupt_snapshot_is_moved_aside_and_node_recovers_from_older_one_and_log(tmp_path: Path) -> None:
    with NodeProcess(tmp_path) as node:
        for number in range(2):
            node.client().set(f"k{number}", number)
            assert node.client().save()
        node.kill()
        newest = snapshots_of(node)[0]
        flip(newest.path)
        node.start()
        assert set_aside(node) == [newest.path.name]
        assert node.client().mget("k0", "k1") == [b"0", b"1"]


def test_joining_node_receives_new_snapshot_when_existing_one_on_leader_is_corrupt(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 1, "--wal-segment-bytes", "64kb") as cluster:
        leader = cluster["n1"]
        for number in range(60):
            leader.client().mset({f"k{number}-{part}": "x" * 1000 for part in range(20)})
        for _ in range(2):
            leader.client().incr("count")
            cluster.ctl("snapshot")
        damaged = snapshots_of(leader)[0]
        flip(damaged.path)
        joined = cluster.joining("n2").start()
        assert set_aside(leader) == [damaged.path.name]
        assert joined.client().dbsize() == 1201
        assert leader.wait_for_events("snapshot_not_sent")[0]["peer"] == "n2"


# -- membership --------------------------------------------------------------------------------------------------------


def test_removed_node_reports_removal_and_rejects_commands_even_after_restart(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3, *DEFAULT_ELECTION_TIMEOUT) as cluster:
        cluster["n1"].client().set("k", "v")
        removed, stays = cluster.followers()
        term = cluster.leader().status().term
        cluster.ctl("remove", removed.name, at=removed)
        cluster.until(lambda: readyz(removed)[1].count("not a member") == 1, "the removed node to hear of it")
        assert readyz(removed)[0] == 503
        for _ in range(2):
            cluster.until(lambda: removed.has_said("removed_from_cluster"), "the removed node to say so")
            with pytest.raises(redis.exceptions.ClusterDownError):
                removed.client().get("k")
            assert removed.client().role()[0] == b"slave"
            assert removed.client().info("replication")["role"] == "slave"
            assert {node.status().term for node in cluster.running()} == {term}, "it campaigned"
            removed.kill()
            removed.launch()
            cluster.until(lambda: has_bound(removed), "the removed node to start")
        cluster.ctl("add", removed.name, removed.peer_address, at=stays)
        cluster.until(lambda: removed.client().get("k") == b"v", "the node to be a member again")


def test_membership_is_updated_when_node_restarts_at_new_address(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 1) as cluster:
        joined = cluster.joining("n2").start()
        cluster.ctl("promote", "n2")
        joined.stop()
        moved = ClusterNode("n2", tmp_path / "n2", free_ports(1)[0])
        cluster.nodes["n2"] = moved
        moved.start()
        found = [cluster["n1"].peer_address, moved.peer_address]
        cluster.until(
            lambda: [row["peer_address"] for row in cluster.ctl("members", at=moved)] == found, "the address to change"
        )
        assert cluster["n1"].client().set("k", "v")


def test_initial_member_advertises_new_address_from_its_initial_cluster_flag(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3) as cluster:
        before, *others = cluster.followers()
        before.stop()
        port = free_ports(1)[0]
        members = {node.name: node.peer_address for node in cluster.nodes.values()}
        members[before.name] = f"127.0.0.1:{port}"
        flag = ",".join(f"{name}={address}" for name, address in members.items())
        moved = ClusterNode(before.name, tmp_path / before.name, port, "--initial-cluster", flag)
        cluster.nodes[before.name] = moved
        moved.start()
        cluster.until(
            lambda: {row["name"]: row["peer_address"] for row in cluster.ctl("members", at=others[0])} == members,
            "the address to change",
        )
        assert moved.client().set("k", "v")

"""Tests of the directories and ports of `redan dev`, and of what it rejects before it starts any process."""

from __future__ import annotations

import json
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from kvservice.cli import local_cluster
from kvservice.cli.dev import dev_command
from kvservice.cli.local_cluster import HOST, LISTENERS, NODES, LocalCluster, NoCluster, PortsTaken
from tests.harness.cluster_processes import free_ports


@pytest.fixture(autouse=True)
def _own_ports(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep away from the usual ports, which a `redan dev` of another test may take as soon as they are released."""
    first, *spare = free_ports(32)
    monkeypatch.setattr(local_cluster, "FIRST_PORTS", dict.fromkeys(local_cluster.FIRST_PORTS, first))
    monkeypatch.setattr(local_cluster, "SPARE_PORTS", spare)


def stopped(directory: Path, count: int | None, shards: int | None = None) -> LocalCluster:
    cluster = LocalCluster(directory, count, shards)
    cluster.stop()
    return cluster


def ports(cluster: LocalCluster) -> list[int]:
    return [node.ports[listener] for node in cluster.nodes for listener in LISTENERS]


def test_dev_cluster_defaults_to_three_nodes_and_assigns_distinct_ports(tmp_path: Path) -> None:
    assert [node.name for node in stopped(tmp_path / "a", None).nodes] == ["n1", "n2", "n3"]
    five = ports(stopped(tmp_path / "b", 5))
    assert len(set(five)) == 5 * len(LISTENERS)


def test_dev_cluster_reuses_node_count_and_ports_from_existing_directory(tmp_path: Path) -> None:
    first = stopped(tmp_path, 2)
    for count in (None, 2):
        assert ports(stopped(tmp_path, count)) == ports(first)
    with pytest.raises(NoCluster, match="holds a cluster of 2, and --nodes says 5"):
        stopped(tmp_path, 5)
    assert NODES == 3


def test_dev_cluster_reports_ports_that_are_in_use(tmp_path: Path) -> None:
    cluster = stopped(tmp_path, 1)
    port = cluster.nodes[0].ports["grpc"]
    with socket.create_server((HOST, port)), pytest.raises(PortsTaken, match=f"n1 grpc {HOST}:{port}"):
        stopped(tmp_path, 1)


@pytest.mark.parametrize("content", ["{", "[]", '{"n1": {}}', '{"n1": {"resp": "x"}}', '{"n1": 7}'])
def test_dev_command_rejects_malformed_cluster_json(
    tmp_path: Path, content: str, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "cluster.json").write_text(content)
    assert dev_command(None, tmp_path, []) == 2
    assert f"redan: {tmp_path}/cluster.json cannot be read" in capsys.readouterr().err


def test_dev_command_rejects_directory_that_cannot_be_created(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "file").write_bytes(b"")
    assert dev_command(3, tmp_path / "file", []) == 2
    assert "cannot be used" in capsys.readouterr().err


def test_dev_cluster_reuses_shard_layout_from_existing_directory(tmp_path: Path) -> None:
    first = stopped(tmp_path, 2, 2)
    assert [(node.name, node.shard) for node in first.nodes] == [("s0-n1", 0), ("s0-n2", 0), ("s1-n1", 1), ("s1-n2", 1)]
    assert len({port for node in first.nodes for port in node.ports.values()}) == 4 * len(LISTENERS)
    again = stopped(tmp_path, None)
    assert (again.shards, [node.ports for node in again.nodes]) == (2, [node.ports for node in first.nodes])
    with pytest.raises(NoCluster, match="holds a cluster with 2 shards, and --shards says 3"):
        stopped(tmp_path, None, 3)


def test_dev_cluster_keeps_ports_reserved_while_no_node_listens_on_them(tmp_path: Path) -> None:
    with ExitStack() as stack:
        first = LocalCluster(tmp_path / "a", 3)
        stack.callback(first.stop)
        assert not set(ports(stopped(tmp_path / "b", 3))) & set(ports(first))
        with pytest.raises(PortsTaken, match="in use"):
            stopped(tmp_path / "a", 3)
        with pytest.raises(PortsTaken, match="cannot reserve 20 ports"):
            stopped(tmp_path / "c", 4)
        socket.create_server((HOST, first.nodes[0].ports["resp"])).close()
    assert ports(stopped(tmp_path / "a", 3)) == ports(first)


def test_directory_without_cluster_ports_gets_them_once_and_keeps_its_other_ports(tmp_path: Path) -> None:
    first = LocalCluster(tmp_path, 2)
    first.stop()
    old = {node.name: {each: port for each, port in node.ports.items() if each != "cluster"} for node in first.nodes}
    (tmp_path / "cluster.json").write_text(json.dumps(old))
    starts = []
    for _ in range(2):
        cluster = LocalCluster(tmp_path, None)
        cluster.stop()
        starts.append({node.name: node.ports for node in cluster.nodes})
    assert (
        starts[0]
        == starts[1]
        == {name: {**ports, "cluster": starts[0][name]["cluster"]} for name, ports in old.items()}
    )

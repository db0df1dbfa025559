"""The number of databases differs between starts or between nodes, and no command changes its result."""

from __future__ import annotations

from pathlib import Path

import pytest
import redis

from replication.feature_level import NEWEST_LEVEL
from tests.harness.cluster_processes import ClusterProcesses, store
from tests.harness.process import NodeProcess


@pytest.mark.parametrize("end", ["kill", "stop"])
def test_node_refuses_to_start_with_fewer_databases_than_its_data_uses(tmp_path: Path, end: str) -> None:
    with NodeProcess(tmp_path) as node:
        with node.client() as client:
            client.execute_command("SELECT", 9)
            client.set("key", "value")
        getattr(node, end)()
    with pytest.raises(RuntimeError, match=r"(?s)ended with 2.*the data uses database 9.*--databases 10 or more"):
        NodeProcess(tmp_path, "--databases", "9").start()
    with NodeProcess(tmp_path, "--databases", "10") as node, node.client() as client:
        client.execute_command("SELECT", 9)
        assert client.get("key") == b"value"


def test_rejected_swapdb_is_not_applied_after_restart_with_more_databases(tmp_path: Path) -> None:
    with NodeProcess(tmp_path) as node, node.client() as client:
        client.set("key", "value")
        with pytest.raises(redis.ResponseError, match="out of range"):
            client.swapdb(0, 20)
        node.kill()
    with NodeProcess(tmp_path, "--databases", "32") as node, node.client() as client:
        assert client.get("key") == b"value"
        assert client.swapdb(0, 20)
        node.kill()
    with pytest.raises(RuntimeError, match=r"(?s)ended with 2.*--databases 21 or more"):
        NodeProcess(tmp_path).start()


def test_extra_database_is_usable_only_after_every_member_is_configured_with_it(tmp_path: Path) -> None:
    cluster = ClusterProcesses(tmp_path, 3)
    first, *others = cluster.nodes.values()
    first.environment["REDAN_DATABASES"] = "32"
    with cluster:
        cluster.until(lambda: first.has_said("feature_level_reached", feature_level=NEWEST_LEVEL), "the level")
        if cluster.leader() is not first:
            cluster.ctl("transfer", first.name)
        store(first.client(), "key", "value")
        with pytest.raises(redis.ResponseError, match="out of range"):
            first.client().move("key", 20)
        assert [node.client().get("key") for node in cluster.running()] == [b"value"] * 3
        for node in others:
            node.stop()
            node.environment["REDAN_DATABASES"] = "32"
            node.start()
        cluster.until(lambda: first.client().move("key", 20), "database 20 to be accepted")
        for node in cluster.running():
            with redis.Redis(*node.addresses["resp"], db=20) as client:
                assert client.get("key") == b"value"

"""A Redis Cluster client keeps working while a cluster of 0.6.0 is upgraded as the changelog says."""

from __future__ import annotations

from pathlib import Path

import redis
from redis.backoff import ConstantBackoff
from redis.cluster import ClusterNode
from redis.retry import Retry

from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.shard_processes import CLUSTER_PORT
from tests.released.programs import TODAY, released_program

WITH_ONE_PORT = "9250549"


def client_of(cluster: ClusterProcesses, plane: str) -> redis.RedisCluster:
    seeds = [ClusterNode(*node.addresses[plane]) for node in cluster.running()]
    return redis.RedisCluster(startup_nodes=seeds, retry=Retry(ConstantBackoff(0.1), 100))


def test_cluster_client_works_with_every_mix_of_versions_and_then_moves_to_the_cluster_port(tmp_path: Path) -> None:
    cluster = ClusterProcesses(tmp_path, 3, "--cluster-enabled", "yes", *CLUSTER_PORT)
    for node in cluster.nodes.values():
        released_program(WITH_ONE_PORT).is_run_by(node)
    with cluster:
        for upgraded, node in enumerate(cluster.nodes.values(), 1):
            node.stop()
            TODAY.is_run_by(node)
            node.start()
            with client_of(cluster, "resp") as client:
                assert client.set(node.name, upgraded)
                assert len(client.keys(target_nodes="primaries")) == upgraded
        with client_of(cluster, "cluster") as client:
            assert client.set("last", 4)
            assert [client.get(key) for key in ("n1", "n2", "n3", "last")] == [b"1", b"2", b"3", b"4"]
            assert [each.port for each in client.get_primaries()] == [cluster.leader().addresses["cluster"][1]]

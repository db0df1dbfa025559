"""Tools and clients that get a list of nodes work although the first one is cut off from a healthy cluster."""

from __future__ import annotations

import subprocess

import pytest
import redis
from redis.cluster import ClusterNode

from kvservice.cli.connection import Connection
from kvservice.cli.execute_session import ExecuteSession
from redan_client import Client
from tests.harness.links import cut_off
from tests.harness.process import ROOT, TIMEOUT_S
from tests.harness.relays import RelayCluster
from tests.harness.shard_processes import CLUSTER_PORT, cluster_port_client

OLDER_PYTHON = ROOT / "build" / "user-tools" / "arq" / "bin" / "python"
"""It has redis-py 5."""


@pytest.fixture
def cluster(tmp_path):
    with RelayCluster(tmp_path, 3, "--cut-off-after-ms", "2000", *CLUSTER_PORT) as running:
        yield running


def cut_off_first(cluster, nodes):
    cut_off(cluster, nodes[0])
    cluster.until(lambda: nodes[0].client().role()[0] == b"slave", "the node to be cut off")


def test_tools_and_clients_skip_a_first_endpoint_that_is_cut_off(cluster, tmp_path):
    nodes = [*cluster.followers(), cluster.leader()]
    endpoints = [node.grpc_endpoint for node in nodes]
    session = ExecuteSession(Connection(tuple(endpoints)), 0, "raw", TIMEOUT_S)
    cut_off_first(cluster, nodes)
    assert session.run([b"SET", b"k", b"new"])
    with Client(endpoints) as client:
        assert client.get("k", read_mode="stale") == b"new"
    with redis.RedisCluster(startup_nodes=[ClusterNode(*nodes[0].addresses["cluster"])]) as client:
        assert client.incr("count") == 1
    for line, expected in {
        "ctl exec GET k": "new",
        "ctl members -o json": '"leader": true',
        f"export --rdb {tmp_path}/all.rdb": "keys: 2,",
        "ctl shard prepare": "",
    }.items():
        code, said = nodes[0].redan(*line.split(), "--endpoint", ",".join(endpoints))
        assert (code, expected in said) == (0, True), said


def test_follower_flags_a_peer_that_it_hears_but_that_is_cut_off_from_the_leader(cluster):
    leader, (lost, other) = cluster.leader(), cluster.followers()

    def flags():
        nodes = cluster_port_client(other).execute_command("CLUSTER NODES")
        return nodes.get("{}:{}".format(*lost.addresses["cluster"]), {}).get("flags")

    cluster.until(lambda: flags() == "slave", "the followers to meet")
    cluster.links.cut(leader.name, lost.name)
    cluster.links.cut(lost.name, leader.name)
    cluster.until(lambda: flags() == "slave,fail", "the flag")
    cluster.links.heal()
    cluster.until(lambda: "fail" not in flags(), "the end of the flag")


@pytest.mark.nightly
@pytest.mark.tools
@pytest.mark.skipif(not OLDER_PYTHON.exists(), reason="needs .ci/install/user_tools")
def test_older_redis_py_skips_a_first_sentinel_that_is_cut_off(cluster):
    nodes = [*cluster.followers(), cluster.leader()]
    cut_off_first(cluster, nodes)
    addresses = [tuple(node.addresses["resp"]) for node in nodes]
    program = f"import redis; print(redis.Sentinel({addresses}).master_for('mymaster').incr('count'))"
    assert subprocess.check_output([OLDER_PYTHON, "-c", program], timeout=TIMEOUT_S) == b"1\n"

"""A node that is cut off from its peers disconnects its clients. An ordinary failover disconnects none."""

from __future__ import annotations

import grpc
import pytest
import redis

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.links import cut_off
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.relays import RelayCluster

pytestmark = pytest.mark.slow

SOON = ("--cut-off-after-ms", "2000")


def connection_after(node, *lines):
    """Return a connection that has sent some commands, once it has read the replies to all but blocking ones."""
    connection = node.connect()
    for line in lines:
        connection.sendall(line.encode() + b"\r\n")
        if not line.startswith("BLPOP"):
            assert not connection.recv(1000).startswith(b"-")
    return connection


def until_closed(connection):
    """Return all that a connection gets."""
    with connection:
        try:
            return b"".join(iter(lambda: connection.recv(1000), b""))
        except ConnectionResetError:
            return b""


def connections_that_need_a_leader(node):
    return {
        "writer": connection_after(node, "SET k old"),
        "reader": connection_after(node, "GET k"),
        "cache": connection_after(node, "HELLO 3", "CLIENT TRACKING ON", "GET k"),
        "subscriber": connection_after(node, "SUBSCRIBE news"),
        "blocked": connection_after(node, "BLPOP queue 0"),
    }


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_partitioned_node_disconnects_clients_until_it_has_leader_again(tmp_path, role):
    with RelayCluster(tmp_path, 3, *SOON) as cluster:
        node = cluster.leader() if role == "leader" else cluster.followers()[0]
        connections, monitoring = connections_that_need_a_leader(node), connection_after(node, "PING")
        with grpc.insecure_channel(node.grpc_endpoint) as channel, monitoring:
            stub = kv_pb2_grpc.KVServiceStub(channel)
            watch = stub.Watch(kv_pb2.WatchRequest(key=b"k"), timeout=TIMEOUT_S)
            next(watch)
            pop = stub.Execute.future(kv_pb2.ExecuteRequest(args=[b"BLPOP", b"queue", b"0"]), timeout=TIMEOUT_S)
            cluster.until(lambda: node.client().info("clients")["blocked_clients"] >= 1, "the pop")
            cut_off(cluster, node)
            received = {name: until_closed(connection) for name, connection in connections.items()}
            assert received == dict.fromkeys(connections, b"") | {"cache": b">2\r\n$10\r\ninvalidate\r\n_\r\n"}
            with pytest.raises(grpc.RpcError):
                next(watch)
            assert (watch.code(), pop.code()) == (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.ABORTED)
            stale = stub.Get(kv_pb2.GetRequest(key=b"k", read_mode=kv_pb2.READ_MODE_STALE), timeout=TIMEOUT_S)
            assert stale.value == b"old"
            monitoring.sendall(b"ROLE\r\n")
            assert b"slave" in monitoring.recv(1000)
            _host, port = node.client().execute_command("SENTINEL GET-MASTER-ADDR-BY-NAME", "mymaster")
            assert port in {other.addresses["resp"][1] for other in cluster.running() if other is not node}
            monitoring.sendall(b"GET k\r\n")
            assert until_closed(monitoring).startswith(b"-CLUSTERDOWN")
        assert node.has_said("cut_off")
        cluster.links.heal()
        cluster.until(lambda: node.client().role()[0] == b"master", "the node to serve again")
        assert node.client().set("k", "new")


def test_partitioned_node_keeps_serving_readers_in_stale_read_mode(tmp_path):
    with RelayCluster(tmp_path, 3, *SOON, "--read-mode", "stale") as cluster:
        node = cluster.leader()
        writer = connection_after(node, "SET k v")
        with connection_after(node, "GET k") as reader:
            cut_off(cluster, node)
            until_closed(writer)
            reader.sendall(b"GET k\r\n")
            assert reader.recv(1000) == b"$1\r\nv\r\n"


def test_a_failover_closes_no_connection_to_a_surviving_node(tmp_path):
    with RelayCluster(tmp_path, 3) as cluster:
        leader, node = cluster.leader(), cluster.followers()[0]
        connections = connections_that_need_a_leader(node)
        cut_off(cluster, leader)
        leader.wait_for_events("cut_off")
        client = node.client()
        assert (client.publish("news", "heard"), client.rpush("queue", "job"), client.set("k", "new")) == (1, 1, True)
        for name in ("writer", "reader"):
            connections[name].sendall(b"GET k\r\n")
        expected = {
            "writer": b"new",
            "reader": b"new",
            "cache": b"invalidate",
            "subscriber": b"heard",
            "blocked": b"job",
        }
        for name, connection in connections.items():
            with connection:
                assert expected[name] in connection.recv(1000), name


def test_sentinel_port_reports_sentinel_mode_and_no_replicas_or_other_sentinels(tmp_path):
    with NodeProcess(tmp_path, "--sentinel-addr", "127.0.0.1:0") as node:
        sentinel = redis.Redis(*node.addresses["sentinel"])
        assert (sentinel.info("server")["redis_mode"], sentinel.role()) == ("sentinel", [b"sentinel", [b"mymaster"]])
        assert (sentinel.sentinel_slaves("mymaster"), sentinel.sentinel_sentinels("mymaster")) == ([], [])
        master = redis.Sentinel([node.addresses["sentinel"]]).master_for("mymaster")
        assert (master.set("k", "v"), master.info("server")["redis_mode"]) == (True, "standalone")

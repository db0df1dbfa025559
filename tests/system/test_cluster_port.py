"""The cluster port of real shards: redirections on every path, with TLS, with and without the compiled server."""

import socket
import subprocess
from contextlib import closing

import pytest

from kvservice.keyspace.slots import slot_of
from tests.harness.cluster_processes import free_ports
from tests.harness.oracle import Connection
from tests.harness.process import NodeProcess
from tests.harness.shard_processes import ShardProcesses, cluster_port_client
from tests.harness.tls_nodes import Certificates, tls_options
from tests.security.doors import context_of


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    return Certificates(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, certificates):
    """Two shards. Shard 1 runs without compiled modules."""
    options = ("--fsync", "always", "--cluster-tls-addr", "127.0.0.1:0", *tls_options(certificates.good, "no"))
    with ShardProcesses(tmp_path_factory.mktemp("shards"), options=options) as shards:
        shards.prepare()
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("REDAN_COMPILED", "no")
            shards.start(1)
        shards.rebalance(2)
        yield shards


class Client(Connection):
    def say(self, *lines):
        return [reply.decode().strip() for reply in self.send([line.encode().split() for line in lines])]

    def close(self):
        self.socket.close()


def connect(cluster, number, plane="cluster"):
    return closing(Client(cluster[number]["n1"].connect(plane)))


def moved(cluster, number, key, plane="cluster"):
    return "-MOVED {} {}:{}".format(slot_of(key.encode()), *cluster[number]["n1"].addresses[plane])


@pytest.mark.parametrize(("here", "there"), [(0, 1), (1, 0)])
def test_port_for_cluster_clients_returns_moved_for_key_of_another_shard(cluster, here, there):
    own, foreign = cluster.key_on(here), cluster.key_on(there)
    redirected = moved(cluster, there, foreign)
    with connect(cluster, here) as client:
        for line in (
            "GET {}",
            "SET {} 1",
            "APPEND {} 1",
            "BLPOP {} 0",
            "WATCH {}",
            "EVAL return 1 {}",
            "SPUBLISH {} m",
        ):
            assert client.say(line.format(foreign)) == [redirected], line
        replies = client.say(f"SET {own} 1", f"SET {foreign} 1", f"INCR {own}", f"GET {foreign}", "PING")
        assert replies == ["+OK", redirected, ":2", redirected, "+PONG"]
        assert client.say(f"MGET {own} {foreign}")[0].startswith("-CROSSSLOT")
        # As in Redis, the redirection comes when the command is queued, or else from EXEC.
        assert redirected in client.say("MULTI", f"SET {foreign} 1", "EXEC")
        assert client.say(f"SSUBSCRIBE {foreign}") == [redirected]
        assert client.say(f"SSUBSCRIBE {own} {foreign}")[0].startswith("-CROSSSLOT")


def test_moved_reply_to_tls_client_names_tls_port(cluster, certificates):
    context = context_of(certificates.good.authority)
    key = cluster.key_on(1)
    connected = socket.create_connection(cluster[0]["n1"].addresses["cluster_tls"])
    with closing(Client(context.wrap_socket(connected, server_hostname="127.0.0.1"))) as client:
        assert client.say(f"GET {key}") == [moved(cluster, 1, key, "cluster_tls")]


def test_countkeysinslot_is_forwarded_to_owning_shard_except_on_port_for_cluster_clients(cluster):
    key = cluster.key_on(1, "counted")
    count = f"CLUSTER COUNTKEYSINSLOT {slot_of(key.encode())}"
    with connect(cluster, 1) as owner, connect(cluster, 0) as other, connect(cluster, 0, "resp") as plain:
        owner.say(f"SET {key} 1")
        assert [client.say(count) for client in (owner, other, plain)] == [[":1"], [":0"], [":1"]]


def test_ssubscribe_for_another_shard_on_regular_port_fails_with_address_of_owner(cluster):
    with connect(cluster, 0, "resp") as client:
        [error] = client.say(f"SSUBSCRIBE {cluster.key_on(1)}")
    assert "SSUBSCRIBE is not relayed" in error
    assert "send it to {}:{},".format(*cluster[1]["n1"].addresses["cluster"]) in error


def test_slot_move_redirects_blocked_client_and_unsubscribes_shard_channel(cluster):
    key = cluster.key_on(0, "moving")
    with connect(cluster, 0) as blocked, connect(cluster, 0) as subscriber, connect(cluster, 0) as other:
        assert "ssubscribe" in subscriber.say(f"SSUBSCRIBE {key}")[0]
        blocked.socket.sendall(f"BLPOP {key} 0\r\n".encode())
        cluster[0].until(lambda: "blocked_clients:1" in other.say("INFO clients")[0], "the client to block")
        cluster.shard_ctl("move", str(slot_of(key.encode())), "--to", "1")
        assert blocked.receive().decode().strip() == moved(cluster, 1, key)
        assert b"sunsubscribe" in subscriber.receive()
    cluster.until_maps_agree()


def test_redis_cli_cluster_check_passes_with_two_shards(cluster):
    address = "{}:{}".format(*cluster[1]["n1"].addresses["resp"])
    command = ["redis-cli", "--cluster", "check", address]
    checked = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert checked.returncode == 0, checked.stdout
    assert "All nodes agree about slots configuration" in checked.stdout
    assert "All 16384 slots covered" in checked.stdout


def test_moved_reply_names_new_leader_of_owning_shard(tmp_path):
    with ShardProcesses(tmp_path, shards=2, nodes=2) as cluster:
        key, owner = cluster.key_on(1), cluster[1]
        [successor] = owner.followers()
        owner.ctl("transfer", successor.name)
        expected = "-MOVED {} {}:{}".format(slot_of(key.encode()), *successor.addresses["cluster"])
        for node in cluster[0].running():
            with closing(Client(node.connect("cluster"))) as client:
                owner.until(lambda: client.say(f"GET {key}") == [expected], "the redirection to the new leader")
        with closing(Client(owner.followers()[0].connect("cluster"))) as client:
            assert client.say(f"SET {key} 1") == ["+OK"], "a follower serves its own shard"


@pytest.mark.parametrize("compiled", ["yes", "no"])
def test_port_for_cluster_clients_opens_once_sharding_is_enabled_and_again_after_restart(tmp_path, compiled):
    [port] = free_ports(1)
    node = NodeProcess(tmp_path, "--cluster-addr", f"127.0.0.1:{port}")
    node.environment = {} if compiled == "yes" else {"REDAN_COMPILED": "no"}
    with node:
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port))
        prepare(node)
        assert cluster_port_client(node).set("key", "value")
        assert node.stop() == 0
        assert "cluster" in node.start().addresses
        assert cluster_port_client(node).get("key") == b"value"


def test_node_keeps_serving_when_its_port_for_cluster_clients_is_already_in_use(tmp_path):
    [port] = free_ports(1)
    with (
        NodeProcess(tmp_path, "--cluster-addr", f"127.0.0.1:{port}") as node,
        socket.create_server(("127.0.0.1", port)),
    ):
        prepare(node)
        node.wait_for_events("listen_failed")
        assert node.client().set("key", "value")
        assert node.stop() == 0


def prepare(node):
    node.wait_for_events("feature_level_reached")
    code, said = node.redan("ctl", "shard", "prepare", "--endpoint", "{}:{}".format(*node.addresses["grpc"]))
    assert code == 0, said

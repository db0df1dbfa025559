"""The cluster port of real nodes: redirections on every path, with TLS, and with a shard on grpc.aio."""

import socket
import subprocess
from contextlib import closing

import pytest

from kvservice.keyspace.slots import slot_of
from tests.harness.cluster_processes import ClusterProcesses, free_ports
from tests.harness.grpc_aio import ON_GRPC_AIO
from tests.harness.oracle import Connection
from tests.harness.process import NodeProcess
from tests.harness.shard_processes import CLUSTER_PORT, ShardProcesses
from tests.harness.tls_nodes import Certificates, tls_options
from tests.security.doors import context_of


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    return Certificates(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, certificates):
    """Two shards. Shard 1 runs on grpc.aio."""
    options = ("--fsync", "always", "--cluster-tls-addr", "127.0.0.1:0", *tls_options(certificates.good, "no"))
    options += ("--cluster-enabled", "yes")
    with ShardProcesses(tmp_path_factory.mktemp("shards"), options=options) as shards:
        shards.prepare()
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PYTHONPATH", ON_GRPC_AIO["PYTHONPATH"])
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
            assert client.say(f"GET {key}", f"SET {key} 1") == ["$-1", expected], "a follower serves only reads"


WRITES = (
    "SET k 1", "INCR k", "DEL k", "HSET k f v", "LPUSH k v", "BLPOP k 0", "XADD k * f v", "GETEX k", "EXPIRE k 9",
    "EVAL return 1 k", "FCALL f 1 k", "JSON.SET k $ 1", "WATCH k",
)  # fmt: skip


@pytest.fixture(scope="module")
def unsharded(tmp_path_factory):
    """Three nodes without shards."""
    nodes = ClusterProcesses(tmp_path_factory.mktemp("nodes"), 3, *CLUSTER_PORT)
    with nodes:
        yield nodes


def on_cluster_port(node):
    return closing(Client(node.connect("cluster")))


def moved_to(node):
    return "-MOVED {} {}:{}".format(slot_of(b"k"), *node.addresses["cluster"])


def test_cluster_port_of_follower_redirects_every_kind_of_write_to_the_leader(unsharded):
    leader, follower = unsharded.leader(), unsharded.followers()[0]
    assert follower.client().set("k", "old"), "the plain port forwards"
    for line in WRITES:
        with on_cluster_port(follower) as client:
            assert client.say("GET k") + client.say(line) == ["$3\r\nold", moved_to(leader)], line
    with on_cluster_port(follower) as client:
        _, queued, executed = client.say("MULTI", "SET k 1", "EXEC")
        assert (queued, executed.split()[0]) == (moved_to(leader), "-EXECABORT")
        assert client.say("PUBLISH news m", "SPUBLISH k m", "PING") == [":0", ":0", "+PONG"]
    assert leader.client().get("k") == b"old"


def test_cluster_port_without_shards_takes_keys_of_several_slots_and_other_databases(unsharded):
    with on_cluster_port(unsharded.leader()) as client:
        assert client.say("SELECT 1", "MSET a 1 b 2", "EXISTS a b") == ["+OK", "+OK", ":2"]


def test_read_does_not_overtake_a_redirected_write_unless_the_client_has_sent_readonly(unsharded):
    leader, follower = unsharded.leader(), unsharded.followers()[0]
    leader.client().set("k", "old")
    with on_cluster_port(follower) as client:
        assert client.say("SET k new", "GET k") + client.say("GET k") == [moved_to(leader)] * 3
        assert client.say("READONLY", "SET k new", "GET k") == ["+OK", moved_to(leader), "$3\r\nold"]


def test_open_connections_to_the_cluster_port_follow_a_change_of_leader(unsharded):
    old, new = unsharded.leader(), unsharded.followers()[0]
    with on_cluster_port(old) as of_old, on_cluster_port(new) as of_new:
        assert of_old.say("SET k 1") + of_new.say("SET k 1") == ["+OK", moved_to(old)]
        unsharded.ctl("transfer", new.name)
        unsharded.until(lambda: of_old.say("SET k 2") == [moved_to(new)], "the former leader to redirect")
        assert of_new.say("SET k 3", "GET k") == ["+OK", "$1\r\n3"]


def test_node_does_not_start_if_its_cluster_port_is_in_use(tmp_path):
    [port] = free_ports(1)
    node = NodeProcess(tmp_path, "--cluster-addr", f"127.0.0.1:{port}")
    with socket.create_server(("127.0.0.1", port)):
        node.launch()
        try:
            node.wait_for_events("listen_failed")
        finally:
            node.kill()

"""Real nodes as one standalone server and as Sentinels, beside a real Redis Sentinel."""

from __future__ import annotations

import shutil
import subprocess

import pytest
import redis
from redis.sentinel import Sentinel

from tests.harness.cluster_processes import ClusterProcesses, free_ports

QUESTIONS = ("MASTER mymaster", "REPLICAS mymaster", "SENTINELS mymaster")


@pytest.fixture
def cluster(tmp_path):
    with ClusterProcesses(tmp_path, 3, "--fsync", "os", "--sentinel-addr", "127.0.0.1:0") as running:
        yield running


def port_of(node):
    return node.addresses["resp"][1]


def raw(port, protocol=3):
    """Return a client that hands replies over as they are."""
    client = redis.Redis("127.0.0.1", port, protocol=protocol, socket_timeout=30, decode_responses=True)
    client.response_callbacks.clear()
    return client


def test_every_node_acts_as_standalone_sentinel_and_publishes_switch_master(cluster):
    old, living = cluster.leader(), cluster.followers()
    for node in cluster.running():
        client = node.client()
        assert (client.info()["redis_mode"], client.info()["cluster_enabled"]) == ("standalone", 0)
        assert client.config_get("cluster-enabled") == {"cluster-enabled": "no"}
        with pytest.raises(redis.ResponseError, match="cluster support disabled"):
            client.execute_command("CLUSTER SLOTS")
    sentinel = Sentinel([("127.0.0.1", port_of(node)) for node in (old, *living)], min_other_sentinels=2)
    assert sentinel.discover_master("mymaster") == ("127.0.0.1", port_of(old))
    sentinel.master_for("mymaster").set("k", "v")
    by_name, by_pattern = raw(port_of(living[0]), 2).pubsub(), raw(port_of(living[1])).pubsub()
    of_program = raw(port_of(living[1])).pubsub()
    on_sentinel_port = raw(living[0].addresses["sentinel"][1]).pubsub()
    by_name.subscribe("+switch-master")
    by_pattern.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
    by_pattern.parse_response()
    subscribers = (by_name, by_pattern, on_sentinel_port, of_program)
    for subscriber in subscribers[1:]:
        subscriber.psubscribe("*")
    assert all(each.get_message(timeout=30)["data"] == 1 for each in subscribers)
    publisher = old.client()
    publisher.publish("+switch-master", "mymaster 127.0.0.1 1 127.0.0.2 2")
    publisher.eval("redis.call('PUBLISH', '+reboot', 'master mymaster 127.0.0.2 2')", 0)
    publisher.publish("+switch-master", "an application's own")
    for subscriber in subscribers:
        assert subscriber.get_message(timeout=30)["data"] == "an application's own", "forged messages are dropped"

    old.kill()

    new = cluster.leader()
    for subscriber in (by_name, by_pattern, on_sentinel_port):
        message = subscriber.get_message(timeout=30)
        assert message["channel"] == "+switch-master"
        assert message["data"].startswith(f"mymaster 127.0.0.1 {port_of(old)} 127.0.0.1 ")
    new.client().publish("orders", "{}")
    assert of_program.get_message(timeout=30)["channel"] == "orders", "a program gets only what was published"
    assert sentinel.discover_master("mymaster") == ("127.0.0.1", port_of(new))
    assert sentinel.master_for("mymaster").get("k") == b"v"
    other = next(node for node in living if node is not new)
    cluster.until(
        lambda: sentinel.discover_slaves("mymaster") == [("127.0.0.1", port_of(other))], "the dead node is down"
    )
    assert sentinel.slave_for("mymaster").get("k") == b"v"


@pytest.fixture
def real_sentinel(tmp_path):
    """Yield the port of a real Sentinel, which watches a master with a replica beside another Sentinel."""
    if shutil.which("redis-server") is None:
        pytest.skip("redis-server is not installed")
    master, replica, *sentinels = free_ports(4)
    server = ["redis-server", "--bind", "127.0.0.1", "--save", "", "--dir", str(tmp_path), "--port"]
    commands = [[*server, str(master)], [*server, str(replica), "--replicaof", "127.0.0.1", str(master)]]
    for port in sentinels:
        (tmp_path / f"{port}.conf").write_text(f"sentinel monitor mymaster 127.0.0.1 {master} 2\n")
        commands.append([server[0], str(tmp_path / f"{port}.conf"), "--sentinel", *server[1:], str(port)])
    processes = [subprocess.Popen(command, stdout=subprocess.DEVNULL) for command in commands]
    yield sentinels[0]
    for process in processes:
        process.kill()
        process.wait()


def test_sentinel_replies_have_same_fields_as_real_redis_sentinel(real_sentinel, cluster):
    theirs, ours = raw(real_sentinel), raw(port_of(cluster.followers()[0]))

    def fields(client):
        master, *lists = [client.execute_command("SENTINEL", *question.split()) for question in QUESTIONS]
        return [[*master], *([*found[0]] if found else [] for found in lists)]

    cluster.until(lambda: all(fields(theirs)), "the real Sentinel has found the others")
    assert fields(ours) == fields(theirs)
    for client in (ours, theirs):
        assert client.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "other") is None
        with pytest.raises(redis.ResponseError, match=r"^No such master with that name$"):
            client.execute_command("SENTINEL", "MASTER", "other")

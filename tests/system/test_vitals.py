"""The cluster status that real nodes report: under traffic, and when members are killed."""

import json
import shlex
import shutil
import socket
import subprocess
import time
import urllib.request
from contextlib import ExitStack

import grpc
import pytest
import redis

from kvservice.cli.program import run_command
from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.waiting import pauses


def fetched(node, path):
    host, port = node.addresses["admin"]
    with urllib.request.urlopen(f"http://{host}:{port}{path}", timeout=TIMEOUT_S) as answer:
        return answer.read().decode()


def asked(node, what):
    return json.loads(fetched(node, f"/v1/{what}"))


def answer_when(node, what, condition):
    """Return the first answer that meets a condition."""
    pause = pauses(lambda: str(answer))
    while not condition(answer := asked(node, what)):
        time.sleep(next(pause))
    return answer


def alarms_of(node, kind, count=1):
    """Wait until a node shows exactly ``count`` alarms of a kind, and return them."""

    def of_kind(state):
        return [alarm for alarm in state["alarms"] if alarm["kind"] == kind]

    return of_kind(answer_when(node, "cluster", lambda state: len(of_kind(state)) == count))


def metrics_of(node):
    lines = [line.rpartition(" ") for line in fetched(node, "/metrics").splitlines() if not line.startswith("#")]
    return {name: float(value) for name, _, value in lines}


def knows_all(state):
    return all(one["disk_free_bytes"] and one["lag"] == 0 and not one["not_ready"] for one in state["members"])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ClusterProcesses(tmp_path_factory.mktemp("vitals"), 3, "--election-timeout-ms", "1500") as running:
        for node in running.running():
            answer_when(node, "cluster", knows_all)
        yield running


def commands_in(history):
    return tuple(round(history["series"][name][-1] * history["step_s"]) for name in ("reads", "writes"))


def test_metrics_history_on_every_node_counts_each_command_sent_to_any_node_once(cluster):
    # At a new cluster's first entry, followers reopen their stream to the leader, and a read in flight runs twice.
    cluster.leader().client().config_set("maxmemory", "1gb")
    cluster.until_all_applied()
    for node in cluster.running():
        answer_when(node, "history", lambda history: commands_in(history) == (0, 0))
    for node in cluster.running():
        client = node.client()
        for _ in range(10):
            client.set("key", "1"), client.get("key"), client.get("key"), client.ping()
        client.pipeline(transaction=True).incr("key").get("key").execute()
        with grpc.insecure_channel(node.grpc_endpoint) as channel:
            stub = kv_pb2_grpc.KVServiceStub(channel)
            stub.Set(kv_pb2.SetRequest(key=b"key", value=b"1"))
            stub.Set(kv_pb2.SetRequest(key=b"key", value=b"1", request_id=node.name))
            stub.Get(kv_pb2.GetRequest(key=b"key"))
    # Each node's next report includes its commands. The new term in a report shows that it has arrived.
    cluster.ctl("transfer")
    term = cluster.leader().status().term
    for node in cluster.running():
        answer_when(node, "cluster", lambda state: all(one["term"] == term for one in state["members"]))
        history = asked(node, "history")
        assert commands_in(history) == (3 * 22, 3 * 13)
        assert 0 < history["series"]["p50_ms"][-1] <= history["series"]["p99_ms"][-1]


def test_follower_reports_version_and_disk_size_of_every_member(cluster):
    node = cluster.followers()[0]
    state = answer_when(node, "cluster", knows_all)
    assert (state["may_fail"], state["leader"]) == (1, cluster.leader().name)
    assert {one["version"] for one in state["members"]} == {node.status().version}
    assert {one["disk_bytes"] for one in state["members"]} == {shutil.disk_usage(node.data_dir).total}
    assert metrics_of(node)["redan_cluster_may_fail"] == node.status().verdict.may_fail == 1


def test_activity_endpoint_lists_clients_of_all_nodes_and_public_endpoints_do_not(cluster):
    clients = {node.name: node.client() for node in cluster.running()}
    for name, client in clients.items():
        client.client_setname(f"private-{name}")
        client.config_set("slowlog-log-slower-than", 0)
        client.echo(b"private\x1b\xff")
        client.config_set("slowlog-log-slower-than", 10_000)
    activity = answer_when(cluster["n2"], "activity", lambda answer: not answer["not_asked"])
    named = {(name, f"private-{name}") for name in clients}
    assert {(row["node"], row["name"]) for row in activity["clients"]} >= named
    assert {
        (row["node"], row["client"]) for row in activity["slow"] if row["command"] == r"ECHO private\x1b\xff"
    } == named
    opened = "".join(fetched(cluster["n2"], path) for path in ("/v1/cluster", "/v1/history", "/metrics"))
    assert "private" not in opened
    assert str(cluster.folder) not in opened


def test_snapshots_endpoint_lists_snapshots_of_other_nodes(cluster):
    [taken] = cluster.ctl("snapshot", at=cluster["n3"])
    [row] = answer_when(cluster["n1"], "snapshots", lambda answer: not answer["not_asked"])["snapshots"]
    assert (row["node"], row["entry"], row["bytes"]) == ("n3", taken["last_index"], taken["bytes"])


@pytest.mark.skipif(shutil.which("redis-cli") is None, reason="needs redis-cli")
def test_command_suggested_by_memory_alarm_clears_it(cluster):
    client, node = cluster.leader().client(), cluster.followers()[0]
    client.set("large", b"x" * 3_000_000)
    client.config_set("maxmemory", "2mb")
    with pytest.raises(redis.OutOfMemoryError):
        client.set("more", "1")
    answer_when(node, "cluster", lambda state: state["headline"] == "Memory is full: writes are refused")
    subprocess.run(shlex.split(alarms_of(node, "memory")[0]["commands"][0]), check=True, timeout=TIMEOUT_S)
    alarms_of(node, "memory", 0)
    assert client.set("more", "1")


def test_cluster_status_reports_nearly_full_disk_and_stalled_node(tmp_path):
    with NodeProcess(tmp_path, "--name", "n1", "--snapshot-every-bytes", "1000000gb") as node:
        assert alarms_of(node, "disk")[0]["title"] == "The disk of n1 is nearly full"
        node.client().get("key")
        node.pause()
        time.sleep(2)
        node.resume()
        answer_when(node, "cluster", lambda state: state["speed"].startswith("Slow: a node stalled for over"))


def test_cluster_status_reports_member_down_lost_majority_and_recovery(tmp_path, capsys):
    with ClusterProcesses(tmp_path, 3) as cluster:
        leader = cluster.leader()
        node, other = (each for each in cluster.running() if each is not leader)
        answer_when(node, "cluster", knows_all)
        leader.kill()
        [alarm] = alarms_of(node, "member_down")
        state = answer_when(node, "cluster", lambda state: state["headline"] == f"Serving without {leader.name}")
        assert (alarm["node"], state["may_fail"]) == (leader.name, 0)
        assert alarm["since"] <= state["time"] - 8
        assert any(event["text"].startswith(f"{leader.name} stopped responding") for event in state["events"])
        assert metrics_of(node)[f'redan_member_silent_seconds{{peer="{leader.name}"}}'] >= 7
        answer_when(node, "activity", lambda activity: activity["not_asked"] == [leader.name])

        other.kill()
        [alarm] = alarms_of(node, "no_majority")
        assert metrics_of(node)['redan_alarms{alarm="no_majority"}'] == 1
        assert run_command(["ctl", "status", "--endpoint", node.grpc_endpoint]) == 1
        printed = capsys.readouterr().out
        assert "Not serving. No majority: 1 of 3 can vote, 2 are needed." in printed
        assert alarm["text"] in printed

        # A node that starts without a majority knows it too.
        node.kill()
        node.launch()
        node.wait_for_events("data_directory_opened")
        node.read_addresses()
        alarms_of(node, "no_majority")

        leader.launch()
        other.launch()
        answer_when(node, "cluster", lambda state: knows_all(state) and state["headline"] == "Healthy")
        assert "no_majority" in {line["alarm"] for line in node.wait_for_events("alarm_ended")}


@pytest.mark.nightly
def test_a_process_that_is_far_larger_than_its_data_raises_an_alarm(tmp_path):
    with NodeProcess(tmp_path, "--name", "n1") as node:
        with ExitStack() as connections:
            for _ in range(30):
                connection = connections.enter_context(socket.create_connection(node.addresses["resp"]))
                connection.sendall(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$16000000\r\n" + b"x" * 15_000_000)
            time.sleep(60)  # The alarm is raised only if its condition lasts.
            assert alarms_of(node, "oversized_process")[0]["title"] == "n1 uses far more memory than its data needs"
        alarms_of(node, "oversized_process", 0)


def test_maxmemory_that_does_not_fit_the_memory_limit_raises_an_alarm_until_it_is_lowered(tmp_path):
    options = "--name", "n1", "--process-memory-max", "256mb", "--maxmemory", "204mb"
    with NodeProcess(tmp_path, *options) as node, node.client() as client:
        [alarm] = alarms_of(node, "maxmemory_too_high")
        assert alarm["title"] == "maxmemory of 204.00M does not fit n1's memory limit of 256.00M"
        assert alarm["title"] in [line["text"] for line in node.wait_for_events("alarm_raised")]
        assert client.execute_command(*alarm["commands"][0].split()[-4:])
        alarms_of(node, "maxmemory_too_high", 0)


@pytest.mark.nightly
def test_password_on_only_some_members_raises_an_alarm(tmp_path):
    with ClusterProcesses(tmp_path, 1) as cluster:
        # A node that joins does not give the cluster its password.
        second = cluster.joining("n2")
        second.environment = {"REDAN_REQUIREPASS": "a-long-password"}
        second.start()
        [alarm] = alarms_of(cluster["n1"], "password_missing")
        assert alarm["title"] == "Clients need a password on n2, but not on n1"
        second.kill()
        second.environment = {}
        second.start()
        ended = {"event": "alarm_ended", "alarm": "password_missing"}
        cluster.until(lambda: any(ended.items() <= line.items() for line in cluster["n1"].events()), "the alarm's end")

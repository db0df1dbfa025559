"""Real followers that get too little processor time for the leader's load."""

import socket
from contextlib import ExitStack
from urllib.request import urlopen

import pytest
import redis

from kvservice.cli.program import run_command
from tests.degraded.faults import repeating, throttled
from tests.degraded.lagging_followers import DOCUMENT
from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, ClusterProcesses
from tests.harness.process import readyz

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(300)]


def overload(stack, leader, slow_nodes):
    client = leader.client()
    client.execute_command("JSON.SET", "order", "$", DOCUMENT)

    def update():
        pipeline = client.pipeline(transaction=False)
        for _ in range(10):
            pipeline.execute_command("JSON.NUMINCRBY", "order", "$.lines[5].count", 1)
        pipeline.execute()

    for node in slow_nodes:
        stack.enter_context(throttled(node.pid, running_s=0.02, period_s=0.1))
    load = stack.enter_context(ExitStack())
    for _ in range(8):
        load.enter_context(repeating(update, 0))
    return load


def test_status_and_metrics_name_the_follower_for_which_writes_are_slowed(tmp_path, capsys):
    with ClusterProcesses(tmp_path, 3, *DEFAULT_ELECTION_TIMEOUT) as cluster, ExitStack() as stack:
        leader, (slow, dead) = cluster.leader(), cluster.followers()
        dead.kill()
        overload(stack, leader, [slow])
        cluster.until(lambda: leader.has_said("writes_slowed", member=slow.name), "slowed writes")
        with urlopen("http://{}:{}/metrics".format(*leader.addresses["admin"])) as response:
            assert f'redan_writes_slowed{{peer="{slow.name}"}} 1' in response.read().decode()
        run_command(["ctl", "status", "--endpoint", leader.grpc_endpoint])
        assert f"Writes are slowed to the speed at which {slow.name} applies them" in capsys.readouterr().out


@pytest.mark.parametrize("ending", ["stop", "kill"])
def test_follower_that_is_behind_slows_nobody_and_does_not_take_over(tmp_path, ending):
    with ClusterProcesses(tmp_path, 3, *DEFAULT_ELECTION_TIMEOUT) as cluster, ExitStack() as stack:
        leader, (slow, other) = cluster.leader(), cluster.followers()
        with overload(stack, leader, [slow]):
            cluster.until(lambda: "catching up" in readyz(slow)[1], "the follower to fall behind")
        assert not leader.has_said("writes_slowed", member=slow.name)
        getattr(leader, ending)()
        cluster.until(lambda: other.status().leader == other.name, "the other follower to lead")


def test_transfer_to_a_follower_that_is_behind_is_obeyed_and_it_is_ready_once_it_has_caught_up(tmp_path):
    with ClusterProcesses(tmp_path, 3, *DEFAULT_ELECTION_TIMEOUT) as cluster:
        leader, slow = cluster.leader(), cluster.followers()[0]
        with ExitStack() as stack:
            overload(stack, leader, [slow])
            cluster.until(lambda: "catching up" in readyz(slow)[1], "the follower to fall behind")
        committed = leader.status().commit_index
        cluster.ctl("transfer", slow.name, at=leader)
        cluster.until(lambda: readyz(slow)[0] == 200, "the new leader to be ready")
        assert slow.status().applied_index >= committed
        assert cluster.leader() is slow


@pytest.mark.parametrize(
    ("stop", "scope"),
    [
        ("CLIENT PAUSE 200000 WRITE", "node"),
        ("CLIENT PAUSE 200000 WRITE", "cluster"),
        ("CLIENT KILL USER loader", "node"),
        ("CLIENT KILL USER loader", "cluster"),
        ("ACL DELUSER loader", "cluster"),
    ],
)
def test_no_slowed_write_is_applied_after_the_command_that_stops_its_client(tmp_path, stop, scope):
    # Flow control waits for the faster follower only. The other one must keep its clients however far it falls behind.
    options = ("--client-scope", scope, "--cut-off-after-ms", "0")
    with ClusterProcesses(tmp_path, 3, *options) as cluster, ExitStack() as stack:
        leader, followers = cluster.leader(), cluster.followers()
        reader = leader.client()
        reader.execute_command("ACL SETUSER loader on >password ~* &* +@all")
        reader.execute_command("JSON.SET", "other", "$", DOCUMENT)
        loaders = [stack.enter_context(socket.create_connection(followers[0].addresses["resp"])) for _ in range(16)]
        for loader in loaders:
            loader.sendall(b"AUTH loader password\r\n")
            assert loader.recv(5) == b"+OK\r\n"

        def count():
            return reader.execute_command("JSON.GET", "other", "$.lines[5].count")

        with overload(stack, leader, followers):
            cluster.until(lambda: leader.has_said("writes_slowed"), "slowed writes")
            at_first = count()
            for loader in loaders:
                loader.sendall(b"JSON.NUMINCRBY other $.lines[5].count 1\r\n" * 1000)
            cluster.until(lambda: count() != at_first, "the first of the follower's writes")
        with redis.Redis(*(followers[0] if scope == "node" else leader).addresses["resp"], socket_timeout=120) as admin:
            assert admin.execute_command(*stop.split())
        at_reply = count()
        cluster.until(lambda: not held_by_throttle(leader), "the end of all slowed writes")
        assert count() == at_reply


def held_by_throttle(node):
    with urlopen("http://{}:{}/metrics".format(*node.addresses["admin"])) as response:
        return 'redan_held_clients{reason="throttle"} 0.0' not in response.read().decode()

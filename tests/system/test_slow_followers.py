"""Real followers that get too little processor time for the leader's load."""

from contextlib import ExitStack
from urllib.request import urlopen

import pytest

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

"""What real nodes report while they answer but make no progress."""

import os
from contextlib import ExitStack

import pytest

from kvservice.cli.program import run_command
from tests.degraded.faults import Disk
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import NodeProcess, readyz
from tests.harness.relays import RelayCluster
from tests.harness.waiting import until
from tests.released.programs import released_program
from tests.released.releases import LATEST
from tests.system.test_vitals import alarms_of, answer_when, asked, knows_all

STEADY = "--election-timeout-ms", "1500"


def exit_code_of_status(node):
    return run_command(["ctl", "status", "--endpoint", node.grpc_endpoint])


def wait_until_recovered(cluster):
    for node in cluster.running():
        answer_when(node, "cluster", lambda state: knows_all(state) and state["may_fail"] == 1)


@pytest.mark.root
@pytest.mark.skipif(os.geteuid() != 0, reason="needs root to delay syncs")
def test_hung_disk_makes_node_unready_only_while_other_nodes_can_serve(tmp_path, capsys):
    cluster = ClusterProcesses(tmp_path, 3, *STEADY)
    disks = {name: Disk(tmp_path / f"{name}.disk") for name in cluster.nodes}
    for name, disk in disks.items():
        cluster[name].wrapper = disk.wrapper
    with cluster, ExitStack() as faults:
        leader, (first, second) = cluster.leader(), cluster.followers()
        faults.enter_context(disks[first.name].slow(600))
        leader.client().set("key", "1")
        until(lambda: "disk hung" in readyz(first)[1])
        assert alarms_of(second, "disk_hung")[0]["node"] == first.name
        assert asked(second, "cluster")["may_fail"] == 0

        faults.enter_context(disks[second.name].slow(600))
        faults.enter_context(leader.connect()).sendall(b"SET key 2\r\n")
        for node in cluster.running():
            alarms_of(node, "disk_hung", 2)
            assert readyz(node)[0] == 200
        assert exit_code_of_status(first) == 1
        assert f"Writes fail. They are waiting for the disk of {first.name}, {second.name}" in capsys.readouterr().out
        faults.close()
        wait_until_recovered(cluster)


@pytest.mark.parametrize("leader_version", ["current", pytest.param(LATEST, marks=pytest.mark.nightly)])
def test_follower_that_receives_from_leader_but_cannot_send_to_it_is_not_ready(tmp_path, capsys, leader_version):
    cluster = RelayCluster(tmp_path, 3, *STEADY)
    if leader_version != "current":
        released_program(leader_version).is_run_by(cluster["n1"])
    with cluster:
        if cluster.leader().name != "n1":
            cluster.ctl("transfer", "n1")
        wait_until_recovered(cluster)
        cluster.links.cut("n2", "n1")
        # The reason becomes "no leader" when the leader's own connection ends because its pings stay unanswered.
        until(lambda: readyz(cluster["n2"])[0] == 503)
        title = "n1 cannot reach n2"
        answer_when(cluster["n3"], "cluster", lambda state: title in [alarm["title"] for alarm in state["alarms"]])
        answer_when(cluster["n1"], "cluster", lambda state: any("n2" in alarm["title"] for alarm in state["alarms"]))
        assert exit_code_of_status(cluster["n3"]) == 1
        printed = capsys.readouterr().out
        assert "n2 is running" in printed
        assert "ctl remove" not in printed
        cluster.links.heal()
        until(lambda: readyz(cluster["n2"])[0] == 200)


@pytest.mark.parametrize(
    ("command", "cause", "remedy"),
    [
        (b"CLIENT PAUSE 600000 WRITE", "CLIENT PAUSE", "CLIENT UNPAUSE"),
        (b'EVAL "while true do end" 0', "a script", "SCRIPT KILL"),
    ],
    ids=["pause", "script"],
)
def test_client_pause_or_endless_script_raises_alarm_that_names_remedy(tmp_path, command, cause, remedy):
    with NodeProcess(tmp_path, "--name", "n1", "--busy-reply-threshold", "10") as node, node.connect() as connection:
        connection.sendall(command + b"\r\n")
        [alarm] = alarms_of(node, "blocked")
        assert alarm["title"] == f"n1 is blocked by {cause}"
        assert remedy in alarm["text"]
        node.client().execute_command(remedy)
        alarms_of(node, "blocked", 0)

"""Real nodes with hung disks: the leader hands over if it can, and every client gets an answer."""

import os
import signal
from contextlib import ExitStack

import pytest

from tests.degraded.faults import Disk
from tests.degraded.waiting_clients import Address, waiting_clients
from tests.harness.cluster_processes import ClusterProcesses, store
from tests.released.programs import released_program
from tests.released.releases import LATEST

pytestmark = [pytest.mark.root, pytest.mark.skipif(os.geteuid() != 0, reason="needs root to delay syncs")]

HUNG_S = 600


def with_disks(tmp_path):
    cluster = ClusterProcesses(tmp_path, 3, "--election-timeout-ms", "1500")
    disks = {name: Disk(tmp_path / f"{name}.disk") for name in cluster.nodes}
    for name, disk in disks.items():
        cluster[name].wrapper = disk.wrapper
    return cluster, disks


@pytest.mark.nightly
@pytest.mark.parametrize("old_nodes", [["n2"], ["n2", "n3"]], ids=len)
def test_leader_with_hung_disk_transfers_leadership_in_mixed_version_cluster(tmp_path, old_nodes):
    cluster, disks = with_disks(tmp_path)
    for name in old_nodes:
        released_program(LATEST).is_run_by(cluster[name])
    # These are sent in pieces.
    values = {"before": os.urandom(1 << 20), "after": os.urandom(1 << 20)}
    with cluster:
        cluster.ctl("transfer", "n1")
        with disks["n1"].slow(HUNG_S):
            store(cluster["n1"].client(), "before", values["before"])
            cluster["n1"].wait_for_events("leader_unfit")
            cluster.until(lambda: cluster.leader().name != "n1", "another leader")
            store(cluster["n1"].client(), "after", values["after"])
        cluster.until_all_applied()
        for node in cluster.running():
            assert node.client().mget(values) == list(values.values())


@pytest.mark.parametrize("role", ["follower", pytest.param("leader", marks=pytest.mark.nightly)])
def test_node_whose_log_stands_still_sends_waiting_clients_away_and_loses_no_job(tmp_path, role):
    cluster, disks = with_disks(tmp_path)
    with cluster:
        leader, (follower, healthy) = cluster.leader(), cluster.followers()
        hung = leader if role == "leader" else follower
        nodes = [Address(node.name, *node.addresses["resp"], node.addresses["grpc"][1]) for node in (healthy, hung)]
        with waiting_clients(nodes) as clients:
            cluster.until(lambda: all(clients.report().served.values()), "every client to be served")
            with disks[hung.name].slow(HUNG_S):
                # The leader sends no more to a node that has acknowledged none of this.
                for _ in range(20):
                    store(healthy.client(), "large", os.urandom(1 << 20))
                # The caching client stays, because it is told to flush its cache.
                leaving = {f"{kind} of {hung.name}" for kind in ("worker", "subscriber", "Watch", "lock")}
                cluster.until(lambda: leaving <= {*clients.report().disconnected}, "the clients to be sent away")
                cluster.until(lambda: not clients.report(keeps_producing=False).jobs_missing, "every job's delivery")
                assert {*clients.report().disconnected} == leaving
                leader_port = cluster.leader().addresses["resp"][1]
                assert hung.client().execute_command("SENTINEL GET-MASTER-ADDR-BY-NAME", "mymaster")[1] == leader_port
            cluster.until(lambda: hung.client().role()[0] == b"master", "the node to serve again")
            cluster.until_all_applied()
            assert (clients.report(keeps_producing=False).jobs_repeated, hung.client().llen("jobs")) == (0, 0)


def test_writes_fail_but_reads_work_while_majority_of_disks_hang(tmp_path):
    cluster, disks = with_disks(tmp_path)
    with cluster, ExitStack() as stack:
        leader = cluster.leader()
        store(leader.client(), "kept", "1")
        connections = [stack.enter_context(node.connect()) for node in cluster.running()]
        with ExitStack() as faults:
            for node in cluster.followers():
                faults.enter_context(disks[node.name].slow(HUNG_S))
            for connection in connections:
                connection.sendall(b"INCR pending\r\n")
            for connection in connections:
                assert connection.recv(1000).startswith(b"-UNKNOWN")
            # A follower's write can time out before the leader begins to refuse new ones.
            leader.wait_for_events("writes_stalled")
            for connection in connections:
                for command in (b"INCR refused", b"EVAL \"redis.call('INCR', 'refused')\" 0"):
                    connection.sendall(command + b"\r\n")
                    assert connection.recv(1000).startswith(b"-CLUSTERDOWN")
                connection.sendall(b"EXISTS kept pending\r\n")
                assert connection.recv(1000) == b":1\r\n"
        store(leader.client(), "after", "1")
        assert leader.client().mget("pending", "refused") == [b"3", None]
        assert cluster.leader() is leader


@pytest.mark.nightly
def test_follower_that_is_stopped_while_its_log_stands_still_loses_no_job(tmp_path):
    cluster, disks = with_disks(tmp_path)
    with cluster, (hung := cluster.followers()[0]).connect() as worker:
        client, pid = cluster.leader().client(), hung.client().info()["process_id"]
        worker.sendall(b"BLPOP jobs 0\r\n")
        cluster.until(lambda: hung.client().info()["blocked_clients"] == 1, "the worker to block")
        with disks[hung.name].slow(HUNG_S):
            for _ in range(20):
                store(client, "large", os.urandom(1 << 20))
            client.rpush("jobs", "job")
            os.kill(pid, signal.SIGTERM)
            cluster.until(lambda: client.llen("jobs") == 1, "the job to be put back")

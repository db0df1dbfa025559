"""Real nodes with hung disks: the leader hands over if it can, and every client gets an answer."""

import os
from contextlib import ExitStack

import pytest

from tests.degraded.faults import Disk
from tests.harness.cluster_processes import ClusterProcesses, store
from tests.released.programs import released_program

pytestmark = [pytest.mark.root, pytest.mark.skipif(os.geteuid() != 0, reason="needs root to delay syncs")]

HUNG_S = 600


def with_disks(tmp_path):
    cluster = ClusterProcesses(tmp_path, 3, "--election-timeout-ms", "1500")
    disks = {name: Disk(tmp_path / f"{name}.disk") for name in cluster.nodes}
    for name, disk in disks.items():
        cluster[name].wrapper = disk.wrapper
    return cluster, disks


@pytest.mark.parametrize("old_nodes", [["n2"], pytest.param(["n2", "n3"], marks=pytest.mark.nightly)], ids=len)
def test_leader_with_hung_disk_transfers_leadership_in_mixed_version_cluster(tmp_path, old_nodes):
    cluster, disks = with_disks(tmp_path)
    for name in old_nodes:
        released_program("9c89d4b").is_run_by(cluster[name])
    # These are sent in pieces, but not to the earlier release.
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

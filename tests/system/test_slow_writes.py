"""Writes that are small in the log but slow to run lead to snapshots, so that a restart need not run them all again."""

from __future__ import annotations

import pytest

from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.waiting import TIMEOUT_S, until

SIZE = 50_000
UNION = ["ZUNIONSTORE", "union", 2, "zset", "zset"]
WRITES = {
    "command": UNION,
    "script": ["EVAL", "return redis.call(unpack(ARGV))", 0, *UNION],
    # It cannot run ahead of its entry, because it reads too many keys.
    "in-the-entry": ["SORT", "zset", "BY", "weight:*", "STORE", "sorted"],
}
# The test logs far less than this. It allows writes to run for the minimum of five seconds.
OPTIONS = ("--snapshot-every-bytes", "16mb")


@pytest.mark.parametrize(("write", "nodes"), [("command", 3), ("script", 1), ("in-the-entry", 1)])
def test_nodes_restart_from_snapshot_after_slow_writes_that_hardly_grow_the_log(tmp_path, write, nodes):
    with ClusterProcesses(tmp_path, nodes, *OPTIONS) as cluster:
        members, counts = cluster.running(), []
        with cluster.leader().client() as client:
            client.zadd("zset", {number: number for number in range(SIZE)})

            def write_and_look_for_snapshots():
                assert client.execute_command(*WRITES[write]) == SIZE
                counts.append(client.incr("count"))
                return all(node.has_said("snapshot_finished") for node in members)

            until(write_and_look_for_snapshots, "a snapshot on every node", timeout_s=3 * TIMEOUT_S)
        cluster.kill_all()
        for node in members:
            node.launch()
        cluster.wait_until_ready()
        for node in members:
            assert node.has_said("snapshot_loaded")
            with node.client() as client:
                assert int(client.get("count")) == len(counts)

"""A cluster of the latest release is upgraded node by node and under writes, without data loss."""

from __future__ import annotations

from pathlib import Path

import pytest

from persistence.snapshot_format import FORMAT_VERSION
from replication.feature_level import NEWEST_LEVEL
from tests.harness.cluster_processes import ClusterProcesses, Writer, missing
from tests.harness.process import NodeProcess
from tests.released.programs import TODAY, Program, released_program
from tests.released.releases import LATEST, LEVELS, level_of

WRITES = 100


@pytest.mark.timeout(300)  # Ten starts, under writes.
@pytest.mark.slow
def test_rolling_upgrade_loses_no_acknowledged_write(tmp_path: Path) -> None:
    old = released_program(LATEST)
    cluster = ClusterProcesses(tmp_path, 3)
    for node in cluster.nodes.values():
        old.is_run_by(node)
    with cluster, Writer(cluster) as writer:
        for name, node in cluster.nodes.items():
            if name != "n1":
                assert level_of(cluster["n1"]) == old.level
            writer.wait_for(WRITES)
            # A node can be downgraded until the last node has been upgraded.
            for program in (TODAY, old, TODAY) if name == "n1" else (TODAY,):
                node.stop()
                program.is_run_by(node)
                node.start()
                cluster.until_all_applied()
            # This also covers an upgraded leader with old followers.
            cluster.ctl("transfer", name, at=node)
            writer.wait_for(WRITES)
        cluster.until(lambda: {level_of(node) for node in cluster.running()} == {NEWEST_LEVEL}, "the newest level")
        for number, node in enumerate(cluster.running(), 1):
            assert node.client().pipeline(transaction=True).incr("renewed").get("renewed").execute() == [
                number,
                b"%d" % number,
            ]
        acknowledged = writer.stop()
        cluster.until_all_applied()
        assert {node.name: missing(node, acknowledged) for node in cluster.running()} == {"n1": [], "n2": [], "n3": []}
        if old.level < NEWEST_LEVEL:
            check_old_program_is_refused(cluster, old, old.level)


def check_old_program_is_refused(cluster: ClusterProcesses, old: Program, level: int) -> None:
    """Downgrade one node and check that it cannot start on its data, nor rejoin with an empty disk."""
    node = cluster["n3"]
    node.stop()
    old.is_run_by(node)
    node.launch()
    assert node.wait() == 3
    refusal = f"has format version {FORMAT_VERSION}, this program reads {level + 1}; start the version that wrote it"
    assert refusal in node.log_path.read_text()
    cluster.lose_disk(node)
    node.launch()
    refusal = f"it reads feature level {level}, and the cluster has reached {NEWEST_LEVEL}; start n3 with"
    cluster.until(lambda: refusal in node.log_path.read_text(), "the old program to say why it is refused")


@pytest.mark.slow
@pytest.mark.skipif(LEVELS[LATEST] == NEWEST_LEVEL, reason="this version adds no feature level")
def test_older_release_refuses_to_replay_log_written_after_cluster_was_upgraded(tmp_path):
    node = NodeProcess(tmp_path).start()
    node.kill()
    released_program(LATEST).is_run_by(node)
    try:
        with pytest.raises(RuntimeError, match=r"the node ended with 1(.|\n)*REDAN\.NEEDS\.NEWER\.VERSION"):
            node.start()
    finally:
        node.kill()

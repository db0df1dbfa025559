"""Three nodes with different priorities, under an operator's transfer, a shutdown and a crash."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvservice.cli.program import run_command
from tests.harness.cluster_processes import ClusterProcesses, Writer, missing

PRIORITIES = {"n1": 1, "n2": 2, "n3": 0}


@pytest.mark.slow
def test_preferred_node_gets_the_leadership_back_and_no_write_is_lost(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = ClusterProcesses(tmp_path, 3)
    for name, priority in PRIORITIES.items():
        cluster[name].environment["REDAN_LEADER_PRIORITY"] = str(priority)
    preferred, far = cluster["n2"], cluster["n3"]

    def is_known_to_all() -> bool:
        lists = (cluster.ctl("members", at=node) for node in cluster.running())
        return all({row["name"]: row["leader_priority"] for row in rows} == PRIORITIES for rows in lists)

    with cluster, Writer(cluster, pause_s=0.02) as writer:
        cluster.until(is_known_to_all, "every node to know the priorities")
        run_command(["ctl", "status", "--endpoint", far.grpc_endpoint])
        assert [line.split()[-1] for line in capsys.readouterr().out.splitlines()[1:5]] == ["PRIORITY", "1", "2", "0"]
        assert cluster.ctl("transfer", "n3")["preferred"] == "n2"
        writer.wait_for(150)
        assert far.stop() == 0
        assert cluster.leader() is preferred
        far.start()

        preferred.kill()
        writer.wait_for(10)
        preferred.start()
        cluster.until(lambda: cluster.leader() is preferred, "n2 to lead", lambda: len(writer.acknowledged))
        assert any(node.has_said("leader_preferred", successor="n2") for node in cluster.running())
        writer.wait_for(10)
        assert missing(preferred, writer.stop()) == []

"""Real nodes with different priorities: under a transfer, a shutdown and a crash, in shards, and beside a release."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvservice.cli.program import run_command
from tests.harness.cluster_processes import ClusterProcesses, Writer, missing
from tests.harness.shard_processes import ShardProcesses
from tests.released.programs import released_program
from tests.released.releases import LATEST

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


@pytest.mark.nightly
def test_each_shard_hands_over_to_its_preferred_voter_and_not_to_a_learner(tmp_path: Path) -> None:
    with ShardProcesses(tmp_path, 2, 3) as shards:
        shards[1].joining("n4", "--promote-learners", "no", "--leader-priority", "9").start()
        preferred = {shards[number]: shards[number].followers()[0] for number in (0, 1)}
        for node in preferred.values():
            assert node.stop() == 0
            node.add_options("--leader-priority", "1")
            node.start()
        with Writer(shards[0], pause_s=0.02) as writer:
            shards[0].until(
                lambda: all(shard.leader() is node for shard, node in preferred.items()), "the preferred nodes to lead"
            )
            writer.wait_for(20)
            shards.until_maps_agree()
        with preferred[shards[1]].client() as client:
            assert all(map(client.exists, writer.acknowledged))
        handed_over = [line for node in shards.nodes() for line in node.events() if line["event"] == "leader_preferred"]
        assert [line["successor"] for line in handed_over] == [node.name for node in preferred.values()]


@pytest.mark.nightly
def test_leader_hands_over_beside_a_member_of_the_latest_release(tmp_path: Path) -> None:
    cluster = ClusterProcesses(tmp_path, 3)
    released_program(LATEST).is_run_by(cluster["n1"])
    preferred = cluster["n2"]
    preferred.add_options("--leader-priority", "1")
    with cluster, Writer(cluster, pause_s=0.02) as writer:
        assert preferred.stop() == 0
        other = cluster.leader()
        preferred.start()
        cluster.until(lambda: cluster.leader() is preferred, "n2 to lead")
        assert other.has_said("leader_preferred", successor="n2")
        writer.wait_for(10)
        assert missing(cluster["n1"], writer.stop()) == []

"""Real nodes that join get the data from a snapshot, and their vote without an operator."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvservice.cluster.promotion_note import PROMOTE
from tests.harness.cluster_processes import ClusterNode, ClusterProcesses, Writer, missing
from tests.harness.process import readyz

PROMOTED = ("--promote-learners", "yes")
NOT_PROMOTED = ("--promote-learners", "no")


def voters(cluster: ClusterProcesses) -> set[str]:
    return {member.name for member in cluster.leader().status().members if member.voter}


def not_ready(node: ClusterNode) -> list[str] | None:
    node.read_addresses()
    return list(node.status().not_ready) if "grpc" in node.addresses else None


def test_nodes_that_join_take_one_voter_straight_to_three_unless_they_are_to_stay_learners(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 1) as cluster:
        first, second = cluster["n1"], cluster.joining("n2").start()
        second.kill()
        for node in (second, cluster.joining("n4", *NOT_PROMOTED), cluster.joining("n5", "--read-replica", "yes")):
            node.launch()
        cluster.wait_until_ready()
        assert voters(cluster) == {"n1"}
        third = cluster.joining("n3")
        with Writer(cluster) as writer:
            third.start()
            assert third.has_said("members_changed", voters="n1, n2, n3", outgoing="")
            cluster.until(lambda: second.has_said("members_changed", voters="n1, n2, n3", outgoing=""), "n2 to know")
            keys = writer.stop()
        assert voters(cluster) == {"n1", "n2", "n3"}
        assert {line["voters"] for line in first.wait_for_events("members_changed")} == {"n1", "n1, n2, n3"}
        # The new voters are ready, so they must be able to do without the first.
        first.kill()
        assert missing(cluster.leader(), keys) == []


def test_lone_learner_with_promote_learners_is_not_ready_until_it_is_promoted(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 1) as cluster:
        second = cluster.joining("n2", *PROMOTED)
        second.launch()
        cluster.until(lambda: not_ready(second) == ["awaiting promotion"], "n2 to catch up")
        assert readyz(second)[0] == 503
        cluster.ctl("promote", "n2")
        second.wait_until_ready()


def test_new_member_gets_a_snapshot_although_the_leader_has_the_whole_log(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 1) as cluster:
        client = cluster["n1"].client()
        client.incr("count")
        cluster.ctl("snapshot")
        client.incr("count")
        second = cluster.joining("n2").start()
        assert second.has_said("snapshot_received")
        assert second.client().get("count") == b"2"


@pytest.mark.slow
def test_learner_whose_directory_is_from_before_0_7_0_stays_one_through_restarts(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 2) as cluster:
        old, promoted = cluster.joining("n3", *NOT_PROMOTED), cluster.joining("n4", *NOT_PROMOTED)
        for node in (old, promoted):
            node.launch()
        cluster.wait_until_ready()
        cluster.ctl("promote", "n4")
        old.stop()
        (old.data_dir / PROMOTE).unlink()
        old.add_options("--promote-learners", "auto")
        old.start()
        old.stop()
        old.start()
        # A node that expects a vote is not ready without it, and this one would be promoted no later.
        cluster.joining("n5").start()
        assert voters(cluster) == {"n1", "n2", "n4", "n5"}


def test_removed_node_rejoins_as_voter_with_old_data_only_after_being_added(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3) as cluster:
        node = cluster["n3"]
        cluster.ctl("remove", "n3")
        node.kill()
        node.launch()
        node.wait_for_events("removed_from_cluster")
        node.read_addresses()
        assert {member.name for member in cluster["n1"].status().members} == {"n1", "n2"}
        assert cluster["n1"].client().set("meanwhile", 1)
        cluster.ctl("add", "n3", node.peer_address)
        cluster.until(lambda: "n3" in voters(cluster) and not_ready(node) == [], "n3 to vote")
        assert node.client().get("meanwhile") == b"1"

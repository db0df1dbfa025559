"""Real nodes with ``promote_learners`` get their vote without an operator, and are not ready before."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.harness.cluster_processes import ClusterNode, ClusterProcesses, Writer, missing
from tests.harness.process import readyz
from tests.released.programs import TODAY, released_program

PROMOTED = ("--promote-learners", "yes")


def voters(cluster: ClusterProcesses) -> set[str]:
    return {member.name for member in cluster.leader().status().members if member.voter}


def not_ready(node: ClusterNode) -> list[str] | None:
    node.read_addresses()
    return list(node.status().not_ready) if "grpc" in node.addresses else None


def test_automatic_promotion_goes_from_one_voter_straight_to_three_and_skips_ordinary_learners(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 1) as cluster:
        first, second = cluster["n1"], cluster.joining("n2", *PROMOTED)
        second.launch()
        cluster.joining("n4").start()
        cluster.until(lambda: not_ready(second) == ["awaiting promotion"], "n2 to catch up")
        assert readyz(second)[0] == 503
        third = cluster.joining("n3", *PROMOTED)
        with Writer(cluster) as writer:
            third.start()
            assert third.has_said("members_changed", voters="n1, n2, n3", outgoing="")
            second.wait_until_ready()
            keys = writer.stop()
        assert voters(cluster) == {"n1", "n2", "n3"}
        assert {line["voters"] for line in first.wait_for_events("members_changed")} == {"n1", "n1, n2, n3"}
        # The new voters are ready, so they must be able to do without the first.
        first.kill()
        assert missing(cluster.leader(), keys) == []


def test_removed_node_rejoins_as_voter_with_old_data_only_after_being_added(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3, *PROMOTED) as cluster:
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


@pytest.mark.nightly
def test_learner_is_promoted_automatically_only_once_leader_is_upgraded_from_old_release(tmp_path: Path) -> None:
    cluster = ClusterProcesses(tmp_path, 2)
    for node in cluster.nodes.values():
        released_program("b11048f").is_run_by(node)
    with cluster:
        cluster.joining("n3", *PROMOTED).start()
        assert voters(cluster) == {"n1", "n2"}
        cluster["n1"].stop()
        TODAY.is_run_by(cluster["n1"])
        cluster["n1"].start()
        cluster.ctl("transfer", "n1")
        cluster.until(lambda: voters(cluster) == {"n1", "n2", "n3"}, "the promotion")

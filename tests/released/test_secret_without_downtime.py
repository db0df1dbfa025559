"""A cluster of 0.6.0 on three machines, without a secret, gets one under writes as docs/guides/upgrade.md says."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvservice.process.server import EXIT_USAGE
from tests.harness.cluster_processes import LONG_ELECTION_TIMEOUT, NO_SECRET, SECRET, Writer, missing
from tests.harness.links import ReachableCluster, has_namespaces
from tests.released.programs import TODAY, released_program

pytestmark = [pytest.mark.root, pytest.mark.skipif(not has_namespaces(), reason="needs root for network namespaces")]

WITHOUT_RULES = "9250549"
STEPS = [(*SECRET, "--cluster-secret-optional", "yes"), ("--cluster-secret-optional", "no")]
WRITES = 20


def test_cluster_without_a_secret_gets_one_in_two_rolling_restarts_and_loses_no_write(tmp_path: Path) -> None:
    cluster = ReachableCluster(tmp_path, *LONG_ELECTION_TIMEOUT, *NO_SECRET)
    for node in cluster.nodes.values():
        released_program(WITHOUT_RULES).is_run_by(node)
    with cluster, Writer(cluster, pause_s=0.01) as writer:
        writer.wait_for(WRITES)

        # Whoever has not read the changelog is told the step, and can go back to the old version.
        early = cluster["n1"]
        early.stop()
        TODAY.is_run_by(early)
        early.launch()
        assert early.wait() == EXIT_USAGE
        assert "cluster_secret_optional" in str(early.wait_for_events("cluster_refused")[0]["error"])
        released_program(WITHOUT_RULES).is_run_by(early)
        early.start()

        for flags in STEPS:
            for node in cluster.nodes.values():
                node.stop()
                writer.wait_for(WRITES)
                TODAY.is_run_by(node)
                node.add_options(*flags)
                node.start()
                writer.wait_for(WRITES)
                assert not any(each.has_said("peer_refused") for each in cluster.running())
        keys = writer.stop()
        assert [missing(node, keys) for node in cluster.running()] == [[], [], []]

        stranger = cluster["n3"]
        stranger.stop()
        stranger.add_options(*NO_SECRET, "--cluster-secret-optional", "yes")
        stranger.launch()
        assert "it has no cluster secret" in str(cluster["n1"].wait_for_events("peer_refused")[0]["text"])

"""A cluster of 0.6.0 on three machines, without a secret, gets one under writes as docs/guides/upgrade.md says."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest

from kvservice.process.server import EXIT_USAGE
from tests.harness.cluster_processes import LONG_ELECTION_TIMEOUT, NO_SECRET, SECRET, Writer, missing
from tests.harness.links import NamespaceLinks, NamespaceNode, ReachableCluster, has_namespaces, inside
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


def test_shards_on_two_machines_refuse_to_start_without_a_secret_and_then_get_one(tmp_path: Path) -> None:
    old = released_program(WITHOUT_RULES)
    with NamespaceLinks(["n1", "n2"]) as links, ExitStack() as stack:
        options = (*NO_SECRET, "--cluster-addr", "127.0.0.1:0")
        home = NamespaceNode("n1", tmp_path / "n1", links, *options)
        other = NamespaceNode("n2", tmp_path / "n2", links, *options, "--shard", "1", "--home", home.peer_address)
        old.is_run_by(home)
        old.is_run_by(other)
        stack.enter_context(home)
        with inside(links.namespace("n1")):
            assert home.redan("ctl", "shard", "prepare", "--endpoint", home.grpc_endpoint)[0] == 0
        stack.enter_context(other)

        for node in (home, other):
            node.stop()
            TODAY.is_run_by(node)
            node.launch()
            assert node.wait() == EXIT_USAGE
            assert "cluster_secret_optional" in str(node.wait_for_events("cluster_refused")[0]["error"])
            old.is_run_by(node)
            node.start()

        for flags in STEPS:
            for node in (home, other):
                node.stop()
                TODAY.is_run_by(node)
                node.add_options(*flags)
                node.start().wait_for_events("shard_connected")
                assert not any(each.has_said("peer_refused") for each in (home, other))

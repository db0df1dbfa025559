"""A node on a copy of a data directory never takes the place of a living member, and real moves still work."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.harness.cluster_processes import (
    DEFAULT_ELECTION_TIMEOUT,
    ClusterNode,
    ClusterProcesses,
    Writer,
    free_ports,
    missing,
    store,
)
from tests.released.programs import released_program
from tests.released.releases import LATEST

pytestmark = pytest.mark.slow

EXIT_USAGE = 2


@pytest.fixture
def staging(tmp_path: Path) -> Iterator[ClusterProcesses]:
    """Return three nodes at other addresses, not started."""
    nodes = ClusterProcesses(tmp_path / "staging", 3)
    yield nodes
    nodes.kill_all()


def copy_directory(original: ClusterNode, copy: ClusterNode) -> None:
    """Copy the data of a node at one moment, as a snapshot of its volume does."""
    if original.is_running:
        original.pause()
    shutil.copytree(original.data_dir, copy.data_dir)
    if original.is_running:
        original.resume()


def elsewhere(staging: ClusterProcesses, original: ClusterNode, *options: str) -> ClusterNode:
    """Return a node, not started, on a copy of the directory and with no flags about the other members."""
    folder = staging.folder / f"{original.name}-{len(staging.nodes)}"
    copy = staging.nodes[folder.name] = ClusterNode(original.name, folder, free_ports(1)[0], *options)
    copy_directory(original, copy)
    return copy


def refusal_of(cluster: ClusterProcesses, node: ClusterNode) -> str:
    """Wait until a node that was launched has refused to start; return what it said."""
    cluster.until(lambda: not node.is_running or node.has_said("node_ready"), f"{node.name} to end")
    assert not node.has_said("node_ready"), "the copy takes part in a cluster"
    assert node.wait() == EXIT_USAGE, node.log_path.read_text()
    return str(node.wait_for_events("cluster_refused")[0]["error"])


def addresses_in_the_log(cluster: ClusterProcesses) -> dict[str, str]:
    return {row["name"]: row["peer_address"] for row in cluster.ctl("members")}


def addresses_of(cluster: ClusterProcesses) -> dict[str, str]:
    return {name: node.peer_address for name, node in cluster.nodes.items()}


@pytest.mark.parametrize("release", [None, pytest.param(LATEST, marks=pytest.mark.nightly)], ids=["today", LATEST])
def test_nodes_cloned_from_running_cluster_refuse_to_start_and_original_loses_nothing(
    tmp_path: Path, staging: ClusterProcesses, release: str | None
) -> None:
    cluster = ClusterProcesses(tmp_path, 3)
    if release:
        for node in cluster.nodes.values():
            released_program(release).is_run_by(node)
    with cluster:
        with Writer(cluster) as writer:
            writer.wait_for(10)
            for name, node in cluster.nodes.items():
                copy_directory(node, staging[name])
            # This one listens elsewhere, and tells the others the address of its original.
            elsewhere(staging, cluster["n2"], "--advertise-peer-addr", cluster["n2"].peer_address)
            for copy in staging.nodes.values():
                copy.launch()
            for copy in staging.nodes.values():
                said = refusal_of(cluster, copy)
                assert f"another process of {copy.name} answers at {cluster[copy.name].peer_address}" in said
                assert "redan recover" in said
            writer.wait_for(10)
        assert addresses_in_the_log(cluster) == addresses_of(cluster)
        for node in cluster.nodes.values():
            assert missing(node, writer.acknowledged) == []


def test_redan_recover_turns_copied_data_directory_into_separate_cluster(
    tmp_path: Path, staging: ClusterProcesses
) -> None:
    with ClusterProcesses(tmp_path, 3) as cluster:
        store(cluster["n1"].client(), "k", "before")
        cluster.until_all_applied()
        copy = staging["n1"]
        copy_directory(cluster["n1"], copy)
        assert copy.redan("recover", str(copy.data_dir), "--name", "n1", "--yes")[0] == 0
        staging.nodes = {"n1": copy.start()}
        joined = staging.joining("n2").start()
        assert joined.client().set("k", "staging", get=True) == b"before"
        assert cluster["n2"].client().get("k") == b"before"
        assert addresses_in_the_log(cluster) == addresses_of(cluster)


def test_cloned_node_cannot_replace_original_that_is_stopped_or_paused(
    tmp_path: Path, staging: ClusterProcesses
) -> None:
    with ClusterProcesses(tmp_path, 3, *DEFAULT_ELECTION_TIMEOUT) as cluster:
        original = cluster.followers()[0]
        old_copy, impatient = elsewhere(staging, original), elsewhere(staging, original)
        store(original.client(), "k", "v")
        cluster.until_all_applied()

        original.pause()
        impatient.launch()
        cluster.until(lambda: impatient.has_said("cluster_awaited"), "the copy to wait for its silent original")
        original.resume()
        assert "another process of" in refusal_of(cluster, impatient)

        original.stop()
        with_new_flags = staging[original.name]
        copy_directory(original, with_new_flags)
        old_copy.launch()
        with_new_flags.launch()
        assert "this is an old copy" in refusal_of(cluster, old_copy)
        assert "initial_cluster has new addresses for all members, but" in refusal_of(cluster, with_new_flags)
        assert original.start().client().get("k") == b"v"
        assert addresses_in_the_log(cluster) == addresses_of(cluster)


def test_cluster_moved_to_new_addresses_forms_without_dialing_old_ones(
    tmp_path: Path, staging: ClusterProcesses
) -> None:
    with ClusterProcesses(tmp_path, 3) as cluster:
        store(cluster["n1"].client(), "k", "v")
    for name, node in cluster.nodes.items():
        copy_directory(node, staging[name])
    staging["n1"].launch()
    staging["n2"].launch()
    staging.wait_until_ready()
    staging["n3"].start()
    staging.until(lambda: addresses_in_the_log(staging) == addresses_of(staging), "the new addresses to be in the log")
    for node in staging.nodes.values():
        assert node.client().get("k") == b"v"
        said = " ".join(str(line) for line in node.events() if line["event"] == "peer_unreachable")
        assert not [address for address in addresses_of(cluster).values() if address in said]


def test_nodes_move_to_new_addresses_one_by_one_with_final_initial_cluster_flag(
    tmp_path: Path, staging: ClusterProcesses
) -> None:
    def announces_the_first_move() -> bool:
        with suppress(RuntimeError):
            return bool(cluster.ctl("add", "n1", staging["n1"].peer_address))
        return False

    with ClusterProcesses(tmp_path, 3) as cluster:
        store(cluster["n1"].client(), "k", "v")
        for name, moved in staging.nodes.items():
            cluster[name].stop()
            copy_directory(cluster[name], moved)
            if name == "n1":
                cluster.until(announces_the_first_move, "the leader to miss n1 and take its new address")
            cluster.nodes[name] = moved.start()
            cluster.until(lambda: addresses_in_the_log(cluster) == addresses_of(cluster), "the address to change")
            cluster.until_all_applied()
        assert cluster["n3"].client().get("k") == b"v"

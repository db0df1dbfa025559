"""A disk that is put back from an old copy loses no acknowledged write, and no other start is taken for one."""

from __future__ import annotations

import os
import shutil
import signal
from functools import partial
from pathlib import Path

import pytest

from persistence.data_dir import read_meta, write_meta
from persistence.disk import RealDisk
from tests.harness.backups import redan
from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, REDIS_ERRORS, ClusterNode, ClusterProcesses, store
from tests.harness.waiting import until
from tests.released.programs import TODAY, released_program
from tests.released.releases import LATEST, LEVELS

pytestmark = pytest.mark.slow


def copy_of(node: ClusterNode) -> Path:
    return node.data_dir.with_name("copy")


def take_copy(node: ClusterNode) -> None:
    node.pause()
    shutil.copytree(node.data_dir, copy_of(node))
    node.resume()


def put_back(node: ClusterNode) -> None:
    shutil.rmtree(node.data_dir)
    copy_of(node).rename(node.data_dir)


def restart(cluster: ClusterProcesses, node: ClusterNode) -> None:
    """Restart a node, and wait until the others have stored that."""
    node.stop()
    node.start()
    generation = read_meta(node.data_dir, RealDisk()).incarnation

    def is_stored(other: ClusterNode) -> bool:
        return read_meta(other.data_dir, RealDisk()).peer_generations.get(node.name) == generation

    cluster.until(lambda: all(is_stored(other) for other in cluster.running() if other is not node), "the others")


@pytest.mark.parametrize("ahead_ns", [0, 10**16], ids=["right clock", "clock once ahead"])
def test_old_copy_does_not_elect_the_member_that_missed_a_write(ahead_ns: int, tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3, *DEFAULT_ELECTION_TIMEOUT) as cluster:
        n1, n2, n3 = cluster.nodes.values()
        n2.stop()
        meta = read_meta(n2.data_dir, RealDisk())
        write_meta(n2.data_dir, RealDisk(), meta._replace(incarnation=meta.incarnation + ahead_ns))
        take_copy(n2.start())
        restart(cluster, n2)
        n3.stop()
        cluster.until(lambda: n1.client().set("order", "paid"), "a write without n3")
        cluster.kill_all()
        put_back(n2)
        # A start that reaches nobody must not make the copy look current.
        n2.launch()
        n2.wait_for_events("peer_unreachable")
        n2.kill()
        n2.launch()
        n3.launch()
        n2.wait_for_events("quarantine_begun")
        n3.wait_for_events("cut_off")
        n1.launch()
        n2.wait_for_events("quarantine_ended")
        cluster.wait_until_ready()
        assert [node.client().get("order") for node in (n1, n2, n3)] == [b"paid"] * 3
        restart(cluster, n2)
        assert not n2.has_said("old_copy_found")


def test_copy_from_the_same_run_catches_up_with_the_leader_that_counted_its_entries(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3) as cluster:
        leader, (follower, _) = cluster.leader(), cluster.followers()
        take_copy(follower)
        leader.client().set("order", "paid")
        cluster.until_all_applied()
        follower.stop()
        put_back(follower)
        assert follower.start().client().get("order") == b"paid"
        cluster.until_all_applied()


def test_copies_of_all_running_members_start_without_a_quarantine(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3) as cluster:
        cluster.leader().client().set("order", "paid")
        for node in cluster.running():
            take_copy(node)
        for node in cluster.running():
            restart(cluster, node)
        cluster.kill_all()
        for node in cluster.nodes.values():
            put_back(node)
            node.launch()
        cluster.until_settled()
        assert cluster.leader().client().get("order") == b"paid"
        assert not any(node.has_said("quarantine_begun") for node in cluster.running())


def write_and_restore_from_copies(cluster: ClusterProcesses, copied: list[ClusterNode], writer: ClusterNode) -> None:
    """Write, kill all nodes, start those that were copied on their copies, and write again."""
    for number in range(20):
        store(writer.client(), "between", str(number))
    cluster.kill_all()
    for node in copied:
        put_back(node)
        node.launch()
    cluster.wait_until_ready()
    store(copied[0].client(), "after", "restore")


@pytest.mark.parametrize("elections", [0, 1, 4])
def test_latest_copy_that_starts_last_takes_the_data_of_the_majority(elections: int, tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3) as cluster:
        n1, n2, n3 = cluster.nodes.values()
        store(n1.client(), "before", "copies")
        cluster.until_all_applied()
        for node in (n1, n2):
            take_copy(node)
        for _ in range(elections):
            cluster.ctl("transfer", cluster.followers()[0].name)
        write_and_restore_from_copies(cluster, [n1, n2], n3)
        n3.launch()
        n3.wait_for_events("quarantine_ended")
        n3.read_addresses()
        for node in (n1, n2, n3):
            read = partial(node.client().mget, "before", "between", "after")
            assert until(read, f"{node.name} to serve", ignoring=REDIS_ERRORS) == [b"copies", None, b"restore"]
        assert [(node.data_dir / "damaged").exists() for node in (n1, n2, n3)] == [False, False, True]


def test_overruled_node_that_was_told_to_stop_does_not_start_again(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3) as cluster:
        n1, n2, n3 = cluster.nodes.values()
        for node in (n1, n2):
            take_copy(node)
        write_and_restore_from_copies(cluster, [n1, n2], n3)
        cluster.kill_all()
        n3.add_options("--shutdown-delay-seconds", "300")
        n3.launch()
        n3.wait_for_events("cut_off")
        os.kill(n3.pid, signal.SIGTERM)
        n3.wait_for_events("drain_started")
        n1.launch()
        n2.launch()
        assert n3.wait() == 0
        assert n3.has_said("log_contradicted")
        assert len(n3.wait_for_events("node_starting")) == 1


def grow_and_put_back_the_sole_voter(cluster: ClusterProcesses) -> list[ClusterNode]:
    """Grow to three voters, kill the first, and put back its copy from when the second was its learner."""
    n1 = cluster["n1"]
    store(n1.client(), "before", "growth")
    n2 = cluster.joining("n2").start()
    take_copy(n1)
    n3 = cluster.joining("n3").start()
    copied = read_meta(copy_of(n1), RealDisk()).incarnation

    def has_grown(node: ClusterNode) -> bool:
        is_stored = read_meta(node.data_dir, RealDisk()).peer_generations.get("n1", 0) > copied
        return is_stored and node.has_said("members_changed", voters="n1, n2, n3", outgoing="")

    cluster.until(lambda: has_grown(n2) and has_grown(n3), "three voters")
    store(n1.client(), "after", "growth")
    cluster.until_all_applied()
    n1.kill()
    put_back(n1)
    return [n1, n2, n3]


def until_each_has_both_writes(*nodes: ClusterNode) -> None:
    for node in nodes:
        node.wait_until_ready()
        read = partial(node.client().mget, "before", "after")
        assert until(read, f"{node.name} to serve", ignoring=REDIS_ERRORS) == [b"growth"] * 2


def test_copy_of_the_former_sole_voter_takes_the_data_of_the_grown_cluster(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 1) as cluster:
        n1, n2, n3 = grow_and_put_back_the_sole_voter(cluster)
        cluster.kill_all()
        n1.start()
        n2.launch()
        n1.wait_for_events("old_copy_found")
        n3.launch()
        n1.wait_for_events("quarantine_ended")
        until_each_has_both_writes(n1, n2, n3)
        assert [(node.data_dir / "damaged").exists() for node in (n1, n2, n3)] == [True, False, False]


def test_copy_of_the_former_sole_voter_does_not_lead_in_the_term_of_its_successor(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 1) as cluster:
        n1, n2, n3 = grow_and_put_back_the_sole_voter(cluster)
        term = cluster.leader().status().term
        n1.launch()
        n1.wait_for_events("quarantine_ended")
        until_each_has_both_writes(n1, n2, n3)
        assert not n1.has_said("leader_changed", leader="n1", term=term)
        assert not any((node.data_dir / "damaged").exists() for node in (n2, n3))


def test_unrecognized_copy_of_the_former_sole_voter_overrules_nobody(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 1) as cluster:
        n1, n2, n3 = grow_and_put_back_the_sole_voter(cluster)
        cluster.kill_all()
        for node in (n2, n3):
            write_meta(node.data_dir, RealDisk(), read_meta(node.data_dir, RealDisk())._replace(peer_generations={}))
        n1.start()
        n2.launch()
        n2.wait_for_events("log_contradicted")
        n2.wait_for_events("cut_off")
        n3.launch()
        n1.wait_for_events("log_contradicted")
        n1.wait_for_events("cut_off")
        until_each_has_both_writes(n2, n3)
        assert not any((node.data_dir / "damaged").exists() for node in (n1, n2, n3))


def test_majority_of_old_copies_names_recover_which_keeps_the_latest_data(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, 3) as cluster:
        n1, n2, n3 = cluster.nodes.values()
        for node in (n1, n2):
            take_copy(node)
            restart(cluster, node)
        cluster.until(lambda: n3.client().set("order", "paid"), "a write")
        cluster.until_all_applied()
        cluster.kill_all()
        # Without the member that knows better, two old copies cannot be told from a cluster that has moved.
        n3.launch()
        for node in (n1, n2):
            put_back(node)
            node.launch()
            assert "`redan recover`" in str(node.wait_for_events("old_copy_found")[0]["text"])
        cluster.kill_all()
        redan("recover", n3.data_dir, "--name", "n3", "--yes")
        assert n3.start().client().get("order") == b"paid"


def test_step_back_to_the_last_release_and_forward_again_is_no_old_copy(tmp_path: Path) -> None:
    held = ("--feature-level-max", str(LEVELS[LATEST]))
    with ClusterProcesses(tmp_path, 3, *held) as cluster:
        node = cluster.followers()[0]
        restart(cluster, node)
        for program in (released_program(LATEST), TODAY):
            program.is_run_by(node)
            restart(cluster, node)
        cluster.until_all_applied()
        assert not node.has_said("quarantine_begun")

"""The current version opens the data directories of every release, finds all their data, and can keep writing."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from kvservice.cli.exit_codes import EXIT_CLEAN
from kvservice.cli.program import run_command
from replication.feature_level import NEWEST_LEVEL, OLDEST_SERVING_LEVEL
from tests.harness.backups import redan, restored
from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import NodeProcess
from tests.harness.sizes import nightly
from tests.released.answers import check_answers, questions
from tests.released.releases import (
    LEVELS,
    NO_DEADLINE,
    Contents,
    Held,
    archives,
    check_contents,
    expected_contents,
    having,
    label,
    level_of,
    older_nightly,
    own_ports,
    unpack,
)

# The members of a cluster know each other by these addresses.
PEER_PORTS: Final = (17401, 17402, 17403)
OLDEST: Final = next(iter(LEVELS))

each_archive_of_one = pytest.mark.parametrize("archive", archives(1), ids=label)
each_archive_of_three = pytest.mark.parametrize("archive", archives(3), ids=label)


@pytest.fixture
def _own_ports() -> Iterator[None]:
    with own_ports():
        yield


def write_more(node: NodeProcess, held: Contents) -> Contents:
    """Write keys, change one and delete one; return what the node holds then."""
    changed, deleted = sorted(key for key in held if key.startswith("0:") and held[key].deadline_ms == NO_DEADLINE)[:2]
    with node.client() as client:
        client.mset({f"written later {number}": f"value {number}" for number in range(300)})
        client.set(bytes.fromhex(changed[2:]), "changed later")
        assert client.delete(bytes.fromhex(deleted[2:])) == 1
    later = {f"written later {number}": f"value {number}" for number in range(300)}
    written = {f"0:{key.encode().hex()}": Held(value.encode().hex(), -1, "embstr") for key, value in later.items()}
    kept = {key: what for key, what in held.items() if key != deleted}
    return {**kept, **written, changed: Held(b"changed later".hex(), -1, "embstr")}


def check_keys(node: NodeProcess, archive: Path, held: Contents) -> None:
    """Compare a node's keys with ``held``. An archive with recorded queries lists only a few of its strings."""
    with node.client() as client:
        check_contents(client, held, held.keys() | expected_contents(archive).keys() if questions(archive) else None)


def unpacked_cluster(archive: Path, folder: Path) -> ClusterProcesses:
    """Return three unstarted nodes on the data of an archive. Stale reads make each answer from its own copy."""
    cluster = ClusterProcesses(folder, len(PEER_PORTS), "--read-mode", "stale", ports=PEER_PORTS)
    (folder / "unpacked").mkdir()
    unpack(archive, folder / "unpacked")
    for name, node in cluster.nodes.items():
        (folder / "unpacked" / name).rename(node.data_dir)
    return cluster


def check_answers_before_and_after_a_restart(node: NodeProcess, archive: Path) -> None:
    """The first start reads the files of the release, and the second a snapshot written by the current version."""
    with node:
        assert level_of(node) == NEWEST_LEVEL
        check_answers(node, archive, consume=False)
        assert node.stop() == EXIT_CLEAN
    with node:
        check_answers(node, archive, consume=True)


@each_archive_of_one
def test_verify_command_accepts_single_node_data_of_every_release(archive: Path, tmp_path: Path) -> None:
    unpack(archive, tmp_path)
    assert run_command(["verify", str(tmp_path / "data")]) == EXIT_CLEAN


@each_archive_of_three
def test_verify_command_accepts_cluster_member_data_of_every_release(archive: Path, tmp_path: Path) -> None:
    unpack(archive, tmp_path)
    members = sorted(tmp_path.iterdir())
    assert [run_command(["verify", str(member)]) for member in members] == [EXIT_CLEAN] * len(PEER_PORTS)


@pytest.mark.parametrize("archive", older_nightly(archives(1), but="snapshot-and-log"), ids=label)
def test_node_opens_data_of_older_release_and_keeps_it_with_new_writes(archive: Path, tmp_path: Path) -> None:
    unpack(archive, tmp_path)
    held = expected_contents(archive)
    node = NodeProcess(tmp_path)
    with node, node.client() as client:
        # Transactions were added after the first releases, but must work from the first command on.
        # DBSIZE would not do here: it falls while the node removes the keys that expired when it was down.
        assert client.pipeline(transaction=True).set("new", "v").get("new").delete("new").execute() == [True, b"v", 1]
        check_keys(node, archive, held)
        held = write_more(node, held)
        assert node.stop() == EXIT_CLEAN
    with node:
        check_keys(node, archive, held)


@pytest.mark.parametrize("archive", older_nightly(archives(3)), ids=label)
@pytest.mark.usefixtures("_own_ports")
def test_cluster_opens_data_of_older_release_and_keeps_it_with_new_writes(archive: Path, tmp_path: Path) -> None:
    cluster = unpacked_cluster(archive, tmp_path)

    def check_each_member(held: Contents) -> None:
        cluster.until_all_applied()
        for node in cluster.running():
            check_keys(node, archive, held)

    held = expected_contents(archive)
    with cluster:
        check_each_member(held)
        held = write_more(cluster.leader(), held)
        cluster.until_all_applied()
        assert [node.stop() for node in cluster.running()] == [EXIT_CLEAN] * len(PEER_PORTS)
    with cluster:
        check_each_member(held)


@pytest.mark.parametrize("archive", older_nightly([*filter(questions, archives(1))], but="snapshot-and-log"), ids=label)
def test_node_started_on_data_of_older_release_replies_as_that_release_did(archive: Path, tmp_path: Path) -> None:
    unpack(archive, tmp_path)
    node = NodeProcess(tmp_path)
    check_answers_before_and_after_a_restart(node, archive)


@pytest.mark.parametrize("archive", older_nightly([*filter(questions, archives(3))]), ids=label)
@pytest.mark.usefixtures("_own_ports")
def test_every_cluster_member_started_on_data_of_older_release_replies_as_that_release_did(
    archive: Path, tmp_path: Path
) -> None:
    with unpacked_cluster(archive, tmp_path) as cluster:
        cluster.until_all_applied()
        for node in cluster.running():
            check_answers(node, archive, consume=False)
        check_answers(cluster.followers()[0], archive, consume=True)


@pytest.mark.parametrize("archive", older_nightly(having("backup.tgz")), ids=label)
def test_backup_made_by_older_release_verifies_and_restores(archive: Path, tmp_path: Path) -> None:
    unpack(archive, tmp_path)
    redan("backups", "verify", tmp_path / "backup")
    node = restored(tmp_path / "backup", tmp_path / "restored")
    check_answers_before_and_after_a_restart(node, archive)


@pytest.mark.parametrize("archive", older_nightly(having("backup.tgz")), ids=label)
def test_backup_of_older_release_restores_from_first_snapshot_plus_log(archive: Path, tmp_path: Path) -> None:
    unpack(archive, tmp_path)
    _first, *later = sorted((tmp_path / "backup" / "snapshots").iterdir())
    for snapshot in later:
        shutil.rmtree(snapshot)
    with restored(tmp_path / "backup", tmp_path / "restored") as node:
        check_answers(node, archive, consume=True)


@pytest.mark.parametrize(
    "archive", [path if path.parent.name == OLDEST else nightly(path)[0] for path in archives(3)], ids=label
)
@pytest.mark.usefixtures("_own_ports")
def test_two_of_three_members_serve_data_of_every_release_and_remove_the_dead_one(
    archive: Path, tmp_path: Path
) -> None:
    cluster = unpacked_cluster(archive, tmp_path)
    held = expected_contents(archive)
    try:
        for name in ("n1", "n2"):
            cluster[name].launch()
        cluster.wait_until_ready()
        cluster.until_all_applied()
        for node in cluster.running():
            assert level_of(node) == OLDEST_SERVING_LEVEL
            check_keys(node, archive, held)
        held = write_more(cluster.leader(), held)
        cluster.ctl("remove", "n3")
        cluster.until(lambda: {level_of(node) for node in cluster.running()} == {NEWEST_LEVEL}, "the newest level")
        for node in cluster.running():
            check_keys(node, archive, held)
    finally:
        cluster.kill_all()

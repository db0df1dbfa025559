"""A node whose files disappear while it runs does not lose the keys in its memory."""

import shlex
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.harness.cluster_processes import ClusterProcesses
from tests.harness.process import NodeProcess
from tests.harness.waiting import until

pytestmark = pytest.mark.slow

DELETIONS: dict[str, Callable[[Path], object]] = {
    "directory": shutil.rmtree,
    "segments": lambda directory: [file.unlink() for file in directory.glob("wal/*.wal")],
    "all but an older snapshot": lambda directory: [(directory / "META").unlink(), shutil.rmtree(directory / "wal")],
    "moved": lambda directory: directory.rename(directory.with_name("moved")),
}


def lose_files(nodes: list[NodeProcess], deleted: str = "directory") -> None:
    for node in nodes:
        node.pause()
    for node in nodes:
        DELETIONS[deleted](node.data_dir)
        node.resume()
    assert [node.wait() for node in nodes] == [3] * len(nodes)


def restore_as_advised(advice: object, restored: NodeProcess) -> None:
    command = str(advice).split("`")[1].replace("NEW", str(restored.data_dir))
    code, output = restored.redan(*shlex.split(command)[1:])
    assert code == 0, output


@pytest.mark.parametrize("deleted", DELETIONS)
def test_single_node_that_lost_its_log_saves_its_keys_and_refuses_to_start_without_them(
    tmp_path: Path, deleted: str
) -> None:
    with NodeProcess(tmp_path, "--name", "solo") as node, node.client() as client:
        client.save()
        client.set("key", "acknowledged")
        lose_files([node], deleted)
        [rescued] = node.wait_for_events("data_rescued")
        code, event = (3, "data_directory_refused") if deleted == "segments" else (2, "cluster_refused")
        for _ in range(2):
            node.launch()
            assert node.wait() == code
            assert str(rescued["advice"]) in str(node.wait_for_events(event)[0]["error"])
    restored = NodeProcess(tmp_path / "restored", "--name", "solo")
    restore_as_advised(rescued["advice"], restored)
    with restored, restored.client() as client:
        assert client.get("key") == b"acknowledged"


def test_single_node_starts_empty_once_its_rescued_keys_are_deleted(tmp_path: Path) -> None:
    with NodeProcess(tmp_path) as node:
        lose_files([node])
        node.launch()
        assert node.wait() == 2
        shutil.rmtree(str(node.wait_for_events("data_rescued")[0]["directory"]))
        with node.start().client() as client:
            assert client.dbsize() == 0


def test_member_with_rescued_keys_rejoins_its_cluster_but_founds_none_with_others_that_lost_theirs(
    tmp_path: Path,
) -> None:
    with ClusterProcesses(tmp_path, 3) as cluster:
        nodes = list(cluster.nodes.values())
        with nodes[0].client() as client:
            client.set("key", "acknowledged")
            assert client.get("key") == b"acknowledged"
        lose_files(nodes[:1])
        nodes[0].start().wait_for_events("quarantine_ended")
        for node in nodes:
            with node.client() as client:
                assert client.get("key") == b"acknowledged"
        lose_files(nodes)
        for node in nodes:
            node.launch()
        for node in nodes:
            until(lambda node=node: "or rescued-INDEX/" in node.log_path.read_text(), "the reason for waiting")
        assert not any(node.has_said("cluster_entered") for node in nodes)
        advice = nodes[1].wait_for_events("data_rescued")[0]["advice"]
    restored = NodeProcess(tmp_path / "restored", "--name", "n2")
    restore_as_advised(advice, restored)
    with restored, restored.client() as client:
        assert client.get("key") == b"acknowledged"


def test_recover_uses_rescued_keys_instead_of_an_older_snapshot(tmp_path: Path) -> None:
    with NodeProcess(tmp_path) as node, node.client() as client:
        client.save()
        client.set("key", "acknowledged")
        lose_files([node], "segments")
        code, output = node.redan("recover", str(node.data_dir), "--name", "n1", "--yes")
        assert code == 0, output
    with node, node.client() as client:
        assert client.get("key") == b"acknowledged"


def test_stopping_node_writes_nothing_into_a_directory_that_has_replaced_its_own(tmp_path: Path) -> None:
    (tmp_path / "other").mkdir()
    with NodeProcess(tmp_path / "other") as other:
        other.stop()
    files = sorted(file.relative_to(other.data_dir) for file in other.data_dir.rglob("*"))
    with NodeProcess(tmp_path) as node, node.client() as client:
        client.set("key", "a mistake")
        node.pause()
        node.data_dir.rename(tmp_path / "moved")
        other.data_dir.rename(node.data_dir)
        node.resume()
        assert node.stop() == 3
    assert sorted(file.relative_to(node.data_dir) for file in node.data_dir.rglob("*")) == files


@pytest.mark.parametrize("ending", ["stop", "kill"])
def test_node_keeps_its_data_across_restart_after_its_snapshots_were_deleted(tmp_path: Path, ending: str) -> None:
    with NodeProcess(tmp_path, "--wal-segment-bytes", "64kb") as node, node.client() as client:
        for number in range(6):
            client.set(f"key{number}", bytes(50_000))
            client.save()
        shutil.rmtree(node.data_dir / "snapshots")
        if ending == "stop":
            assert node.stop() == 0
        node.wait_for_events("snapshot_finished", 7)
    with node, node.client() as client:
        assert client.dbsize() == 6

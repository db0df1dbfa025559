"""A node whose files disappear while it runs does not lose the keys in its memory."""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.harness.process import NodeProcess

pytestmark = pytest.mark.slow

DELETIONS: dict[str, Callable[[Path], object]] = {
    "directory": shutil.rmtree,
    "segments": lambda directory: [file.unlink() for file in directory.glob("wal/*.wal")],
}


@pytest.mark.parametrize("deleted", DELETIONS)
def test_node_saves_its_keys_and_exits_when_its_log_is_deleted(tmp_path: Path, deleted: str) -> None:
    with NodeProcess(tmp_path) as node, node.client() as client:
        client.set("key", "acknowledged")
        node.pause()
        DELETIONS[deleted](node.data_dir)
        node.resume()
        assert node.wait() == 3
    [rescued] = node.wait_for_events("data_rescued")
    restored = NodeProcess(tmp_path / "restored")
    advised = str(rescued["advice"]).split("`")[1].replace("NEW", str(restored.data_dir))
    code, output = node.redan(*advised.split()[1:])
    assert code == 0, output
    with restored, restored.client() as client:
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

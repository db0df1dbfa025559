"""Wherever Redan looks at all names of a directory, it ignores those that a file system or file server puts there."""

import pytest

from kvservice.backup.store import INCOMING, DirectoryStore
from persistence.disk import RealDisk
from persistence.restoring import NotEmpty, require_empty, restoring
from persistence.volume import VOLUME_NAMES
from replication import snapshot_receiver

pytestmark = pytest.mark.parametrize("name", [".snapshot", ".zfs", *sorted(VOLUME_NAMES)])


def test_restore_fills_volume_and_leaves_its_own_folder_alone(name, tmp_path):
    (tmp_path / name / "hourly").mkdir(parents=True)
    with restoring(tmp_path, RealDisk()):
        pass
    assert (tmp_path / name / "hourly").is_dir()
    with pytest.raises(NotEmpty, match=r"\(it has snapshots, wal\)"):
        require_empty(tmp_path, RealDisk())


async def test_backup_target_ignores_folder_of_volume_at_every_depth(name, tmp_path, monkeypatch):
    monkeypatch.setattr("kvservice.backup.store.ABANDONED_SECONDS", -1)
    store = DirectoryStore(tmp_path)
    (tmp_path / name).mkdir()
    assert await store.is_empty()
    for folder in (INCOMING, "log"):
        (tmp_path / folder / name).mkdir(parents=True)
        (tmp_path / folder / name / "old").touch()
    await store.put("log/new", b"abc")
    assert await store.sizes("log") == {"log/new": 3}


def test_removal_of_partial_snapshots_leaves_folder_of_volume_alone(name, tmp_path):
    (tmp_path / snapshot_receiver.INCOMING / name).mkdir(parents=True)
    assert snapshot_receiver.remove_partial_snapshots(tmp_path, RealDisk()) == 0

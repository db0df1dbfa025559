"""A WAL frame is synced by one RWF_DSYNC write where that flag is known to work, and otherwise by fdatasync."""

import os
from collections.abc import Sequence
from pathlib import Path

import pytest

from persistence import dsync
from persistence.disk import RealDisk
from persistence.dsync import HONOURED_BY, honours_dsync
from persistence.durable import accepts_dsync
from persistence.wal import Wal
from tests.persistence.logs import SALT, SMALL, entry
from tests.persistence.running import Reports

EXT4, OVERLAY, FUSE, V9FS = 0xEF53, 0x794C7630, 0x65735546, 0x01021997


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The calls that write frames or sync files, in order."""
    seen: list[str] = []
    pwritev, fdatasync = os.pwritev, os.fdatasync

    def noted_pwritev(handle: int, buffers: Sequence[bytes], offset: int) -> int:
        seen.append("write")
        return pwritev(handle, buffers, offset)

    def noted_trial(handle: int) -> bool:
        seen.append("dsync")
        return accepts_dsync(handle)

    def noted_fdatasync(handle: int) -> None:
        seen.append("fdatasync")
        fdatasync(handle)

    monkeypatch.setattr(dsync, "accepts_dsync", noted_trial)
    monkeypatch.setattr(os, "pwritev", noted_pwritev)
    monkeypatch.setattr(os, "fdatasync", noted_fdatasync)
    return seen


@pytest.mark.parametrize("magic", HONOURED_BY)
def test_rwf_dsync_support_is_checked_on_file_systems_known_to_honor_it(
    magic: int, tmp_path: Path, calls: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dsync, "magic_of", lambda _directory: magic)
    assert honours_dsync(tmp_path)
    assert calls == ["dsync"]
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("magic", [FUSE, V9FS, OVERLAY, 0])
def test_rwf_dsync_is_not_tried_on_file_systems_that_may_ignore_it(
    magic: int, tmp_path: Path, calls: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dsync, "magic_of", lambda _directory: magic)
    assert not honours_dsync(tmp_path)
    assert calls == []


def test_wal_falls_back_to_fdatasync_if_the_trial_write_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # Every write to this device fails.
    (tmp_path / "wal").mkdir()
    (tmp_path / "wal" / dsync.TRIAL_NAME).symlink_to("/dev/full")
    monkeypatch.setattr(dsync, "magic_of", lambda _directory: EXT4)
    disk = RealDisk()
    wal, report = Wal.open(tmp_path / "wal", disk, SMALL, salt=SALT)
    assert (disk.has_dsync, report.sync_calls) == (False, "pwritev and fdatasync")
    wal.append([entry(1)], 1)
    assert wal.write_queued() == 1
    wal.close()
    assert [path.suffix for path in (tmp_path / "wal").iterdir()] == [".wal"]


def test_rwf_dsync_probe_returns_false_for_unwritable_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dsync, "magic_of", lambda _directory: EXT4)
    assert not honours_dsync(tmp_path / "none")


def test_file_system_type_is_detected_and_zero_for_missing_path(tmp_path: Path) -> None:
    assert dsync.magic_of(Path("/proc")) == 0x9FA0
    assert dsync.magic_of(tmp_path / "none") == 0


def test_durable_write_is_followed_by_fdatasync(tmp_path: Path, calls: list[str]) -> None:
    disk = RealDisk()
    handle = disk.open(tmp_path / "file", "create")
    disk.pwritev_durable(handle, (b"abc",), 0)
    disk.close(handle)
    assert calls == ["write", "fdatasync"]


@pytest.mark.usefixtures("each_write_slot")
@pytest.mark.parametrize("magic", [EXT4, FUSE])
def test_wal_persists_entries_with_and_without_rwf_dsync(
    magic: int, tmp_path: Path, reports: Reports, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dsync, "magic_of", lambda _directory: magic)
    disk = RealDisk()
    wal, _ = Wal.open(tmp_path / "wal", disk, SMALL, salt=SALT)
    assert disk.has_dsync == (magic == EXT4)
    reports.start(wal)
    reports.append(wal, [entry(1)], 1)
    reports.wait_for_token(1)
    assert wal.stats.syncs == 1
    reports.close(wal)
    wal, _ = Wal.open(tmp_path / "wal", RealDisk(), SMALL, salt=SALT)
    assert list(wal.records()) == [entry(1)]
    wal.close()

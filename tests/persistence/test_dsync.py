"""A WAL frame is synced by one RWF_DSYNC write where that flag is known to work, and otherwise by fdatasync."""

import os
from collections.abc import Sequence
from errno import EINVAL, ENOSPC, ENOSYS, EOPNOTSUPP
from pathlib import Path

import pytest

from persistence import dsync
from persistence.disk import RealDisk
from persistence.dsync import HONOURED_BY, honours_dsync
from persistence.portable import DSYNC_FLAG
from persistence.wal import Wal
from tests.persistence.logs import SALT, SMALL, entry
from tests.persistence.running import Reports

EXT4, OVERLAY, FUSE, V9FS = 0xEF53, 0x794C7630, 0x65735546, 0x01021997
needs_the_flag = pytest.mark.skipif(not DSYNC_FLAG, reason="this Python was built without os.RWF_DSYNC")


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The calls that write frames or sync files, in order."""
    seen: list[str] = []
    pwritev, fdatasync = os.pwritev, os.fdatasync

    def noted_pwritev(handle: int, buffers: Sequence[bytes], offset: int, flags: int = 0) -> int:
        seen.append("dsync" if flags else "write")
        return pwritev(handle, buffers, offset, flags)

    def noted_fdatasync(handle: int) -> None:
        seen.append("fdatasync")
        fdatasync(handle)

    monkeypatch.setattr(os, "pwritev", noted_pwritev)
    monkeypatch.setattr(os, "fdatasync", noted_fdatasync)
    return seen


@needs_the_flag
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


@pytest.mark.parametrize("errno", [EOPNOTSUPP, EINVAL, ENOSYS, ENOSPC])
def test_wal_falls_back_to_fdatasync_if_kernel_rejects_rwf_dsync(
    errno: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pwritev = os.pwritev

    def refusing(handle: int, buffers: Sequence[bytes], offset: int, flags: int = 0) -> int:
        if flags:
            raise OSError(errno, os.strerror(errno))
        return pwritev(handle, buffers, offset)

    monkeypatch.setattr(os, "pwritev", refusing)
    monkeypatch.setattr(dsync, "magic_of", lambda _directory: EXT4)
    disk = RealDisk()
    wal, report = Wal.open(tmp_path / "wal", disk, SMALL, salt=SALT)
    assert (disk.has_dsync, report.sync_calls) == (False, "pwritev and fdatasync")
    wal.append([entry(1)], 1)
    assert wal.write_queued() == 1
    wal.close()
    assert [path.suffix for path in (tmp_path / "wal").iterdir()] == [".wal"]


def test_wal_falls_back_to_fdatasync_if_python_lacks_rwf_dsync(
    tmp_path: Path, calls: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dsync, "magic_of", lambda _directory: EXT4)
    monkeypatch.setattr(dsync, "DSYNC_FLAG", 0)
    assert RealDisk().choose_sync(tmp_path) == "pwritev and fdatasync"
    assert calls == []


def test_rwf_dsync_probe_returns_false_for_unwritable_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dsync, "magic_of", lambda _directory: EXT4)
    assert not honours_dsync(tmp_path / "none")


def test_file_system_type_is_detected_and_zero_for_missing_path(tmp_path: Path) -> None:
    assert dsync.magic_of(Path("/proc")) == 0x9FA0
    assert dsync.magic_of(tmp_path / "none") == 0


@pytest.mark.parametrize(
    ("has_dsync", "expected"), [pytest.param(True, ["dsync"], marks=needs_the_flag), (False, ["write", "fdatasync"])]
)
def test_durable_write_uses_rwf_dsync_or_write_plus_fdatasync(
    has_dsync: bool, expected: list[str], tmp_path: Path, calls: list[str]
) -> None:
    disk = RealDisk()
    disk.has_dsync = has_dsync
    handle = disk.open(tmp_path / "file", "create")
    disk.pwritev_durable(handle, (b"abc",), 0)
    disk.close(handle)
    assert calls == expected


@pytest.mark.usefixtures("each_write_slot")
@pytest.mark.parametrize("magic", [EXT4, FUSE])
def test_wal_persists_entries_with_and_without_rwf_dsync(
    magic: int, tmp_path: Path, reports: Reports, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dsync, "magic_of", lambda _directory: magic)
    disk = RealDisk()
    wal, _ = Wal.open(tmp_path / "wal", disk, SMALL, salt=SALT)
    assert disk.has_dsync == (magic == EXT4 and DSYNC_FLAG != 0)
    reports.start(wal)
    reports.append(wal, [entry(1)], 1)
    reports.wait_for_token(1)
    assert wal.stats.syncs == 1
    reports.close(wal)
    wal, _ = Wal.open(tmp_path / "wal", RealDisk(), SMALL, salt=SALT)
    assert list(wal.records()) == [entry(1)]
    wal.close()

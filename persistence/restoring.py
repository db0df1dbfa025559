"""A data directory while a restore fills it.

Order: lock → RESTORING is durable → the caller writes snapshot, log and META → RESTORING is removed.

Guarantees: no node starts on a directory with RESTORING in it. A failed restore leaves nothing, and the next restore
removes what a killed one has left. The directory itself is never renamed, because it may be a mount point.
Leaves to the caller: making its files durable.
"""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import filterfalse
from pathlib import Path

from persistence.data_dir import LOCK, META, RESTORING, take_lock
from persistence.disk import Disk
from persistence.errors import StorageError
from persistence.volume import belongs_to_volume

_FOLDERS = ("wal", "snapshots")
_FILES = (META, f"{META}.tmp")


class NotEmpty(StorageError):  # noqa: N818 - named as the rest of the tree
    """The directory holds something that a restore must not overwrite."""


def occupants(path: Path, disk: Disk) -> list[str]:
    """Return the names in a directory that prevent a restore. Raises `DiskFailed`."""
    names = set(filterfalse(belongs_to_volume, disk.listdir(path))) - {LOCK} if path.is_dir() else set()
    return sorted(names - {RESTORING, *_FOLDERS, *_FILES} if RESTORING in names else names)


def require_empty(path: Path, disk: Disk) -> None:
    """Raise `NotEmpty` unless a restore may fill the directory."""
    if path.exists() and not path.is_dir():
        raise NotEmpty(f"{path} is not a directory")
    if names := occupants(path, disk):
        raise NotEmpty(f"{path} is not empty (it has {', '.join(names[:3])}); restore into a new or empty directory")


@contextmanager
def restoring(path: Path, disk: Disk) -> Iterator[None]:
    """Provide empty `wal` and `snapshots` for the block. Raises `NotEmpty`, `DataDirInUse`, `DiskFailed`, OSError."""
    require_empty(path, disk)
    is_new = not path.exists()
    disk.make_dirs(path)
    lock = take_lock(path)
    try:
        # Another process may have filled the directory before this one had the lock.
        require_empty(path, disk)
        try:
            (path / RESTORING).touch()
            disk.fsync_dir(path)
            _clear(path)
            for name in _FOLDERS:
                disk.make_dirs(path / name)
            yield
        except BaseException:
            with suppress(OSError):
                _clear(path)
                (path / RESTORING).unlink()
                (path / LOCK).unlink()
                if is_new:
                    path.rmdir()
            raise
        disk.unlink(path / RESTORING)
        disk.fsync_dir(path)
        disk.fsync_dir(path.parent)
    finally:
        os.close(lock)


def _clear(path: Path) -> None:
    for name in _FOLDERS:
        with suppress(FileNotFoundError):
            shutil.rmtree(path / name)
    for name in _FILES:
        (path / name).unlink(missing_ok=True)

"""An in-memory `persistence.disk.Disk` with power cuts, failing calls and bit rot.

The model is harsher than a real disk wherever that is cheap:
- A power cut keeps any subset of the 512-byte sectors written since their last sync. Each sector is entirely old or
  new.
- Directory changes (create, rename, unlink) are durable after `fsync_dir`. Of later ones, a power cut keeps a prefix,
  as a journal does. Creating and renaming directories is durable immediately.
- `pwritev_durable` makes only its own bytes durable.
- A failed sync leaves the pages readable but clean, so a later sync succeeds without writing them, as on Linux.
- A failed write has written half of its bytes. A full disk refuses writes that extend a file.
Leaves to the caller: which calls fail and when, and which sectors survive.

A file stores its readable content and, for each dirty sector, the bytes that a power cut would restore. A durable log
write therefore costs one slice assignment, and a power cut costs time proportional to the dirty sectors.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from persistence.disk import OpenMode
from persistence.errors import DiskFailed

SECTOR_BYTES: Final = 512
ENOENT: Final = 2
EIO: Final = 5
ENOSPC: Final = 28

DiskContent = tuple[frozenset[Path], dict[Path, bytes]]
KeepSector = Callable[[], bool]
"""Whether a power cut keeps the next sector that was written but not synced."""


class PowerCut(BaseException):
    """The power failed during a disk call. All later calls raise this too."""


class SimulatedFile:
    """One file. ``cache`` is what reads see. ``old`` has each dirty sector's durable bytes, short at the end of file.

    ``lost`` is like ``old``, for sectors whose sync failed: no later sync writes them, and a power cut restores them.
    """

    __slots__ = ("cache", "durable_size", "lost", "old")

    def __init__(self, content: bytes = b"") -> None:
        self.cache = bytearray(content)
        self.durable_size = len(content)
        self.old: dict[int, bytes] = {}
        self.lost: dict[int, bytes] = {}

    def store(self, content: bytes, offset: int) -> None:
        """Write into the page cache."""
        cache, old, lost = self.cache, self.old, self.lost
        end = offset + len(content)
        for sector in range(offset // SECTOR_BYTES, -(-end // SECTOR_BYTES)):
            if sector not in old:
                start = sector * SECTOR_BYTES
                kept = lost.pop(sector, None)
                old[sector] = bytes(cache[start : start + SECTOR_BYTES]) if kept is None else kept
        if end > len(cache):
            cache.extend(bytes(end - len(cache)))
        cache[offset:end] = content

    def store_durably(self, content: bytes, offset: int) -> None:
        """Write bytes and sync their sectors. Hot path."""
        end = offset + len(content)
        if end > len(self.cache):
            self.cache.extend(bytes(end - len(self.cache)))
        self.cache[offset:end] = content
        self.sync_range(offset, end)

    def sync_range(self, start: int, end: int) -> None:
        """Make the sectors of a range durable."""
        if self.old or self.lost:
            for sector in range(start // SECTOR_BYTES, -(-end // SECTOR_BYTES)):
                self.old.pop(sector, None)
                self.lost.pop(sector, None)
        self.durable_size = max(self.durable_size, end)

    def sync(self) -> None:
        """Make all dirty sectors durable."""
        self.old.clear()
        self.durable_size = len(self.cache)

    def sync_failed(self) -> None:
        """Forget that anything is dirty, without making it durable."""
        self.lost.update(self.old)
        self.old.clear()

    def cut(self, keep: Callable[[int], bool]) -> None:
        """Apply a power cut that keeps the dirty sectors whose numbers ``keep`` accepts."""
        size = self.durable_size
        for sector, content in sorted({**self.lost, **self.old}.items()):
            start = sector * SECTOR_BYTES
            if sector in self.old and keep(sector):
                size = max(size, min(start + SECTOR_BYTES, len(self.cache)))
            else:
                end = min(start + SECTOR_BYTES, len(self.cache))
                self.cache[start:end] = content.ljust(end - start, b"\0")
        del self.cache[size:]
        self.old.clear()
        self.lost.clear()
        self.durable_size = len(self.cache)


class SimulatedDisk:
    """Files in memory."""

    def __init__(self) -> None:
        self._changes = 0
        """The number of modifying calls so far."""
        self.syncs = 0
        self.is_full = False
        self._names: dict[Path, SimulatedFile] = {}
        self._durable_names: dict[Path, SimulatedFile] = {}
        self._pending: list[tuple[Path, dict[Path, SimulatedFile | None]]] = []
        self._directories: set[Path] = set()
        self._handles: dict[int, tuple[Path, SimulatedFile]] = {}
        self._next_handle = 1000
        self._cut_at = 0
        self._cut_after = False
        self._is_off = False
        self._faults: dict[str, tuple[int, int]] = {}

    # ---- faults

    def fail(self, call: str, nth: int, errno: int) -> None:
        """Make the nth next call of a type fail. Types: open create pread pwrite sync rename unlink fsync_dir."""
        self._faults[call] = nth, errno

    def mend(self) -> None:
        """Cancel all scheduled faults, and make the disk no longer full."""
        self._faults.clear()
        self._cut_at = 0
        self.is_full = False

    def cut_power_at(self, nth: int, *, after: bool) -> None:
        """Cut the power before or after the nth changing call from now on (1 is the next one)."""
        self._cut_at = self._changes + nth
        self._cut_after = after

    def power_returns(self, keep: KeepSector, names_kept: int = 0) -> None:
        """Apply a power cut in which the first ``names_kept`` unsynced directory changes survive."""
        self._durable_names = self._surviving_names(names_kept)
        self._pending.clear()
        self._names = dict(self._durable_names)
        for path in sorted(self._names):
            self._names[path].cut(lambda _sector: keep())
        self.close_all()

    def close_all(self) -> None:
        """Close all handles, as the end of a process does; nothing is lost, nothing becomes durable."""
        self._handles.clear()
        self._is_off = False
        self._cut_at = 0

    @property
    def names_pending(self) -> int:
        """The number of directory changes that are not durable yet."""
        return len(self._pending)

    # ---- content, for faults and for checks

    def paths(self) -> list[Path]:
        """Return the files, sorted."""
        return sorted(self._names)

    def content(self, path: Path) -> bytes:
        """Return what reads of a file see."""
        return bytes(self._names[path].cache)

    def rot(self, path: Path, offset: int, content: bytes) -> None:
        """Overwrite bytes of a file on the medium itself, as bit rot does."""
        file = self._names[path]
        file.cache[offset : offset + len(content)] = content

    def remove_tree(self, directory: Path) -> None:
        """Remove a directory with all that is in it, durably; nothing if there is none."""
        if directory in self._directories:
            self._rename_tree(directory, None)

    def wipe(self) -> None:
        """Erase everything, as if the disk had been replaced."""
        # Handles are never reused: a dead process's generator may still close its own when it is garbage collected.
        kept = self.is_full, self._changes, self.syncs, self._next_handle
        self.__init__()  # type: ignore[misc]
        self.is_full, self._changes, self.syncs, self._next_handle = kept

    def copy(self) -> DiskContent:
        """Return the directories and files as reads see them."""
        return frozenset(self._directories), {path: self.content(path) for path in self._names}

    def put_back(self, content: DiskContent) -> None:
        """Replace everything by a copy, durably."""
        self.wipe()
        directories, files = content
        self._directories = set(directories)
        self._names = {path: SimulatedFile(written) for path, written in files.items()}
        self._durable_names = dict(self._names)

    # ---- the Disk protocol

    def open(self, path: Path, mode: OpenMode) -> int:
        """Open a file and return a handle."""
        self._check("open", path)
        if mode == "create":
            self._begin("create", path)
            file = SimulatedFile()
            self._change_names(path.parent, {path: file})
            self._end()
        elif path in self._names:
            file = self._names[path]
        else:
            raise DiskFailed("open", str(path), ENOENT)
        self._next_handle += 1
        self._handles[self._next_handle] = path, file
        return self._next_handle

    def close(self, handle: int) -> None:
        """Close a handle."""
        self._handles.pop(handle, None)

    def size(self, handle: int) -> int:
        """Return the length of the file."""
        return len(self._file(handle)[1].cache)

    def pread(self, handle: int, count: int, offset: int) -> bytes:
        """Read count bytes at offset; fewer only at the end of the file."""
        path, file = self._file(handle)
        self._check("pread", path)
        return bytes(file.cache[offset : offset + count])

    def pwritev(self, handle: int, buffers: Sequence[bytes], offset: int) -> None:
        """Write the buffers one after the other at offset, into the page cache."""
        path, file = self._file(handle)
        content = b"".join(buffers)
        try:
            self._begin("pwrite", path)
            if self.is_full and offset + len(content) > len(file.cache):
                raise DiskFailed("pwrite", str(path), ENOSPC)
        except DiskFailed:
            file.store(content[: len(content) // 2], offset)
            raise
        file.store(content, offset)
        self._end()

    def pwritev_durable(self, handle: int, buffers: Sequence[bytes], offset: int) -> None:
        """Write the buffers at offset, durably. Hot path."""
        if self._faults or self._cut_at or self.is_full or self._is_off:
            self.pwritev(handle, buffers, offset)
            self._sync("fdatasync", handle, offset, offset + sum(map(len, buffers)))
            return
        self._changes += 2
        self.syncs += 1
        self._file(handle)[1].store_durably(b"".join(buffers), offset)

    def fdatasync(self, handle: int) -> None:
        """Make the content and length of the file durable."""
        self._sync("fdatasync", handle, 0, None)

    def fsync(self, handle: int) -> None:
        """Make the file with all its metadata durable."""
        self._sync("fsync", handle, 0, None)

    def drop_cached(self, handle: int) -> None:
        """Do nothing: the simulation already keeps cached and durable content apart."""
        self._file(handle)

    def rename(self, source: Path, target: Path) -> None:
        """Give a file or directory another name, replacing what had that name."""
        self._begin("rename", target)
        if source in self._directories:
            self._rename_tree(source, target)
            self._end()
            return
        if source not in self._names:
            raise DiskFailed("rename", str(target), ENOENT)
        self._change_names(target.parent, {source: None, target: self._names[source]})
        for handle, (path, file) in self._handles.items():
            if path == source:
                self._handles[handle] = target, file
        self._end()

    def unlink(self, path: Path) -> None:
        """Remove a name."""
        self._begin("unlink", path)
        if path not in self._names:
            raise DiskFailed("unlink", str(path), ENOENT)
        self._change_names(path.parent, {path: None})
        self._end()

    def listdir(self, directory: Path) -> list[str]:
        """Return the names in a directory, sorted."""
        self._check_power()
        if directory not in self._directories:
            raise DiskFailed("listdir", str(directory), ENOENT)
        return sorted(path.name for path in (*self._names, *self._directories) if path.parent == directory)

    def make_dirs(self, directory: Path) -> None:
        """Create a directory and its parents where they do not exist yet."""
        self._check_power()
        self._directories |= {directory, *directory.parents}

    def choose_sync(self, directory: Path) -> str:
        """Return how the log is synced: it needs no choice here."""
        return "in memory"

    def fsync_dir(self, directory: Path) -> None:
        """Make the names of a directory durable."""
        self._begin("fsync_dir", directory)
        for changed, changes in self._pending:
            if changed == directory:
                _apply(self._durable_names, changes)
        self._pending = [change for change in self._pending if change[0] != directory]
        self._end()

    # ---- internals

    def _file(self, handle: int) -> tuple[Path, SimulatedFile]:
        if self._is_off:
            raise PowerCut
        return self._handles[handle]

    def _sync(self, call: str, handle: int, start: int, end: int | None) -> None:
        path, file = self._file(handle)
        try:
            self._begin(call, path)
        except DiskFailed:
            file.sync_failed()
            raise
        self.syncs += 1
        if end is None:
            file.sync()
        else:
            file.sync_range(start, end)
        self._end()

    def _change_names(self, directory: Path, changes: dict[Path, SimulatedFile | None]) -> None:
        _apply(self._names, changes)
        self._pending.append((directory, changes))

    def _surviving_names(self, names_kept: int) -> dict[Path, SimulatedFile]:
        names = dict(self._durable_names)
        for _, changes in self._pending[:names_kept]:
            _apply(names, changes)
        return names

    def _rename_tree(self, source: Path, target: Path | None) -> None:
        """Move a directory, or remove it if there is no target."""

        def moved[Named](names: dict[Path, Named]) -> dict[Path, Named]:
            outside = {path: named for path, named in names.items() if not path.is_relative_to(source)}
            if target is None:
                return outside
            return outside | {target / path.relative_to(source): names[path] for path in names if path not in outside}

        self._names, self._durable_names = moved(self._names), moved(self._durable_names)
        self._directories = set(moved(dict.fromkeys(self._directories)))
        self._pending = [
            (directory, moved(changes)) for changed, changes in self._pending for directory in moved({changed: None})
        ]

    def _check_power(self) -> None:
        if self._is_off:
            raise PowerCut

    def _check(self, call: str, path: Path) -> None:
        self._check_power()
        if call in ("fsync", "fdatasync"):
            call = "sync"
        if call in self._faults:
            nth, errno = self._faults[call]
            if nth > 1:
                self._faults[call] = nth - 1, errno
                return
            del self._faults[call]
            raise DiskFailed(call, str(path), errno)

    def _begin(self, call: str, path: Path) -> None:
        """Count a modifying call, and inject a scheduled error or power cut before it."""
        self._check_power()
        self._changes += 1
        if self._changes == self._cut_at and not self._cut_after:
            self._is_off = True
            raise PowerCut
        self._check(call, path)

    def _end(self) -> None:
        if self._changes == self._cut_at and self._cut_after:
            self._is_off = True
            raise PowerCut


def _apply(names: dict[Path, SimulatedFile], changes: dict[Path, SimulatedFile | None]) -> None:
    for path, file in changes.items():
        if file is None:
            names.pop(path, None)
        else:
            names[path] = file

"""The simulator's disk, for tests that try every case of a fault. kvservice/simulation/disk.py has the fault model.

This disk also records its calls, can be shared by threads, and tells `fsync` from `fdatasync`. A power cut gives a new
disk, so that a test can try several outcomes of the same cut.
Leaves to the caller: choosing which sectors survive (`keep`).
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from copy import copy
from functools import wraps
from pathlib import Path
from threading import RLock

from kvservice.simulation.disk import SimulatedDisk, SimulatedFile
from persistence.errors import DiskFailed

KeepSector = Callable[[Path, int], bool]
"""(path, sector number) -> whether a power cut keeps a sector that was written but not synced."""


def keep_all(_path: Path, _sector: int) -> bool:
    return True


def keep_none(_path: Path, _sector: int) -> bool:
    return False


def _locked(method):
    @wraps(method)
    def with_lock(disk, *arguments, **options):
        with disk._lock:
            return method(disk, *arguments, **options)

    return with_lock


class FaultyDisk(SimulatedDisk):
    """``calls`` lists every call that changes the disk, in order, as (name of the call, path)."""

    def __init__(self, files: Mapping[Path, bytes] | None = None) -> None:
        super().__init__()
        self.calls: list[tuple[str, str]] = []
        self._counts: Counter[str] = Counter()
        self._errors: dict[tuple[str, int], int] = {}
        self._lock = RLock()
        for path, content in (files or {}).items():
            self.put(path, content)

    # ---- faults

    def fail(self, call: str, nth: int, errno: int) -> None:
        """Make the nth future ``call`` fail with ``errno`` (1 is the next one), besides those that are to fail already.

        The calls are: open create pread pwrite fdatasync fsync rename unlink fsync_dir.
        """
        self._errors[call, self._counts[call] + nth] = errno

    def mend(self) -> None:
        super().mend()
        self._errors.clear()

    @_locked
    def after_power_cut(self, keep: KeepSector = keep_none, names_kept: int = 0) -> FaultyDisk:
        """Return the disk after a power cut. The first ``names_kept`` unsynced directory changes survive."""
        names = self._surviving_names(names_kept)
        disk = FaultyDisk({path: _surviving_content(path, file, keep) for path, file in names.items()})
        disk._directories |= self._directories
        return disk

    def after_kill(self) -> FaultyDisk:
        """Return the disk as a new process finds it after a kill: unsynced data is readable, but still not durable."""
        disk = FaultyDisk()
        disk._names, disk._durable_names, disk._pending = self._names, self._durable_names, self._pending
        disk._directories = self._directories
        return disk

    @property
    def reads(self) -> int:
        """How many reads were made."""
        return self._counts["pread"]

    def dirty_sectors(self, path: Path) -> list[int]:
        """Return the sectors of a file that are written but not synced."""
        return sorted(self._names[path].old)

    # ---- content

    def files(self) -> dict[Path, bytes]:
        """Return every file as reads see it."""
        return {path: bytes(file.cache) for path, file in self._names.items()}

    def put(self, path: Path, content: bytes) -> None:
        """Create a file durably, without recording the change in ``calls`` or triggering a fault."""
        self._names[path] = self._durable_names[path] = SimulatedFile(content)
        self._directories.add(path.parent)

    def remove(self, path: Path) -> None:
        """Remove a file durably, without recording the change in ``calls`` or triggering a fault."""
        del self._names[path]
        self._durable_names.pop(path, None)

    def flip(self, path: Path, offset: int, mask: int = 1) -> None:
        """Flip bits of one byte, both in the cache and on the disk."""
        content = bytearray(self.content(path))
        content[offset] ^= mask
        self.put(path, bytes(content))

    # ---- the Disk protocol

    open = _locked(SimulatedDisk.open)
    close = _locked(SimulatedDisk.close)
    pread = _locked(SimulatedDisk.pread)
    pwritev = _locked(SimulatedDisk.pwritev)
    rename = _locked(SimulatedDisk.rename)
    unlink = _locked(SimulatedDisk.unlink)
    listdir = _locked(SimulatedDisk.listdir)
    fsync_dir = _locked(SimulatedDisk.fsync_dir)
    _sync = _locked(SimulatedDisk._sync)

    def pwritev_durable(self, handle: int, buffers: Sequence[bytes], offset: int) -> None:
        # The simulator's shortcut would bypass ``calls`` and the planned errors.
        self.pwritev(handle, buffers, offset)
        self._sync("fdatasync", handle, offset, offset + sum(map(len, buffers)))

    # ---- internals

    def _begin(self, call: str, path: Path) -> None:
        self._check_power()
        self.calls.append((call, str(path)))
        super()._begin(call, path)

    def _check(self, call: str, path: Path) -> None:
        self._check_power()
        self._counts[call] += 1
        errno = self._errors.pop((call, self._counts[call]), None)
        if errno is not None:
            raise DiskFailed(call, str(path), errno)


def _surviving_content(path: Path, file: SimulatedFile, keep: KeepSector) -> bytes:
    survivor = copy(file)
    survivor.cache, survivor.old, survivor.lost = file.cache.copy(), file.old.copy(), file.lost.copy()
    survivor.cut(lambda sector: keep(path, sector))
    return bytes(survivor.cache)

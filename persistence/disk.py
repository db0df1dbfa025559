"""The few disk calls that the log and the snapshots use, as a Protocol, and the real ones.

Everything below this module goes through a `Disk`, so that tests and the simulator can put a disk there which fails
calls, loses what was not synced and flips bits.

Guarantees (of every implementation):
- A call either does all it says or raises `DiskFailed`; a short write is continued, never reported as success.
- After `pwritev_durable`, `fdatasync` or `fsync` returned, the bytes they cover survive a power failure.
- A name that was created, renamed or unlinked survives a power failure only after `fsync_dir` of its directory.
Leaves to the caller: closing what it opened, and stopping after the first `DiskFailed`: a failed fsync must not be
repeated, because the kernel may have dropped the dirty pages and would report success.
"""

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from errno import EMFILE, ENFILE
from pathlib import Path
from typing import Final, Literal, Protocol

from persistence.dsync import honours_dsync
from persistence.errors import DiskFailed
from persistence.portable import drop_cached_pages
from persistence.reserve import NO_SPACE, Reserve

OpenMode = Literal["read", "write", "create"]
"""read: must exist. write: must exist, read and write. create: read and write, emptied when it exists."""

ZERO_SLICE_BYTES = 512 * 1024
"""About 1 ms of writing."""

_ZEROS = bytes(ZERO_SLICE_BYTES)


class Disk(Protocol):
    """Calls on files and directories. Offsets and counts in bytes; every method raises `DiskFailed`."""

    def open(self, path: Path, mode: OpenMode) -> int:
        """Open a file and return its handle."""
        ...

    def close(self, handle: int) -> None:
        """Close a handle. Syncs nothing."""
        ...

    def size(self, handle: int) -> int:
        """Return the length of the file."""
        ...

    def pread(self, handle: int, count: int, offset: int) -> bytes:
        """Read count bytes at offset; fewer only at the end of the file."""
        ...

    def pwritev(self, handle: int, buffers: Sequence[bytes], offset: int) -> None:
        """Write the buffers one after the other at offset."""
        ...

    def pwritev_durable(self, handle: int, buffers: Sequence[bytes], offset: int) -> None:
        """Write the buffers at offset and return when these bytes, and perhaps no others, are durable."""
        ...

    def fdatasync(self, handle: int) -> None:
        """Make the content and length of the file durable."""
        ...

    def fsync(self, handle: int) -> None:
        """Make the file with all its metadata durable."""
        ...

    def drop_cached(self, handle: int) -> None:
        """Advise the kernel to drop the file's clean pages from the page cache. Never fails."""
        ...

    def rename(self, source: Path, target: Path) -> None:
        """Give a file another name, replacing what had that name."""
        ...

    def unlink(self, path: Path) -> None:
        """Remove a name."""
        ...

    def listdir(self, directory: Path) -> list[str]:
        """Return the names in a directory, sorted."""
        ...

    def make_dirs(self, directory: Path) -> None:
        """Create a directory and its parents where they do not exist yet."""
        ...

    def choose_sync(self, directory: Path) -> str:
        """Determine how the write slot must sync in a directory, and return the names of the system calls."""
        ...

    def fsync_dir(self, directory: Path) -> None:
        """Make the names of a directory durable."""
        ...


def write_zeros(disk: Disk, handle: int, start: int, end: int, wait_for_space: Callable[[], bool] = bool) -> None:
    """Fill a range with real zeros. The caller syncs them.

    Real zeros rather than fallocate: a later fdatasync then has no extent to convert.

    If the disk is full, a write is repeated for as long as ``wait_for_space`` returns True.
    """
    for offset in range(start, end, ZERO_SLICE_BYTES):
        count = min(ZERO_SLICE_BYTES, end - offset)
        while True:
            try:
                disk.pwritev(handle, (_ZEROS if count == ZERO_SLICE_BYTES else bytes(count),), offset)
                break
            except DiskFailed as error:
                if error.errno not in NO_SPACE or not wait_for_space():
                    raise


def read_file(disk: Disk, path: Path, bytes_max: int) -> bytes:
    """Read a small file whole. Raises `DiskFailed`; ValueError when it is longer than bytes_max."""
    handle = disk.open(path, "read")
    try:
        size = disk.size(handle)
        if size > bytes_max:
            raise ValueError(f"{path} has {size} bytes, at most {bytes_max} are expected")
        return disk.pread(handle, size, 0)
    finally:
        disk.close(handle)


def write_file_atomically(disk: Disk, path: Path, content: bytes) -> None:
    """Replace a small file so that a crash leaves the old or the new content whole, durably."""
    temporary = path.with_name(path.name + ".tmp")
    handle = disk.open(temporary, "create")
    try:
        disk.pwritev(handle, (content,), 0)
        disk.fsync(handle)
    finally:
        disk.close(handle)
    disk.rename(temporary, path)
    disk.fsync_dir(path.parent)


_OPEN_FLAGS = {
    "read": os.O_RDONLY | os.O_CLOEXEC,
    "write": os.O_RDWR | os.O_CLOEXEC,
    "create": os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC,
}


SPARE_FILES: Final = 8
"""Enough for a settings file, a snapshot and a log segment at the same time, and their directories."""


class RealDisk:
    """The operating system's disk. Safe to call from several threads; handles are file descriptors.

    Connections may use up all descriptors of the process, so ``spare_files`` are held in reserve for files.
    """

    def __init__(self, spare_files: int = 0) -> None:
        self.has_dsync = False
        """Whether the write slot writes and syncs in one system call. Two always work."""
        self.reserve: Reserve | None = None
        """Gives space to the calls that find the disk full."""
        self._names: dict[int, str] = {}
        self._directories: dict[Path, int] = {}
        """Descriptors that `fsync_dir` keeps, by path."""
        self._kept: list[int] = []
        """Every directory descriptor, including replaced ones that a thread may still use. Bound: the directories."""

        self._spare: list[int] = []
        """Reserved descriptors, released when the process has no others left."""
        self._spare_max = spare_files
        self._refill_spare()

    def __del__(self) -> None:
        for handle in (*self._kept, *self._spare):
            os.close(handle)

    def _refill_spare(self) -> None:
        with suppress(OSError):  # the next close tries again
            while len(self._spare) < self._spare_max:
                self._spare.append(os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC))

    def _open(self, path: Path, flags: int) -> int:
        """Open a file. Raises OSError."""
        return self._in_spare_place(lambda: self._with_reserve(lambda: os.open(path, flags, 0o600), path))

    def _with_reserve[T](self, call: Callable[[], T], file: Path | str, size_bytes: int = 0) -> T:
        """Make a call that needs disk space, releasing reserved space if necessary. Raises OSError."""
        while True:
            try:
                return call()
            except OSError as error:
                if error.errno not in NO_SPACE or not (self.reserve and self.reserve.release(Path(file), size_bytes)):
                    raise

    def _in_spare_place[T](self, open_it: Callable[[], T]) -> T:
        """Call a function that needs a descriptor, releasing a spare one if necessary. Raises OSError."""
        while True:
            try:
                return open_it()
            except OSError as error:
                if error.errno not in (EMFILE, ENFILE):
                    raise
                try:
                    spare = self._spare.pop()
                except IndexError:
                    raise error from None
                os.close(spare)

    def open(self, path: Path, mode: OpenMode) -> int:
        """Open a file and return its descriptor."""
        try:
            handle = self._open(path, _OPEN_FLAGS[mode])
        except OSError as error:
            raise self._failed("open", str(path), error) from error
        self._names[handle] = str(path)
        return handle

    def close(self, handle: int) -> None:
        """Close a descriptor."""
        name = self._names.pop(handle, "?")
        try:
            os.close(handle)
        except OSError as error:
            raise self._failed("close", name, error) from error
        if len(self._spare) < self._spare_max:
            self._refill_spare()

    def size(self, handle: int) -> int:
        """Return the length of the file."""
        try:
            return os.fstat(handle).st_size
        except OSError as error:
            raise self._failed("fstat", self.name_of(handle), error) from error

    def pread(self, handle: int, count: int, offset: int) -> bytes:
        """Read count bytes at offset; fewer only at the end of the file."""
        try:
            chunk = os.pread(handle, count, offset)
            if len(chunk) == count or not chunk:
                return chunk
            # One read returns at most about 2 GiB, and a signal may cut it short.
            chunks = [chunk]
            done = len(chunk)
            while done < count:
                chunk = os.pread(handle, count - done, offset + done)
                if not chunk:
                    break
                chunks.append(chunk)
                done += len(chunk)
            return b"".join(chunks)
        except OSError as error:
            raise self._failed("pread", self.name_of(handle), error) from error

    def pwritev(self, handle: int, buffers: Sequence[bytes], offset: int) -> None:
        """Write the buffers one after the other at offset."""
        expected = sum(map(len, buffers))

        def write() -> None:
            written = os.pwritev(handle, buffers, offset)
            if written != expected:
                _write_rest(handle, b"".join(buffers), written, offset)

        try:
            self._with_reserve(write, self.name_of(handle), expected)
        except OSError as error:
            raise self._failed("pwrite", self.name_of(handle), error) from error

    def pwritev_durable(self, handle: int, buffers: Sequence[bytes], offset: int) -> None:
        """Write and sync. Ordinary frames of the log are written by ``durable.WriteSlot`` instead."""
        try:
            written = os.pwritev(handle, buffers, offset)
            if written != sum(map(len, buffers)):
                _write_rest(handle, b"".join(buffers), written, offset)
            os.fdatasync(handle)
        except OSError as error:
            raise self._failed("pwrite+fdatasync", self.name_of(handle), error) from error

    def fdatasync(self, handle: int) -> None:
        """Make the content and length of the file durable."""
        try:
            os.fdatasync(handle)
        except OSError as error:
            raise self._failed("fdatasync", self.name_of(handle), error) from error

    def fsync(self, handle: int) -> None:
        """Make the file with all its metadata durable."""
        try:
            os.fsync(handle)
        except OSError as error:
            raise self._failed("fsync", self.name_of(handle), error) from error

    def drop_cached(self, handle: int) -> None:
        """Advise the kernel to drop the file's clean pages from the page cache. Never fails."""
        drop_cached_pages(handle)

    def rename(self, source: Path, target: Path) -> None:
        """Give a file another name, replacing what had that name."""
        try:
            self._with_reserve(lambda: os.replace(source, target), target)
        except OSError as error:
            raise self._failed("rename", str(target), error) from error
        # Later errors on the open file must report its new name.
        for handle, name in list(self._names.items()):
            if name == str(source):
                self._names[handle] = str(target)

    def unlink(self, path: Path) -> None:
        """Remove a name."""
        try:
            os.unlink(path)
        except OSError as error:
            raise self._failed("unlink", str(path), error) from error

    def listdir(self, directory: Path) -> list[str]:
        """Return the names in a directory, sorted."""
        try:
            return sorted(self._in_spare_place(lambda: os.listdir(directory)))
        except OSError as error:
            raise self._failed("listdir", str(directory), error) from error

    def make_dirs(self, directory: Path) -> None:
        """Create a directory and its parents where they do not exist yet."""
        try:
            os.makedirs(directory, mode=0o700, exist_ok=True)
        except OSError as error:
            raise self._failed("mkdir", str(directory), error) from error

    def choose_sync(self, directory: Path) -> str:
        """Determine whether the write slot can use one system call in a directory; return the calls' names."""
        self.has_dsync = honours_dsync(directory)
        return "pwritev2 with RWF_DSYNC" if self.has_dsync else "pwritev and fdatasync"

    def fsync_dir(self, directory: Path) -> None:
        """Make the names of a directory durable. From the second time on this needs no free descriptor."""
        try:
            os.fsync(self._directory(directory))
        except PermissionError:
            # The parent of a data directory may be one that this user can search and not read. There is no descriptor
            # of it to sync, so all file systems are synced: that happens once, when the directory is made.
            os.sync()
        except OSError as error:
            raise self._failed("fsync", str(directory), error) from error

    def _directory(self, path: Path) -> int:
        """Return a cached descriptor of a directory, reopening it if the path now names another directory."""
        kept = self._directories.get(path)
        if kept is not None and os.path.samestat(os.fstat(kept), os.stat(path)):
            return kept
        handle = self._open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        self._kept.append(handle)
        self._directories[path] = handle
        return handle

    def name_of(self, handle: int) -> str:
        """Return the current path of an open file, for error messages."""
        return self._names.get(handle, f"descriptor {handle}")

    @staticmethod
    def _failed(call: str, file: str, error: OSError) -> DiskFailed:
        return DiskFailed(call, file, error.errno or 0)


def _write_rest(handle: int, content: bytes, done: int, offset: int) -> None:
    """Continue a write that the system cut short."""
    view = memoryview(content)
    while done < len(view):
        done += os.pwrite(handle, view[done:], offset + done)

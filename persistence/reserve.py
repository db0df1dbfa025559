"""A file that holds disk space for the time when the disk is full, so that the node can still restart and log deletes.

Space is given up one write at a time, because a program that keeps filling the disk would take the rest.

Guarantees: the file has no content, and may be missing. The last META_BYTES go to neither the log nor snapshots.
Leaves to the caller: choosing its size, and holding the lock of the data directory. Any thread may call.
"""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from errno import EDQUOT, ENOSPC
from pathlib import Path
from threading import Lock
from typing import Final

RESERVE: Final = "RESERVE"
NO_SPACE: Final = (ENOSPC, EDQUOT)
STEP_BYTES: Final = 64 * 1024
"""The least that is given up: several blocks on any file system."""
META_BYTES: Final = 4 * STEP_BYTES
"""For the small files at the top of the data directory, which every start rewrites."""

_is_optional: Final = ContextVar("is_optional", default=False)


@contextmanager
def optional_writes() -> Iterator[None]:
    """Let the writes of a block fail on a full disk. They can wait, and would use up the space for a restart."""
    token = _is_optional.set(True)
    try:
        yield
    finally:
        _is_optional.reset(token)


class Reserve:
    """The reserved space of one data directory."""

    def __init__(self, directory: Path) -> None:
        self.is_open_to_snapshots = False
        """Set while a snapshot would fit. One that fails anyway would only give the space to other programs."""
        self._path = directory / RESERVE
        self._lock = Lock()

    @property
    def size_bytes(self) -> int:
        """How much is reserved. Blocks."""
        try:
            return self._path.stat().st_size
        except OSError:
            return 0

    def measure(self) -> tuple[int, int]:
        """Return the free and the reserved bytes of one moment. Blocks; raises OSError."""
        with self._lock:
            return shutil.disk_usage(self._path.parent).free, self.size_bytes

    def resize(self, size_bytes: int) -> None:
        """Reserve so much, if the disk allows it. Blocks."""
        with self._lock, suppress(OSError):
            held = self.size_bytes
            if size_bytes < held:
                os.truncate(self._path, size_bytes)
            elif size_bytes > held:
                handle = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
                try:
                    os.posix_fallocate(handle, held, size_bytes - held)
                finally:
                    os.close(handle)

    def release(self, file: Path, size_bytes: int) -> bool:
        """Give up space for a write to ``file`` that found the disk full; return whether to try it again. Blocks."""
        if _is_optional.get() or (".snap" in file.suffixes and not self.is_open_to_snapshots):
            return False
        kept = 0 if file.parent == self._path.parent else META_BYTES
        with self._lock, suppress(OSError):
            if (held := self.size_bytes) > kept:
                os.truncate(self._path, max(kept, held - max(size_bytes, STEP_BYTES)))
                return True
        return False

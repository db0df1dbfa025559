"""A small in-memory file system that a test can fill, where mounting is allowed.

Guarantees: leaving the context unmounts it, also while a process still has files on it.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import pytest

SMALL_DISK_BYTES: Final = 6 * 1024 * 1024


@contextmanager
def small_disk(folder: Path, size: int = SMALL_DISK_BYTES) -> Iterator[Path]:
    """Mount a small file system in memory; skip where that is not allowed."""
    folder.mkdir()
    command = ["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", str(folder)]
    mounted = subprocess.run(command, capture_output=True, text=True, check=False)
    if mounted.returncode:
        pytest.skip(f"mounting a small file system needs root: {mounted.stderr.strip()}")
    try:
        yield folder
    finally:
        subprocess.run(["umount", "--lazy", str(folder)], check=True)


def fill(disk: Path) -> Path:
    """Take all free space of a small disk, as another program might; return the file that has it."""
    assert disk.is_mount()
    filler = disk / "filler"
    with filler.open("ab", buffering=0) as file, suppress(OSError):
        for _ in range(shutil.disk_usage(disk).total // 4096):
            file.write(bytes(4096))
    return filler


def needs_mount(test: Callable[..., None]) -> Callable[..., None]:
    """Mark a test that mounts a file system, and skip it for a user who may not."""
    cannot = shutil.which("mount") is None or os.geteuid() != 0
    return pytest.mark.root(pytest.mark.skipif(cannot, reason="needs root to mount")(test))

"""Detects whether the log can write and sync in one system call (pwritev2 with RWF_DSYNC), or needs fdatasync too.

Some systems, such as gVisor, reject the flag, and a node must still run there. Some file systems accept the flag but do
not sync (FUSE with direct I/O), so a node that relied on it would acknowledge writes that are not durable.

Guarantees: the flag is used only if the file system is known to honour it and a trial write has succeeded.
Leaves to the caller: calling ``honours_dsync`` once before the log is written. It blocks, so not on an event loop.
Reference: pwritev2(2); statfs(2) for the magic numbers.
"""

import ctypes
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from persistence.durable import accepts_dsync

HONOURED_BY: Final = {
    0xEF53: "ext4",
    0x58465342: "xfs",
    0x9123683E: "btrfs",
    0xF2F52010: "f2fs",
    0x01021994: "tmpfs",
}
"""File systems on which RWF_DSYNC is as durable as fdatasync, by statfs magic number.

Overlayfs is not listed, because its underlying file system could be of any type.
"""

TRIAL_NAME: Final = "dsync.trial"
"""The file for the trial write. If a crash leaves it behind, log recovery ignores it and the next trial removes it."""

_STATFS_BYTES: Final = 256
"""A buffer size with room to spare for struct statfs, which has 120 bytes on 64-bit Linux."""


def magic_of(directory: Path) -> int:
    """Return the file system type from statfs(2); 0 if the call fails."""
    fields = ctypes.create_string_buffer(_STATFS_BYTES)
    if ctypes.CDLL(None).statfs(os.fsencode(directory), fields):
        return 0
    return ctypes.c_long.from_buffer(fields).value & 0xFFFFFFFF


def honours_dsync(directory: Path) -> bool:
    """Return whether writes in this directory may use RWF_DSYNC. A disk error gives False; log writes report it."""
    if magic_of(directory) not in HONOURED_BY:
        return False
    trial = directory / TRIAL_NAME
    try:
        handle = os.open(trial, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError:
        return False
    try:
        # If the flag is rejected or the disk is full, falling back to pwrite and fdatasync is always safe.
        return accepts_dsync(handle)
    finally:
        os.close(handle)
        with suppress(OSError):
            os.unlink(trial)

"""Detects whether one system call can write and sync (RWF_DSYNC), or whether pwrite and fdatasync are needed.

Some systems reject the flag (gVisor), which must not stop a node. Some file systems accept it but do not sync (FUSE
with direct I/O), and a node must not acknowledge such a write.

Guarantees: the flag is used only if the file system is known to honour it and a trial write has succeeded.
Leaves to the caller: checking once, before the first real write, and not on an event loop.
Reference: pwritev2(2); statfs(2) for the magic numbers.
"""

import ctypes
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

HONOURED_BY: Final = {
    0xEF53: "ext4",
    0x58465342: "xfs",
    0x9123683E: "btrfs",
    0xF2F52010: "f2fs",
    0x01021994: "tmpfs",
}
"""On these, a write with the flag is as durable as fdatasync. Overlayfs is absent, since anything may lie below it."""

TRIAL_NAME: Final = "dsync.trial"
"""A crash may leave this file behind. The log ignores it, and the next start removes it."""

_STATFS_BYTES: Final = 256
"""struct statfs has 120 bytes on 64-bit Linux."""


def magic_of(directory: Path) -> int:
    """Return the file system type from statfs(2); 0 if the call fails."""
    fields = ctypes.create_string_buffer(_STATFS_BYTES)
    if ctypes.CDLL(None).statfs(os.fsencode(directory), fields):
        return 0
    return ctypes.c_long.from_buffer(fields).value & 0xFFFFFFFF


def honours_dsync(directory: Path) -> bool:
    """Test whether writes in this directory may use RWF_DSYNC. Never raises: the log reports a broken disk itself."""
    if magic_of(directory) not in HONOURED_BY:
        return False
    trial = directory / TRIAL_NAME
    try:
        handle = os.open(trial, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError:
        return False
    try:
        return os.pwritev(handle, (b"?",), 0, os.RWF_DSYNC) == 1
    except OSError:
        # The flag was rejected, or the disk is full. Two calls work just as well.
        return False
    finally:
        os.close(handle)
        with suppress(OSError):
            os.unlink(trial)

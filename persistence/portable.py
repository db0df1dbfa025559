"""The system calls that not every system has or allows, each with a fallback.

Most exist only on Linux, and not on macOS. Emulators such as qemu-user, sandboxes and seccomp profiles also refuse some
of them on Linux, or answer them in part.

No other Python module of the server uses these names (tests/test_house_rules.py). The compiled modules do, and are
built only on Linux. A name can also be missing on Linux, if Python was built with an old C library.

Guarantees: a sync is as durable as the system can make it. The other fallbacks lose only precision or speed: a call
    that only tunes or measures does not fail because the system lacks it, refuses it or gives a short answer.
Reference: fsync(2) and fcntl(2) of macOS, for F_FULLFSYNC; its sys/resource.h, for rusage_info_v0.
"""

import ctypes
import fcntl
import os
import resource
import select
import socket
import struct
import sys
import time
from contextlib import suppress
from errno import ENOTSUP
from functools import cache
from typing import Final

DSYNC_FLAG: Final[int] = getattr(os, "RWF_DSYNC", 0)
"""The flag of ``os.pwritev`` that syncs what is written; 0 if there is none."""
MULTIPLEXING_API: Final = "epoll" if hasattr(select, "epoll") else "kqueue"
"""What the event loop waits with."""
OPEN_FILES_FALLBACK: Final = 10_240
"""OPEN_MAX of macOS, where the hard limit of open files is unlimited but the soft limit cannot be."""

# On macOS it is CLOCK_MONOTONIC that keeps running while the machine sleeps.
_BOOT_CLOCK: Final[int] = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
_KEEPALIVE_IDLE: Final = "TCP_KEEPIDLE" if hasattr(socket, "TCP_KEEPIDLE") else "TCP_KEEPALIVE"
# Linux has this option under the same number on every processor, but the Python of conda-forge lacks its name.
_TCP_NOTSENT_LOWAT: Final[int] = getattr(socket, "TCP_NOTSENT_LOWAT", 25)
_LISTEN_QUEUE: Final = struct.Struct("24xII")
"""In the TCP_INFO of a listening socket, ``tcpi_unacked`` and ``tcpi_sacked`` are its queue's length and limit."""
_PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")
_PROC_PID_RUSAGE: Final = getattr(ctypes.CDLL(None), "proc_pid_rusage", None)
_RUSAGE_INFO_V0: Final = 0
_RUSAGE_WORDS: Final = 12
_PHYS_FOOTPRINT_AT: Final = 9
"""The size of the struct that macOS fills for that version, and the place of one field, in words of 64 bits."""


def _thread_usage() -> int:
    with suppress(AttributeError, OSError, ValueError):
        resource.getrusage(resource.RUSAGE_THREAD)
        return resource.RUSAGE_THREAD
    return resource.RUSAGE_SELF


THREAD_USAGE: Final = _thread_usage()
"""Asks ``getrusage`` for the calling thread, or else for the whole process."""


def sync_file(handle: int) -> None:
    """Make a file or a directory durable, with all its metadata."""
    # On macOS, fsync leaves the data in the drive's cache.
    if (full_sync := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
        try:
            fcntl.fcntl(handle, full_sync)
        except OSError as error:
            # Network file systems lack the call. After any other error, a second sync could wrongly report success.
            if error.errno != ENOTSUP:
                raise
        else:
            return
    os.fsync(handle)


def sync_data(handle: int) -> None:
    """Make the content and the length of a file durable."""
    if hasattr(os, "fdatasync") and not hasattr(fcntl, "F_FULLFSYNC"):
        os.fdatasync(handle)
    else:
        sync_file(handle)


def drop_cached_pages(handle: int) -> None:
    """Advise the kernel to drop a file's clean pages from the page cache. This is only advice, so it never fails."""
    if hasattr(os, "posix_fadvise"):
        with suppress(OSError):
            os.posix_fadvise(handle, 0, 0, os.POSIX_FADV_DONTNEED)


def boot_clock_ms() -> int:
    """Return the milliseconds since boot, including time suspended. This clock cannot be set."""
    return time.clock_gettime_ns(_BOOT_CLOCK) // 1_000_000


def _tune(sock: socket.socket, level: int, option: int, value: int) -> None:
    """Set an option without which a socket still works. If the system refuses, its default applies."""
    with suppress(OSError):
        sock.setsockopt(level, option, value)


def set_no_delay(sock: socket.socket) -> None:
    """Turn off Nagle's algorithm on a TCP socket."""
    _tune(sock, socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def reuse_address(sock: socket.socket) -> None:
    """Let a socket bind a port whose earlier connections are still in TIME_WAIT."""
    _tune(sock, socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def set_keepalive(sock: socket.socket, idle_seconds: int, interval_seconds: int, probes: int) -> None:
    """Enable TCP keepalive. The system's defaults apply to the values that cannot be set."""
    _tune(sock, socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in ((_KEEPALIVE_IDLE, idle_seconds), ("TCP_KEEPINTVL", interval_seconds), ("TCP_KEEPCNT", probes)):
        if hasattr(socket, name):
            _tune(sock, socket.IPPROTO_TCP, getattr(socket, name), value)


def limit_unsent_bytes(sock: socket.socket, size: int) -> None:
    """Limit the unsent data that the kernel queues on a TCP socket."""
    _tune(sock, socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, size)


def listen_queue_share(listener: socket.socket) -> float | None:
    """Return how full the queue of a listening TCP socket is, from 0 to about 1; None if the system does not tell."""
    if sys.platform == "linux" and hasattr(socket, "TCP_INFO"):
        # qemu-user returns only the first four bytes.
        with suppress(OSError, struct.error):
            info = listener.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LISTEN_QUEUE.size)
            queued, queued_max = _LISTEN_QUEUE.unpack(info)
            return queued / queued_max if queued_max else None
    return None


def raise_open_files_limit() -> int:
    """Raise the soft limit of open files as far as the system allows, and return it."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        except (OSError, ValueError):
            with suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, OPEN_FILES_FALLBACK), hard))
        soft = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return sys.maxsize if soft == resource.RLIM_INFINITY else soft


@cache
def _statm(_pid: int) -> int:
    """Open the file once for each process, so that memory can be measured when no file descriptor is free."""
    return os.open("/proc/self/statm", os.O_RDONLY)


def resident_bytes() -> int:
    """Return the memory of this process that is in RAM. Return 0 if the system does not tell."""
    try:
        return int(os.pread(_statm(os.getpid()), 256, 0).split()[1]) * _PAGE_BYTES
    except (OSError, IndexError, ValueError):
        # Not getrusage, which knows only the peak. Unlike the resident size, the footprint leaves out freed pages.
        usage = (ctypes.c_uint64 * _RUSAGE_WORDS)()
        if _PROC_PID_RUSAGE is None or _PROC_PID_RUSAGE(os.getpid(), _RUSAGE_INFO_V0, usage) != 0:
            return 0
        return int(usage[_PHYS_FOOTPRINT_AT])


def run_queue_seconds() -> float:
    """Return for how long the main thread has waited for a processor; 0 if the system does not tell."""
    try:
        with open("/proc/self/schedstat", "rb") as schedstat:
            return int(schedstat.read().split()[1]) / 1e9
    except (OSError, IndexError, ValueError):
        return 0.0


def allocate(handle: int, start: int, end: int) -> None:
    """Give a range of a file its disk space. Raises OSError."""
    if hasattr(os, "posix_fallocate"):
        os.posix_fallocate(handle, start, end - start)
        return
    while start < end:
        start += os.pwrite(handle, bytes(min(1 << 20, end - start)), start)

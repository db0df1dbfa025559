"""The system calls that a Linux system may lack, refuse or answer in part.

Emulators such as qemu-user, sandboxes and seccomp profiles do that. A Python that was built with an old C library also
lacks some names. No other Python module of the server uses those (tests/test_house_rules.py).

Guarantees: a call that only tunes or measures does not fail because the system lacks it, refuses it or gives a short
answer.
"""

import fcntl
import os
import resource
import socket
import struct
import sys
import termios
import time
from contextlib import suppress
from functools import cache
from typing import Final

# Linux has this option under the same number on every processor, but the Python of conda-forge lacks its name.
_TCP_NOTSENT_LOWAT: Final[int] = getattr(socket, "TCP_NOTSENT_LOWAT", 25)
_LISTEN_QUEUE: Final = struct.Struct("24xII")
"""In the TCP_INFO of a listening socket, ``tcpi_unacked`` and ``tcpi_sacked`` are its queue's length and limit."""
_PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")


def _thread_usage() -> int:
    with suppress(OSError, ValueError):
        resource.getrusage(resource.RUSAGE_THREAD)
        return resource.RUSAGE_THREAD
    return resource.RUSAGE_SELF


THREAD_USAGE: Final = _thread_usage()
"""Asks ``getrusage`` for the calling thread, or else for the whole process."""


def drop_cached_pages(handle: int) -> None:
    """Advise the kernel to drop a file's clean pages from the page cache. This is only advice, so it never fails."""
    with suppress(OSError):
        os.posix_fadvise(handle, 0, 0, os.POSIX_FADV_DONTNEED)


def boot_clock_ms() -> int:
    """Return the milliseconds since boot, including time suspended. This clock cannot be set."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1_000_000


def _tune(sock: socket.socket, level: int, option: int, value: int) -> None:
    """Set an option without which a socket still works. If the system refuses, its default applies."""
    try:  # noqa: SIM105 - this runs five times for each connection, and ``suppress`` takes longer than the call
        sock.setsockopt(level, option, value)
    except OSError:
        pass


def set_no_delay(sock: socket.socket) -> None:
    """Turn off Nagle's algorithm on a TCP socket."""
    _tune(sock, socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def reuse_address(sock: socket.socket) -> None:
    """Let a socket bind a port whose earlier connections are still in TIME_WAIT."""
    _tune(sock, socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def set_keepalive(sock: socket.socket, idle_seconds: int, interval_seconds: int, probes: int) -> None:
    """Enable TCP keepalive. The system's defaults apply to the values that cannot be set."""
    _tune(sock, socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    _tune(sock, socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, idle_seconds)
    _tune(sock, socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, interval_seconds)
    _tune(sock, socket.IPPROTO_TCP, socket.TCP_KEEPCNT, probes)


def limit_unsent_bytes(sock: socket.socket, size: int) -> None:
    """Limit the unsent data that the kernel queues on a TCP socket."""
    _tune(sock, socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, size)


def send_queue_bytes(descriptor: int) -> int:
    """Return how much of a socket's output the kernel still holds; 0 if the system does not tell."""
    with suppress(OSError, ValueError):
        return int.from_bytes(fcntl.ioctl(descriptor, termios.TIOCOUTQ, bytes(4)), sys.byteorder)
    return 0


def listen_queue_share(listener: socket.socket) -> float | None:
    """Return how full the queue of a listening TCP socket is, from 0 to about 1; None if the system does not tell."""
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
        with suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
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
    except OSError, IndexError, ValueError:
        return 0


def run_queue_seconds() -> float:
    """Return for how long the main thread has waited for a processor; 0 if the system does not tell."""
    try:
        with open("/proc/self/schedstat", "rb") as schedstat:
            return int(schedstat.read().split()[1]) / 1e9
    except OSError, IndexError, ValueError:
        return 0.0

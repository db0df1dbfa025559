"""Finds and signals all processes that descend from this one: the job of `redan ctl lock`.

A job is not a process group of its own. It would then have to take the terminal away from the script or pipeline that
started it, and programs such as `timeout` and `sudo` would still leave the group.

Guarantees: a process is found even if its parent has exited, or if it has its own group or session.
Leaves to the caller: calling ``adopt_orphans`` before the job starts. A process of another user cannot be signalled.
"""

from __future__ import annotations

import ctypes
import os
import signal
from collections import defaultdict
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from time import monotonic, sleep
from typing import Final

PROC: Final = Path("/proc")
PR_SET_CHILD_SUBREAPER: Final = 36
POLL_SECONDS: Final = 0.02
KILL_SECONDS: Final = 5.0
"""A process that outlives SIGKILL for this long belongs to another user, or is stuck in the kernel."""


def adopt_orphans() -> None:
    """Become the parent of every descendant whose own parent exits."""
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (1, 0, 0, 0)))


def descendants(*, without: Collection[int] = ()) -> list[int]:
    """Return the ids of all descendants, parents first, except for ``without`` and their descendants."""
    children = defaultdict(list)
    for pid, parent in _parents():
        if pid not in without:
            children[parent].append(pid)
    found = children.pop(os.getpid(), [])
    for pid in found:  # the list grows
        found += children.pop(pid, [])
    return found


def _parents() -> Iterator[tuple[int, int]]:
    """Yield the id of each process with that of its parent."""
    for name in filter(str.isdigit, os.listdir(PROC)):
        with suppress(OSError, IndexError):  # it has exited meanwhile
            # The program's name is in parentheses, and may contain any character.
            yield int(name), int((PROC / name / "stat").read_bytes().rpartition(b")")[2].split()[1])


def is_detached(pid: int, session: int) -> bool:
    """Return whether a process has left a session, as a daemon does, or has exited."""
    try:
        return os.getsid(pid) != session
    except OSError:
        return True


def send(pids: Collection[int], number: int) -> None:
    """Send a signal to processes, and continue them, because a stopped process could not handle it."""
    for each in (number, signal.SIGCONT):
        for pid in pids:
            with suppress(ProcessLookupError, PermissionError):
                os.kill(pid, each)


def reap() -> dict[int, int]:
    """Collect the children that have exited; return the exit code of each, or minus the number of its signal."""
    codes = {}
    with suppress(ChildProcessError):
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            codes[ended[0]] = os.waitstatus_to_exitcode(ended[1])
    return codes


def kill_descendants(*, without: Collection[int] = ()) -> list[int]:
    """Send SIGKILL until no descendant is left, since one may fork meanwhile; return those that survive it."""
    deadline = monotonic() + KILL_SECONDS
    while (left := descendants(without=without)) and monotonic() < deadline:
        send(left, signal.SIGKILL)
        sleep(POLL_SECONDS)
        reap()
    return left

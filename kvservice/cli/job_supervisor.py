"""The process between `redan ctl lock` and its command. It ends the job, even if ctl is stopped or has been killed.

Arguments: SOCKET COMMAND [ARGUMENT...]. The command stays in the process group of ctl, so the terminal treats it as if
the shell had started it. The supervisor moves to a session of its own, where Ctrl-Z does not stop it.

ctl sends a `Deadlines` after each renewal of the lease, and an `Arrival` for each of its signals, as lines of JSON. The
end of the stream means that the lock is lost or that ctl has died. The supervisor replies with one `Ending`.

Guarantees: the command gets each signal of ctl once, also if it has made a process group of its own, as `timeout` does.
    Without new deadlines, all processes of the job get SIGTERM and then SIGKILL at the last ones. Processes
    that outlive the command are ended too, except for daemons, which have a session of their own.
Leaves to the caller: starting it with BLOCKED_SIGNALS blocked, and all printing, which could block.
"""

from __future__ import annotations

import errno
import json
import os
import select
import shutil
import signal
import socket
import sys
from contextlib import suppress
from functools import partial
from math import inf
from time import monotonic, sleep
from typing import Final, NamedTuple

from kvservice.cli.job_processes import (
    POLL_SECONDS,
    adopt_orphans,
    descendants,
    is_detached,
    kill_descendants,
    reap,
    send,
)
from kvservice.cli.job_signals import HANDLED_SIGNALS, Arrival

BLOCKED_SIGNALS: Final = HANDLED_SIGNALS | {signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU}
GRACE_SECONDS: Final = 5.0
"""The longest time between SIGTERM and SIGKILL. It is short, because another client may hold the lock."""
LINGER_SECONDS: Final = 1.0
"""Time for processes that outlive the command to finish by themselves, as `tee` does, or to become daemons."""


class Deadlines(NamedTuple):
    """When the job gets SIGTERM and SIGKILL, by the monotonic clock, which all processes share."""

    terminate: float
    kill: float


class Ending(NamedTuple):
    """How a job has ended."""

    code: int = 0
    """The command's exit code, or minus the number of the signal that ended it."""
    errno: int = 0
    """Why the command could not be started."""
    is_lost: bool = False
    """The job was ended because of the lock."""
    leftovers: int = 0
    """The number of processes that outlived the command, and were ended."""
    survivors: tuple[int, ...] = ()
    """The processes that could not be ended."""


class Supervisor:
    """Runs one command."""

    def __init__(self, ctl: socket.socket) -> None:
        self._ctl = ctl
        self._received = b""
        self._deadlines = Deadlines(inf, inf)
        self._is_disconnected = False
        self._arrivals: list[Arrival] = []
        """The signals of ctl that are still to be forwarded."""
        self._session, self._group = os.getsid(0), os.getpgrp()
        self._exited, wake = socket.socketpair()
        wake.setblocking(False)
        signal.set_wakeup_fd(wake.detach(), warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda _number, _frame: None)

    def run(self, command: list[str]) -> Ending:
        """Start the command, and return when its job has ended."""
        while self._deadlines.kill == inf and not self._is_disconnected:
            self._wait(GRACE_SECONDS)
        if self._is_lost():
            return Ending(is_lost=True)
        adopt_orphans()
        # These were sent to the process group before the command was in it.
        self._arrivals += [Arrival(number, is_for_group=False) for number in signal.sigpending() & HANDLED_SIGNALS]
        try:
            pid = _spawn(command)
        except OSError as error:
            return Ending(errno=error.errno or 0)
        except ValueError:  # the name is empty
            return Ending(errno=errno.ENOENT)
        os.setsid()
        while (code := reap().get(pid)) is None:
            if self._is_lost():
                return self._end_job()
            while self._arrivals:
                self._forward(self._arrivals.pop(0), pid)
            self._wait(self._deadlines.terminate - monotonic())
        return self._end_leftovers(code)

    def _forward(self, arrival: Arrival, pid: int) -> None:
        """Send a signal to the command, unless it has got it from the sender."""
        # If it has also reached this process outside the group, it was sent to all, as when systemd stops a service.
        if is_here_too := arrival.number in signal.sigpending():
            signal.sigwait([arrival.number])
        with suppress(ProcessLookupError, PermissionError):
            if not arrival.is_for_group:
                os.kill(pid, arrival.number)
            elif not is_here_too and (group := os.getpgid(pid)) != self._group:
                os.killpg(group, arrival.number)

    def _end_job(self) -> Ending:
        deadline = min(self._deadlines.kill, monotonic() + GRACE_SECONDS)
        if monotonic() < deadline:
            send(descendants(), signal.SIGTERM)
        while monotonic() < deadline and descendants():
            sleep(POLL_SECONDS)
            reap()
        return Ending(is_lost=True, survivors=tuple(kill_descendants()))

    def _end_leftovers(self, code: int) -> Ending:
        if not (leftovers := self._wait_for_leftovers(LINGER_SECONDS)):
            return Ending(code)
        if not self._is_lost():
            send(leftovers, signal.SIGTERM)
            self._wait_for_leftovers(GRACE_SECONDS)
        if self._is_lost():
            return self._end_job()
        return Ending(code, leftovers=len(leftovers), survivors=tuple(kill_descendants(without=self._daemons())))

    def _wait_for_leftovers(self, seconds: float) -> list[int]:
        """Wait until only daemons are left, for a limited time and while the lock is held; return the others."""
        deadline = monotonic() + seconds
        while (left := descendants(without=self._daemons())) and monotonic() < deadline and not self._is_lost():
            self._wait(POLL_SECONDS)
            reap()
        return left

    def _daemons(self) -> set[int]:
        return {pid for pid in descendants() if is_detached(pid, self._session)}

    def _is_lost(self) -> bool:
        self._wait(0)  # if this process was slow, a renewal may be waiting
        return self._is_disconnected or monotonic() >= self._deadlines.terminate

    def _wait(self, seconds: float) -> None:
        """Wait until ctl sends something or a child exits, and take in what has arrived."""
        # Only a real wait consumes the news of a child's exit. Otherwise the next wait would miss it.
        sockets = [self._ctl, self._exited] if seconds > 0 else [self._ctl]
        ready = select.select(sockets, [], [], max(0.0, seconds))[0]
        if self._exited in ready:
            self._exited.recv(65_536)
        if self._ctl not in ready:
            return
        received = b""
        with suppress(ConnectionError):
            received = self._ctl.recv(65_536)
        self._is_disconnected = not received
        *lines, self._received = (self._received + received).split(b"\n")
        for message in map(json.loads, lines):
            if "number" in message:
                self._arrivals.append(Arrival(**message))
            else:
                self._deadlines = Deadlines(**message)


def _spawn(command: list[str]) -> int:
    """Start a command as execvp(3) does, and return its process id. Raise OSError, ValueError."""
    # Python ignores these two signals, and the command would inherit that.
    spawn = partial(os.posix_spawnp, setsigmask=(), setsigdef=(signal.SIGPIPE, signal.SIGXFSZ))
    try:
        return spawn(command[0], command, os.environ)
    except OSError as error:
        if error.errno != errno.ENOEXEC:
            raise
    # It is a script without a #! line.
    return spawn("/bin/sh", ["sh", shutil.which(command[0]) or command[0], *command[1:]], os.environ)


def main(descriptor: str, *command: str) -> None:
    """Run a job, and report its end to ctl."""
    with socket.socket(fileno=int(descriptor)) as ctl:
        ctl.set_inheritable(False)
        ending = Supervisor(ctl).run(list(command))
        with suppress(ConnectionError):
            ctl.sendall(json.dumps(ending).encode() + b"\n")


if __name__ == "__main__":
    main(*sys.argv[1:])

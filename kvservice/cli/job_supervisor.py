"""The process between `redan ctl lock` and its command. It ends the job, even if ctl is stopped or has been killed.

Arguments: SOCKET COMMAND [ARGUMENT...]. The command stays in the process group of ctl, so the terminal treats it as if
the shell had started it. The supervisor moves to a session of its own, where Ctrl-Z does not stop it.

ctl sends a `Deadlines` after each renewal of the lease, and the number of each signal to forward, as lines of JSON. The
end of the stream means that the lock is lost or that ctl has died. The supervisor replies with one `Ending`.

Guarantees: without new deadlines, all processes of the job get SIGTERM and then SIGKILL at the last ones. Processes
    that outlive the command are ended too, except for daemons, which have a session of their own.
Leaves to the caller: starting it with BLOCKED_SIGNALS blocked, and all printing, which could block.
"""

from __future__ import annotations

import errno
import json
import os
import select
import signal
import socket
import sys
from contextlib import suppress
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

ENDING_SIGNALS: Final = frozenset((signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGHUP))
BLOCKED_SIGNALS: Final = ENDING_SIGNALS | {signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU}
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
        self._signals = set[int]()
        """The signals that are still to be forwarded."""
        self._session = os.getsid(0)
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
        # The terminal has sent these to the process group before the command was in it.
        self._signals |= signal.sigpending() & ENDING_SIGNALS
        try:
            # Python ignores these two signals, and the command would inherit that.
            pid = os.posix_spawnp(
                command[0], command, os.environ, setsigmask=(), setsigdef=(signal.SIGPIPE, signal.SIGXFSZ)
            )
        except OSError as error:
            return Ending(errno=error.errno or 0)
        except ValueError:  # the name is empty
            return Ending(errno=errno.ENOENT)
        os.setsid()
        while (code := reap().get(pid)) is None:
            if self._is_lost():
                return self._end_job()
            while self._signals:
                send([pid], self._signals.pop())
            self._wait(self._deadlines.terminate - monotonic())
        return self._end_leftovers(code)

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
            if isinstance(message, int):
                self._signals.add(message)
            else:
                self._deadlines = Deadlines(*message)


def main(descriptor: str, *command: str) -> None:
    """Run a job, and report its end to ctl."""
    with socket.socket(fileno=int(descriptor)) as ctl:
        ctl.set_inheritable(False)
        ending = Supervisor(ctl).run(list(command))
        with suppress(ConnectionError):
            ctl.sendall(json.dumps(ending).encode() + b"\n")


if __name__ == "__main__":
    main(*sys.argv[1:])

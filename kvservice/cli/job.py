"""Runs the command of `redan ctl lock` under a supervisor (cli/job_supervisor), and keeps that informed of the lease.

Guarantees: ``run_job`` returns when the job has ended, also if the supervisor is killed. If the lease is not renewed,
    the job gets SIGKILL before the lease can have expired in the cluster.
Leaves to the caller: holding and releasing the lock, and reporting how the job has ended.
"""

from __future__ import annotations

import json
import select
import signal
import socket
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from subprocess import Popen
from typing import TYPE_CHECKING, Final

from kvservice.cli.job_processes import adopt_orphans, descendants, kill_descendants
from kvservice.cli.job_signals import Signals
from kvservice.cli.job_supervisor import BLOCKED_SIGNALS, GRACE_SECONDS, Deadlines, Ending

if TYPE_CHECKING:
    from redan_client import Lease

TERMINATE_SHARE: Final = 0.2
"""SIGTERM is sent when this share of the TTL is left. With the default TTL, a renewal has then failed for 4.7 s, which
is longer than a failover."""
KILL_SHARE: Final = 0.05
KILL_MARGIN_SECONDS_MAX: Final = 1.0
"""SIGKILL is sent a little before the lease ends, because finding and ending processes takes time."""
CHECK_SECONDS: Final = 0.1
"""How often the lease is looked at. Even the shortest lease leaves several checks between a renewal and SIGTERM.

A signal waits as long before it is forwarded, because its sender may be about to signal the command as well.
"""


def deadlines_of(ends: float, ttl: float) -> Deadlines:
    """Return when to end a job whose lease may expire at ``ends``."""
    kill = ends - min(ttl * KILL_SHARE, KILL_MARGIN_SECONDS_MAX)
    return Deadlines(max(ends - ttl * TERMINATE_SHARE, kill - GRACE_SECONDS), kill)


def run_job(command: Sequence[str], environ: Mapping[str, str], lease: Lease) -> tuple[Ending | None, set[int]]:
    """Run a command; return how it has ended, or None if the supervisor was killed, and the signals that arrived."""
    signals = Signals()
    ours, theirs = socket.socketpair()
    adopt_orphans()
    inherited = descendants()  # from a shell that has run `exec redan`
    with ours, ours.makefile("rb") as replies:
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, BLOCKED_SIGNALS)
        with theirs:
            arguments = [sys.executable, "-P", "-m", "kvservice.cli.job_supervisor", str(theirs.fileno()), *command]
            theirs.set_inheritable(True)
            # The command gets the descriptors that ctl has inherited, such as that of `<(…)`.
            supervisor = Popen(arguments, env=environ, close_fds=False)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        with signals.witnessed():
            _report(lease, signals, ours)
        reply = b""
        with suppress(ConnectionError):
            reply = replies.readline()
    supervisor.wait()
    if not reply:
        kill_descendants(without=inherited)
    return Ending(*json.loads(reply)) if reply else None, signals.arrived


def _report(lease: Lease, signals: Signals, supervisor: socket.socket) -> None:
    """Until the supervisor replies, send it signals and new deadlines. End the stream if the lease is lost."""
    reported = None
    while True:
        ends = lease._ends
        if lease.is_lost:
            with suppress(OSError):
                supervisor.shutdown(socket.SHUT_WR)
            return
        if ends != reported:
            _send(supervisor, deadlines_of(ends, lease.ttl)._asdict())
            reported = ends
        waiting = len(signals.pending)
        if select.select([supervisor], [], [], CHECK_SECONDS)[0]:
            return
        for arrival in signals.take(waiting):
            _send(supervisor, arrival._asdict())


def _send(supervisor: socket.socket, message: object) -> None:
    with suppress(OSError):  # the job has ended
        supervisor.sendall(json.dumps(message).encode() + b"\n")

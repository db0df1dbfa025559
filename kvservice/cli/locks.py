"""`redan ctl lock NAME [-- COMMAND …]`: holds a lock until interrupted, or while a command runs.

The command gets the lock's fencing token in REDAN_LOCK_TOKEN, to pass to the resource that the lock protects. If the
lock is lost, the command and all processes that it has started are ended (cli/job).

Guarantees: the exit code is the command's, or 128 plus the number of the signal that ended it; 126 or 127 if it cannot
    be started; 1 if the lock was not acquired in time or was lost; 2 for a usage error. A signal reaches the command
    once (cli/job_signals), and the lock is released after its job has ended. A signal that comes before the command
    has started ends ctl, with the same exit code.
Leaves to the caller: making the protected resource reject a token that is older than one it has seen.
Reference: etcdctl lock.
"""

from __future__ import annotations

import errno
import json
import os
import signal
from collections.abc import Sequence
from math import inf
from types import FrameType
from typing import TYPE_CHECKING, Final

import click
from click.exceptions import Exit

from kvservice.cli.command_classes import Group, WritingCommand
from kvservice.cli.complaint import complain
from kvservice.cli.connection import Connection, connects
from kvservice.cli.ctl import OutputFormat, output_option
from kvservice.cli.exit_codes import EXIT_CLEAN, EXIT_FAILURE
from kvservice.cli.help_text import examples
from kvservice.cli.keys import as_json, key_timeout_option, with_client
from kvservice.cli.leases import LEASE_TTL_SECONDS_MAX
from kvservice.cli.options import duration_option
from kvservice.settings.printable import escaped

if TYPE_CHECKING:
    from redan_client import Client, Lock


TOKEN_VARIABLE: Final = "REDAN_LOCK_TOKEN"
EXIT_CANNOT_EXECUTE: Final = 126
EXIT_NOT_FOUND: Final = 127

app = Group()


class SignalReceived(BaseException):
    """The program received SIGTERM or SIGHUP; the argument is its number."""


@app.command(
    cls=WritingCommand, epilog=examples("redan ctl lock deploy", "redan ctl lock deploy --wait 1m -- ./deploy.sh")
)
@click.argument("name", help="Name of the lock.")
@click.argument("command", nargs=-1, metavar="[-- COMMAND...]", help="Command to run while the lock is held.")
@duration_option(
    "--ttl",
    "If this program dies, the lock is released after this time.",
    default="10s",
    least=1,
    most=LEASE_TTL_SECONDS_MAX,
)
@duration_option("--wait", "How long to wait for the lock; by default forever.", least=0, most=inf)
@output_option
@key_timeout_option
@connects
def lock(
    connection: Connection,
    name: str,
    command: tuple[str, ...],
    ttl: float,
    wait: float | None,
    output: OutputFormat,
    timeout: float,
) -> None:
    """Hold a lock until Ctrl-C, or while a command runs. The command gets the fencing token in REDAN_LOCK_TOKEN."""

    def hold(client: Client) -> int:
        with client.lock(os.fsencode(name), ttl=ttl, wait=wait) as held:
            if command:
                return _run(command, held)
            if output == "json":
                print(
                    json.dumps({**as_json("name", held.name), "token": held.token, "lease": held.lease.id}), flush=True
                )
            else:
                print(f"{escaped(held.name)} is held with token {held.token}", flush=True)
            held.wait_lost()
        return EXIT_CLEAN

    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:  # under nohup, keep the lock when the terminal closes
            signal.signal(number, _stop)
    try:
        code = with_client(connection, timeout, 0, hold)
    except KeyboardInterrupt:
        code = -signal.SIGINT if command else EXIT_CLEAN
    except SignalReceived as received:
        code = -received.args[0] if command else EXIT_CLEAN
    if code == -signal.SIGINT:
        # A shell shows this as 130 too. Unlike an exit with that code, it makes bash end the script at Ctrl-C.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        signal.raise_signal(signal.SIGINT)
    raise Exit(code if code >= 0 else 128 - code)


def _stop(number: int, _frame: FrameType | None) -> None:
    raise SignalReceived(number)


def _run(command: Sequence[str], held: Lock) -> int:
    """Run a command while a lock is held; return the exit code, or -SIGINT if Ctrl-C has ended the command."""
    from kvservice.cli.job import run_job

    ending, signals = run_job(command, {**os.environ, TOKEN_VARIABLE: str(held.token)}, held.lease)
    if ending is None:
        complain(f"{command[0]} was killed, because the process that supervised it has died")
        return EXIT_FAILURE
    if ending.errno:
        complain(f"{command[0]} cannot be started: {os.strerror(ending.errno)}")
        return EXIT_NOT_FOUND if ending.errno == errno.ENOENT else EXIT_CANNOT_EXECUTE
    if ending.leftovers:
        complain(f"ended {ending.leftovers} process{'es' * (ending.leftovers > 1)} that {command[0]} had left running")
    if ending.survivors:
        complain(f"these processes could not be ended, and still run: {' '.join(map(str, ending.survivors))}")
    if ending.is_lost:
        # If the lease is lost already, releasing the lock reports why.
        why = "the lock is lost" if held.is_lost else f"lease {held.lease.id} was not kept alive in time"
        complain(f"{command[0]} was ended: {why}")
        return EXIT_FAILURE
    if ending.code == -signal.SIGINT and signal.SIGINT in signals:
        return ending.code
    return ending.code if ending.code >= 0 else 128 - ending.code

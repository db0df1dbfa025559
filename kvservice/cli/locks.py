"""`redan ctl lock NAME [-- COMMAND …]`: holds a lock until interrupted, or while a command runs.

The command gets the lock's fencing token in REDAN_LOCK_TOKEN, to pass to the resource that the lock protects. If the
lock is lost, for example because its lease could not be renewed in time, the command gets SIGTERM, and SIGKILL after
GRACE_SECONDS. Processes that the command has started are not signalled.

Guarantees: the exit code is the command's, or 128 plus the number of the signal that ended it; 126 or 127 if it cannot
    be started; 1 if the lock was not acquired in time or was lost; 2 for a usage error. SIGTERM and SIGHUP are
    forwarded to the command, and the lock is released after the command exits.
Leaves to the caller: making the protected resource reject a token that is older than one it has seen.
Reference: etcdctl lock.
"""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Sequence
from subprocess import Popen, TimeoutExpired
from threading import Thread
from types import FrameType
from typing import TYPE_CHECKING, Annotated, Final

import typer

from kvservice.cli.complaint import complain
from kvservice.cli.connection import Connection, connects
from kvservice.cli.ctl import Output
from kvservice.cli.help_text import examples
from kvservice.cli.keys import KeyTimeout, as_json, escaped, with_client
from kvservice.cli.leases import app
from kvservice.cli.settings import EXIT_CLEAN, EXIT_FAILURE

if TYPE_CHECKING:
    from redan_client import Client, Lock

__all__ = ["app"]

TOKEN_VARIABLE: Final = "REDAN_LOCK_TOKEN"
GRACE_SECONDS: Final = 5.0
"""Time between SIGTERM and SIGKILL after the lock is lost. It is short, because another client may hold the lock."""
EXIT_CANNOT_EXECUTE: Final = 126
EXIT_NOT_FOUND: Final = 127


class SignalReceived(BaseException):
    """The program received SIGTERM or SIGHUP."""


@app.command(epilog=examples("redan ctl lock deploy", "redan ctl lock deploy --wait 60 -- ./deploy.sh"))
@connects
def lock(
    connection: Connection,
    name: Annotated[str, typer.Argument(metavar="NAME", help="Name of the lock.", show_default=False)],
    command: Annotated[
        list[str] | None,
        typer.Argument(metavar="-- COMMAND", help="Command to run while the lock is held.", show_default=False),
    ] = None,
    ttl: Annotated[
        float,
        typer.Option(
            "--ttl",
            metavar="SECONDS",
            min=1,
            max=30 * 86_400,
            help="If this program dies, the lock is released after this time.",
        ),
    ] = 10.0,
    wait: Annotated[
        float | None,
        typer.Option("--wait", metavar="SECONDS", min=0, help="How long to wait for the lock; by default forever."),
    ] = None,
    output: Output = "table",
    timeout: KeyTimeout = 10.0,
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
        signal.signal(number, _stop)
    try:
        code = with_client(connection, timeout, 0, hold)
    except (KeyboardInterrupt, SignalReceived):
        code = EXIT_CLEAN if command is None else EXIT_FAILURE
    raise typer.Exit(code)


def _stop(_number: int, _frame: FrameType | None) -> None:
    raise SignalReceived


def _run(command: Sequence[str], held: Lock) -> int:
    """Run a command while a lock is held; return its exit code."""
    try:
        process = Popen(command, env={**os.environ, TOKEN_VARIABLE: str(held.token)})
    except OSError as error:
        complain(f"{command[0]} cannot be started: {error.strerror}")
        return EXIT_NOT_FOUND if isinstance(error, FileNotFoundError) else EXIT_CANNOT_EXECUTE
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _frame: process.send_signal(number))
    # The terminal sends Ctrl-C to the command too, so there is nothing to forward.
    signal.signal(signal.SIGINT, lambda _number, _frame: None)
    Thread(target=_terminate_if_lock_lost, args=(process, held), daemon=True).start()
    code = process.wait()
    return code if code >= 0 else 128 - code


def _terminate_if_lock_lost(process: Popen[bytes], held: Lock) -> None:
    if not held.wait_lost():
        return
    process.terminate()
    try:
        process.wait(GRACE_SECONDS)
    except TimeoutExpired:
        process.kill()

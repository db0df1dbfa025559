"""`redan ctl exec`: runs Redis commands on one node over gRPC, from its arguments, a prompt or standard input.

Guarantees: exit codes are 0 success, 1 an error reply or no reply, 2 usage. Input that is no terminal ends at its first
    error, because the later commands may depend on the failed one.
Leaves to the caller: sending and printing (cli/execute_session), which is imported only when a command runs.
"""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING, Final

import click
from click.exceptions import Exit

from kvservice.cli.command_classes import GLOBAL_OPTIONS, Group, WritingCommand
from kvservice.cli.complaint import complain
from kvservice.cli.connection import Connection, connects
from kvservice.cli.exit_codes import EXIT_FAILURE
from kvservice.cli.help_text import examples
from kvservice.cli.keys import ValueFormat, argument_bytes, database_option, value_output_option
from kvservice.cli.options import duration_option
from kvservice.cli.typed import escapes_option

if TYPE_CHECKING:
    from kvservice.cli.execute_session import ExecuteSession

_OPTION: Final = re.compile(r"-[a-zA-Z]|-o(table|json|raw)|--[a-z][a-z-]*(=.*)?")
"""Includes unknown options, so that `DEL k -n 1` is refused instead of deleting three keys."""
PROMPT_HELP: Final = "Type a Redis command, COMMAND DOCS NAME for its arguments, or quit."

app = Group()


class _RedisCommand(WritingCommand):
    def arranged(self, args: list[str]) -> list[str]:
        """Separate the options from a command's arguments, which often begin with a dash, as -1 and -@admin do."""
        options: list[str] = []
        words: list[str] = []
        rest = iter(args)
        for word in rest:
            if word == "--":
                words += rest
            elif _OPTION.fullmatch(word) or (word.startswith("-") and not words):
                options.append(word)
                if GLOBAL_OPTIONS.get(word):
                    if (value := next(rest, None)) is None:
                        return options
                    options.append(value)
            else:
                words.append(word)
        has_dashes = any(word.startswith("-") for word in words)
        return [*options, *["--"] * has_dashes, *words]


@app.command(
    "exec",
    cls=_RedisCommand,
    epilog=examples("redan ctl exec HGETALL user:1", "redan ctl exec LRANGE jobs 0 -1 -o raw", "redan ctl exec"),
)
@click.argument("command", nargs=-1, metavar="[COMMAND...]")
@escapes_option
@database_option
@value_output_option
@duration_option("--timeout", "Timeout of each command, also of a blocking one.", default="10s")
@connects
def execute(
    connection: Connection, command: tuple[str, ...], escapes: bool, database: int, output: ValueFormat, timeout: float
) -> None:
    """Run a Redis command on the first endpoint that is ready; exit code 1 if it fails.

    Without a command, read commands from a prompt, or from standard input up to the first that fails. SELECT, MULTI
    and EXEC work there, but WATCH, SUBSCRIBE and MONITOR need a Redis client. Put -- before a command whose arguments
    look like options.
    """
    from kvservice.cli.execute_session import ExecuteSession

    args = [argument_bytes(word, escapes) for word in command or ()]
    connection.check(timeout)
    session = ExecuteSession(connection, database, output, timeout)
    if not args and sys.stdin.isatty():
        _prompt(session)
    elif not (session.run(args) if args else _run_input(session)):
        raise Exit(EXIT_FAILURE)
    elif session.queued is not None:
        complain("MULTI has no EXEC, so its commands were not run")
        raise Exit(EXIT_FAILURE)


def _is_quit(line: bytes) -> bool:
    return line.strip().lower() in (b"quit", b"exit")


def _run_input(session: ExecuteSession) -> bool:
    for number, line in enumerate(sys.stdin.buffer, 1):
        if _is_quit(line):
            break
        if not session.run_line(line):
            complain(f"stopped at line {number}")
            return False
    return True


def _prompt(session: ExecuteSession) -> None:
    with suppress(ImportError):
        import_module("readline")  # It gives input() line editing, and a history that is never saved.
    while True:
        try:
            line = os.fsencode(input(session.prompt))
            if _is_quit(line):
                return
            if line.lower().split()[:1] in ([b"help"], [b"?"]):
                print(PROMPT_HELP)
            else:
                session.run_line(line)
        except KeyboardInterrupt:
            print()
        except EOFError:
            print()
            return

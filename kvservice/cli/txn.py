"""`redan ctl txn`: runs a conditional transaction that is written as lines of text.

The first word of a line says whether it is a condition or a command::

    if greeting = hello              compares the key's string value; also != < > (byte order)
    if counter exists                or: missing
    if version greeting = 17         the key has this version, as `get --with-version` shows it; also !=
    if lock jobs = 17                the lock is held with this token
    then SET greeting "good bye"     runs if all conditions hold: any command of the Redis API
    else GET greeting                runs if any condition fails

A line is split into words as redis-cli does it. Empty lines and lines that begin with # are ignored.

Guarantees: the exit code is 0 if all conditions held and every command succeeded, 2 for a usage error, else 1.
    Nothing is sent until every line has been parsed.
Leaves to the caller: leader discovery and retries (redan_client).
"""

from __future__ import annotations

import os
import sys
from math import isfinite
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click
from click.exceptions import Exit

from kvservice.cli.command_classes import Group
from kvservice.cli.complaint import complain
from kvservice.cli.connection import Connection, connects, refuse
from kvservice.cli.ctl import OutputFormat, output_option, table
from kvservice.cli.exit_codes import EXIT_FAILURE
from kvservice.cli.help_text import examples
from kvservice.cli.keys import ABSENT, database_option, key_timeout_option, read_file, with_client
from kvservice.cli.options import PATH, option
from kvservice.cli.typed import words_of
from kvservice.settings.printable import escaped, printable_json

if TYPE_CHECKING:
    from redan_client import Client, TransactionResult


COMPARISONS: Final = {b"=": "equal", b"!=": "not_equal", b">": "greater", b"<": "less"}
SYNTAX_HINT: Final = "a line begins with if, then or else"

app = Group()


class Statement(NamedTuple):
    """One parsed line."""

    keyword: bytes
    """if, then or else."""
    words: list[bytes]


@app.command(
    epilog=examples("redan ctl txn 'if a = 1' 'then SET a 2' 'else GET a'", "redan ctl txn --file transfer.txt")
)
@click.argument("line", nargs=-1, metavar="[LINE...]", help="Such as 'if a = 1' 'then SET a 2' 'else GET a'.")
@option("--file", type=PATH, metavar="FILE", help="Read the lines from a file; - is standard input.")
@database_option
@output_option
@key_timeout_option
@connects
def txn(
    connection: Connection,
    line: tuple[str, ...],
    file: Path | None,
    database: int,
    output: OutputFormat,
    timeout: float,
) -> None:
    """Atomically run the `then` commands if all conditions hold, or else the `else` commands with exit code 1.

    Lines are `if KEY = VALUE` (or != < >), `if KEY exists`, `if KEY missing`, `if version KEY = VERSION` (or !=), `if
    lock NAME = TOKEN`, `then COMMAND` and `else COMMAND`. Without arguments they are read from standard input.
    """
    if line and file is not None:
        refuse("lines exclude --file")
    if not line and file is None and sys.stdin.isatty():
        complain("type lines that begin with if, then or else, and end with Ctrl-D")
    lines = list(map(os.fsencode, line)) if line else read_file(file or Path("-")).splitlines()
    statements = _statements_in(lines)
    result = with_client(connection, timeout, database, lambda client: _run(client, statements))
    ran = [one for one in statements if one.keyword == (b"then" if result.succeeded else b"else")]
    replies = [_json_reply(reply) for reply in result.results]
    if output == "json":
        print(printable_json({"succeeded": result.succeeded, "replies": replies}, indent=2))
    else:
        print("as expected" if result.succeeded else "not as expected")
        if ran:
            commands = [" ".join(map(escaped, one.words)) for one in ran]
            print(table(("COMMAND", "REPLY"), list(zip(commands, map(_cell, result.results), strict=True))))
    if not result.succeeded or any(isinstance(reply, Exception) for reply in result.results):
        raise Exit(EXIT_FAILURE)


def _statements_in(lines: list[bytes]) -> list[Statement]:
    """Parse the lines, or exit with a usage error if one is invalid or there are none."""
    statements: list[Statement] = []
    for number, line in enumerate(lines, 1):
        try:
            words = words_of(line)
            if words:
                statements.append(_statement_of(words))
        except ValueError as error:
            refuse(f"line {number}: {error}")
    if not statements:
        refuse(f"there is nothing to do: {SYNTAX_HINT}")
    return statements


def _statement_of(words: list[bytes]) -> Statement:
    keyword, *rest = words
    keyword = keyword.lower()
    if keyword not in (b"if", b"then", b"else"):
        raise ValueError(f"{escaped(words[0])} is not if, then or else")
    if keyword != b"if":
        if not rest:
            raise ValueError(f"a command is missing after {keyword.decode()}")
        return Statement(keyword, rest)
    match rest:
        case [_, b"exists" | b"missing"]:
            return Statement(keyword, rest)
        case [_, comparison, _] if comparison in COMPARISONS:
            return Statement(keyword, rest)
        case [b"lock", _, b"=", number] | [b"version", _, b"=" | b"!=", number] if (
            number.isdigit() and int(number) < 1 << 64
        ):
            return Statement(keyword, rest)
    raise ValueError(
        "if takes KEY = VALUE (or != < >), KEY exists, KEY missing, version KEY = VERSION (or !=), or lock NAME = TOKEN"
    )


def _run(client: Client, statements: list[Statement]) -> TransactionResult:
    transaction = client.transaction()
    for keyword, words in statements:
        if keyword != b"if":
            (transaction.success if keyword == b"then" else transaction.failure).command(*words)
        elif len(words) == 4 and words[0] == b"version":
            transaction.expect_version(words[1], int(words[3]), "equal" if words[2] == b"=" else "not_equal")
        elif len(words) == 4:
            transaction.expect_lock(words[1], int(words[3]))
        elif len(words) == 2:
            transaction.expect_exists(words[0], words[1] == b"exists")
        else:
            transaction.expect_value(words[0], words[2], COMPARISONS[words[1]])  # type: ignore[arg-type]
    return transaction.execute(raise_errors=False)


def _json_reply(reply: Any) -> Any:
    """Convert a reply to JSON data: non-UTF-8 bytes as {"base64": …}, an error as {"error": …}, a map as pairs."""
    if isinstance(reply, bytes):
        from base64 import b64encode

        try:
            return reply.decode("utf-8")
        except UnicodeDecodeError:
            return {"base64": b64encode(reply).decode("ascii")}
    if isinstance(reply, Exception):
        return {"error": str(reply)}
    if isinstance(reply, dict):
        return [[_json_reply(key), _json_reply(value)] for key, value in reply.items()]
    if isinstance(reply, (list, tuple)):
        return [_json_reply(one) for one in reply]
    return str(reply) if isinstance(reply, float) and not isfinite(reply) else reply


def _cell(reply: Any) -> str:
    """Return a reply for a table."""
    if reply is None:
        return ABSENT
    if isinstance(reply, bytes):
        return escaped(reply)
    if isinstance(reply, Exception):
        return f"error: {reply}"
    return reply if isinstance(reply, str) else printable_json(_json_reply(reply))

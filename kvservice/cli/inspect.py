r"""Formats log entries for `redan log` and `redan backups log`.

Guarantees: commands are printed one per line, quoted as redis-cli would quote them. In text output, a long argument is
    truncated and followed by its length. Password hashes are redacted. Request ids are shown as they were sent.
Leaves to the caller: reading the log, exit codes, and handling damage.
Format: `--json` prints one object per line, with index, term, kind, stamp_ms, db and command. If an argument is not
    UTF-8, each invalid byte is written as \xNN, backslashes are doubled, and the object has "escaped": true.
"""

import json
import re
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from typing import Final, NamedTuple

from kvservice.commands.internal.request_ids import ONCE
from kvservice.commands.internal.users import DEFAULT_USER, USER, USERS
from kvservice.protocol.encoding import decode_commands
from kvservice.settings.printable import printable_json, quoted
from kvservice.state_machine.tables.request_ids import as_sent
from kvservice.state_machine.tables.retries import without_age

ARGUMENT_BYTES_SHOWN: Final = 128
# A command with thousands of arguments (MSET) would fill the screen, so the rest are only counted.
ARGUMENTS_SHOWN: Final = 64


class LoggedCommand(NamedTuple):
    """One command of an entry and the database it runs in."""

    db: int
    arguments: list[bytes]


def commands_of(payload: bytes) -> Iterator[LoggedCommand]:
    """Split an entry's payload into commands. A SELECT is not yielded; it sets the database of later commands.

    Raises ValueError if the payload is not a sequence of commands.
    """
    db = 0
    for arguments in decode_commands(payload):
        if len(arguments) == 2 and arguments[0].upper() == b"SELECT":
            db = int(arguments[1])
        elif len(arguments) > 1 and arguments[0].startswith(ONCE):
            yield LoggedCommand(db, [arguments[0], as_sent(without_age(arguments[1])), *arguments[2:]])
        else:
            yield LoggedCommand(db, _without_passwords(arguments))


def _without_passwords(arguments: list[bytes]) -> list[bytes]:
    """Redact the password hashes in ACL rules, because a short password can be recovered from its hash."""
    if arguments[:1] not in ([USER], [USERS], [DEFAULT_USER]):
        return arguments
    return [re.sub(rb"[0-9a-f]{64}", b"(redacted)", argument) for argument in arguments]


def quote(argument: bytes) -> str:
    """Quote an argument as redis-cli does. Truncate it after ARGUMENT_BYTES_SHOWN, and append its length."""
    shown = argument[:ARGUMENT_BYTES_SHOWN]
    rest = f"…({len(argument)} bytes)" if len(argument) > len(shown) else ""
    return quoted(shown) + rest


def command_line(command: LoggedCommand) -> str:
    """Format a command on one line, with its arguments quoted."""
    name, *arguments = command.arguments or [b""]
    shown = [quote(argument) for argument in arguments[:ARGUMENTS_SHOWN]]
    if len(arguments) > len(shown):
        shown.append(f"…({len(arguments)} arguments)")
    bare = name.decode() if name.isalnum() and name.isascii() else quote(name)
    return " ".join([bare, *shown])


def stamp(stamp_ms: int) -> str:
    """Format a timestamp as UTC with milliseconds, or as a dash if there is none."""
    if stamp_ms <= 0:
        return "-"
    return datetime.fromtimestamp(stamp_ms / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%S.") + f"{stamp_ms % 1000:03d}Z"


class EntryPrinter:
    """Prints log records, and passes ``omit`` a message for each whose commands cannot all be read."""

    def __init__(self, omit: Callable[[str], None], *, as_json: bool = False) -> None:
        self._omit = omit
        self._as_json = as_json

    def print(self, kind: str, index: int, term: int, stamp_ms: int, payload: bytes) -> None:
        """Print one record, as far as it can be read."""
        head: dict[str, object] = {"index": index, "term": term, "kind": kind, "stamp_ms": stamp_ms}
        as_json = self._as_json
        lines = _json_lines(head, payload) if as_json else _text_lines(kind, index, term, stamp_ms, payload)
        while True:
            # Only the decoding is guarded: print raises a ValueError too, for text that the output cannot encode.
            try:
                line = next(lines)
            except StopIteration:
                return
            except ValueError as error:
                problem = f"not readable as commands: {error}"
                print(json.dumps({**head, "error": str(error)}) if as_json else f"    {problem}")
                self._omit(f"entry {index} is {problem}")
                return
            print(line)


def _text_lines(kind: str, index: int, term: int, stamp_ms: int, payload: bytes) -> Iterator[str]:
    """Format a log record as text: a header line, then one line per command."""
    head = f"{index} term={term} {kind} {stamp(stamp_ms)}"
    if kind != "commands":
        yield f"{head} {quote(payload)}" if payload else head
        return
    yield head
    for command in commands_of(payload):
        yield f"    [{command.db}] {command_line(command)}"


def _json_lines(head: dict[str, object], payload: bytes) -> Iterator[str]:
    """Format a log record as JSON, untruncated: one object per command, or one for a record without commands."""
    if head["kind"] != "commands":
        yield json.dumps({**head, **({"payload": payload.decode(errors="backslashreplace")} if payload else {})})
        return
    for command in commands_of(payload):
        yield printable_json({**head, "db": command.db, **_json_command(command.arguments)})


def _json_command(arguments: list[bytes]) -> dict[str, object]:
    try:
        return {"command": [argument.decode() for argument in arguments]}
    except UnicodeDecodeError:
        # Not the escapes of redis-cli: programs read this format, and JSON has escapes for control characters.
        escaped = [
            argument.replace(b"\\", b"\\\\").decode("utf-8", errors="backslashreplace") for argument in arguments
        ]
        return {"command": escaped, "escaped": True}

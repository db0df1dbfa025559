"""How MONITOR, the slow log and the debug log show a command: without its internal wrappers, and without secrets.

Guarantees: the arguments of an internal command are shown only if it declares ``shown_as`` or ``checked_as``. The
others administer the cluster, and may carry password hashes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain, islice
from operator import attrgetter
from typing import Final

from kvservice.errors import RequestError
from kvservice.protocol.scopes import without_scope
from kvservice.protocol.table import Args, CommandTable
from kvservice.settings.config import SETTINGS
from kvservice.settings.printable import escaped

REDACTED: Final = b"(redacted)"
OPTIONS_WITH_SECRETS: Final = {
    b"HELLO": (1, {b"AUTH": 2, b"SETNAME": 1}),
    b"MIGRATE": (6, {b"AUTH": 1, b"AUTH2": 2}),
}
"""Where a command's options may begin, and how many operands each has. An operand may look like an option."""
SECRET_SETTINGS: Final = frozenset(
    {name.upper().replace("_", "-").encode() for name, setting in SETTINGS.items() if setting.secret}
    | {b"MASTERAUTH", b"PRIMARYAUTH", b"TLS-KEY-FILE-PASS", b"TLS-CLIENT-KEY-FILE-PASS"}
)
"""Redan's, and those of Redis and Valkey, because a CONFIG SET is logged even if it fails."""
QUOTED_COMMAND_AT: Final = {b"ACL DRYRUN": 3, b"COMMAND GETKEYS": 2, b"COMMAND GETKEYSANDFLAGS": 2}
"""The commands whose arguments are another command, and where that begins."""
SECRET_FROM: Final = {b"ACL SETUSER": 2, b"SENTINEL SET": 4}
"""The commands in which any argument from some position on may be a secret."""
NAME_BYTES_MAX: Final = 32
"""Longer than any name above, so that large values need not be copied to be compared."""
SLOW_LOG_ARGUMENTS: Final = 32
"""How many arguments the slow log keeps of a command, as in Redis."""
LOGGED_KEYS: Final = 5
LOGGED_KEY_BYTES: Final = 100


def client_commands(table: CommandTable, args: Args) -> Iterator[Args]:
    """Yield the commands of a client that a valid public or internal command stands for."""
    spec = table.find_any(args[0])
    if spec is not None and spec.shown_as is not None:
        commands = spec.shown_as(args)
        if not table.may_have(commands, attrgetter("uses_index")):
            yield from commands
            return
        for command in commands:
            yield from client_commands(table, command)
    elif spec is not None and spec.uses_index and len(args) > 1:
        yield [args[0], without_scope(args[1])[0], *args[2:]]
    elif spec is None or spec.checked_as is not None or not table.is_internal(args[0]):
        yield args


def as_one_command(table: CommandTable, args: Args) -> Args:
    """Return a command for the slow log, where a transaction is one EXEC with the arguments of all its commands.

    Of its later commands the slow log shows only the number of arguments, so these are all redacted unseen.
    """
    commands = [*client_commands(table, args)] or [[args[0]]]
    if len(commands) == 1:
        return commands[0]
    inside = commands[1:-1]
    shown = chain.from_iterable(map(redacted, inside[:SLOW_LOG_ARGUMENTS]))
    return [b"EXEC", *shown, *[REDACTED] * sum(map(len, inside[SLOW_LOG_ARGUMENTS:]))]


def logged_keys(keys: Iterable[bytes]) -> str:
    """Return the beginnings of the first keys, for the debug log."""
    return " ".join(escaped(key[:LOGGED_KEY_BYTES]) for key in islice(keys, LOGGED_KEYS))


def logged_command(table: CommandTable, args: Args) -> dict[str, object]:
    """Return the fields of the debug log for any command. An unknown name is left out: it may be a password."""
    spec = table.find(args[0])
    keys: Iterable[bytes] = ()
    if spec is not None:
        with suppress(RequestError):
            spec = table.spec_for(args)
            keys = spec.keys_of(args)
    spec = spec or table.find_any(args[0])
    return {"command": spec.name if spec else "(unknown)", "keys": logged_keys(keys), "arguments": len(args) - 1}


def redacted(args: Args) -> Args:
    """Return a command with its secrets replaced."""
    kept = list(args)
    for at in _secret_positions(kept):
        kept[at] = REDACTED
    return kept


def _secret_positions(args: Args) -> Iterator[int]:
    def word(at: int) -> bytes:
        return bytes(args[at][:NAME_BYTES_MAX]).upper() if at < end else b""

    start, end = 0, len(args)
    while (name := b"%b %b" % (word(start), word(start + 1))) in QUOTED_COMMAND_AT:
        start += QUOTED_COMMAND_AT[name]
    if word(start) == b"AUTH":
        yield from range(start + 1, end)
    elif name in SECRET_FROM:
        yield from range(start + SECRET_FROM[name], end)
    elif name == b"CONFIG SET":
        yield from (at for at in range(start + 3, end, 2) if word(at - 1).replace(b"_", b"-") in SECRET_SETTINGS)
    elif word(start) in OPTIONS_WITH_SECRETS:
        offset, options = OPTIONS_WITH_SECRETS[word(start)]
        at = start + offset
        while at < end:
            after = at + 1 + options.get(word(at), 0)
            if word(at) != b"SETNAME":
                yield from range(at + 1, min(after, end))
            at = after

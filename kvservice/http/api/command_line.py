"""The route behind the console's command line: runs one typed line, and returns the reply as text.

The line is parsed here and not in the browser, so the checks see the same arguments as the command does.

Guarantees: the user needs the same permissions as with redis-cli, including SELECT for a database other than 0. A
    command of DESTRUCTIVE runs only if the request says that it is confirmed. That prevents slips and is no access
    control: a script can do the same without it.
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta, Struct

from kvservice.commands.generic.keys import selected_database
from kvservice.errors import RequestError
from kvservice.grpc.commands import needs_connection
from kvservice.http.api.call import Call
from kvservice.http.api.commands import checked, reply_of
from kvservice.http.api.errors import HttpError
from kvservice.http.api.values import Database, Strict
from kvservice.node.commands.server import wait_timeout_ms
from kvservice.protocol.reply_text import printed
from kvservice.protocol.strict_parser import split_inline
from kvservice.protocol.table import Args, CommandSpec

LINE_CHARACTERS_MAX: Final = 64 * 1024
"""As for an inline command in Redis. A line is parsed in one step of the event loop."""
WAIT_SECONDS_MAX: Final = 15
"""Leaves time for the reply before the request times out (http/api/application)."""
DESTRUCTIVE: Final = {
    "flushall": "FLUSHALL deletes every key of every database, on all nodes.",
    "flushdb": "FLUSHDB deletes every key of database {db}, on all nodes.",
    "swapdb": "SWAPDB exchanges all keys of two databases, for every client.",
    "shutdown": "SHUTDOWN stops node {node}. The console cannot start it again.",
    "debug": "DEBUG can block node {node} or change its data.",
    "config|set": "CONFIG SET takes effect at once. Some settings evict keys or lock clients out.",
    "acl|setuser": "ACL SETUSER takes effect at once, on all nodes. It can lock out applications, or you.",
    "acl|deluser": "ACL DELUSER deletes users on all nodes, and closes their connections.",
    "acl|load": "ACL LOAD replaces all users by those in the ACL file of node {node}.",
    "client|kill": "CLIENT KILL closes connections of applications.",
    "client|pause": "CLIENT PAUSE makes applications wait.",
    "script|flush": "SCRIPT FLUSH deletes all cached scripts, on all nodes.",
    "function|flush": "FUNCTION FLUSH deletes all function libraries, on all nodes.",
    "function|delete": "FUNCTION DELETE deletes a function library, on all nodes.",
    "function|restore": "FUNCTION RESTORE can replace or delete function libraries, on all nodes.",
}
"""The commands that need a confirmation, by the name of their spec, and what the user is told."""


class LineRequest(Strict):
    """A command as it is typed into redis-cli."""

    line: Annotated[str, Meta(max_length=LINE_CHARACTERS_MAX)]
    db: Database = 0
    confirmed: Annotated[bool, Meta(description="Run the command even if it is destructive, like FLUSHALL.")] = False


class LineResult(Struct):
    """The reply as redis-cli prints it, and the database for the next line, which SELECT changes."""

    text: str
    truncated: bool
    db: int


async def run_line(call: Call, body: LineRequest) -> LineResult:
    """Run a command with the quoting and the output of redis-cli.

    The text is for people, and is truncated after about 1,000 lines or 64 KiB. Programs should use /v1/command.
    """
    args = _arguments(body.line)
    if args[0].upper() == b"SELECT" and len(args) == 2:
        call.require(*args)
        return LineResult("OK", False, selected_database(call.machine.context, args))
    call.select(body.db)
    _check_connection(call, args)
    spec = call.table.spec_for(checked(call, args))
    _check_wait(spec, args)
    if spec.name in DESTRUCTIVE and not body.confirmed:
        raise HttpError(409, "NOT_CONFIRMED", DESTRUCTIVE[spec.name].format(db=body.db, node=call.config.name))
    return LineResult(*printed(await reply_of(call, args)), body.db)


def _arguments(line: str) -> Args:
    # The words of a second command would become arguments of the first, such as more keys for a DEL.
    if "\n" in line.strip() or "\r" in line.strip():
        raise RequestError('Send one command at a time. Write a line break in a value as "\\n".')
    args = split_inline(line.encode())
    if args is None:
        raise RequestError("A quote is not closed, or there is no space after a closing quote.")
    if not args:
        raise RequestError("The line is empty.")
    return args


def _check_connection(call: Call, args: Args) -> None:
    """Raise RequestError, with what to do instead, for a command that has no meaning without a connection."""
    name = args[0].upper()
    if name == b"AUTH":
        raise RequestError("AUTH does not work here. Sign in to run commands as another user.")
    if needs_connection(args, call.table):
        shown = call.table.spec_for(args).name.upper().replace("|", " ")
        advice = (
            "redis-cli, or EVAL to run commands atomically" if name in (b"MULTI", b"EXEC", b"WATCH") else "redis-cli"
        )
        raise RequestError(f"{shown} needs a connection that stays open, and the console has none. Use {advice}.")


def _check_wait(spec: CommandSpec, args: Args) -> None:
    """Raise RequestError if a command may block for longer than a request lasts."""
    if spec.blocking is not None and spec.blocking.may_wait(args):
        timeout_ms = spec.blocking.timeout_ms(args)
    elif spec.name in ("wait", "waitaof"):
        timeout_ms = wait_timeout_ms(args)
    else:
        return
    if not 0 < timeout_ms <= WAIT_SECONDS_MAX * 1000:
        wait = "for too long" if timeout_ms else "forever"
        advice = f"Give it a timeout of up to {WAIT_SECONDS_MAX} s, or use redis-cli."
        raise RequestError(f"{spec.name.upper()} could block {wait}. {advice}")

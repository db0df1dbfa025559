"""SLOWLOG: what ran longer than the threshold.

Reference: the Redis command pages of SLOWLOG; texts of redis-server 7.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.arguments import integer
from kvservice.commands.base.declare import CommandGroup
from kvservice.errors import RequestError
from kvservice.node.ports import ServerCall
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import Args, Plane

COUNT_DEFAULT: Final = 10

HELP: Final = """
GET [<count>]
    Return the newest <count> entries (default: 10, all for -1). An entry holds:
    id, time in seconds, duration in microseconds, arguments, client address,
    client name.
LEN
    Return how many entries there are.
RESET
    Remove all entries.
"""
_OF_ENTRIES: Final = "O(N) where N is the number of entries"

command = CommandGroup("server", plane=Plane.SERVER)

command.container("slowlog", "Commands about the slow log.", HELP, since="2.2.12")


@command(
    "slowlog|get [count:integer]", "admin loading stale", since="2.2.12", complexity=_OF_ENTRIES,
    tips="request_policy:all_nodes nondeterministic_output",
)  # fmt: skip
def get(call: ServerCall, args: Args) -> Reply:
    """Returns entries of the slow log."""
    if len(args) > 3:
        word = args[1].decode("utf-8", "surrogateescape")
        raise RequestError(f"unknown subcommand or wrong number of arguments for '{word}'. Try SLOWLOG HELP.")
    refusal = "count should be greater than or equal to -1"
    count = integer(args[2], refusal) if len(args) == 3 else COUNT_DEFAULT
    if count < -1:
        raise RequestError(refusal)
    return [
        [entry.number, entry.unix_s, entry.microseconds, [*entry.args], entry.address.encode(), entry.name]
        for entry in call.node.stats.slowlog.newest(count)
    ]


@command(
    "slowlog|len", "admin loading stale", since="2.2.12",
    tips="request_policy:all_nodes response_policy:agg_sum nondeterministic_output",
)  # fmt: skip
def length(call: ServerCall, _args: Args) -> Reply:
    """Counts the entries of the slow log."""
    return len(call.node.stats.slowlog)


@command(
    "slowlog|reset", "admin loading stale", since="2.2.12", complexity=_OF_ENTRIES,
    tips="request_policy:all_nodes response_policy:all_succeeded",
)  # fmt: skip
def reset(call: ServerCall, _args: Args) -> Reply:
    """Empties the slow log."""
    call.node.stats.slowlog.clear()
    return OK

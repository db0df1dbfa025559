"""Declares MULTI, EXEC, DISCARD, WATCH and UNWATCH.

They change the meaning of the client's next commands, so dispatch handles them at admission, even while earlier
commands are still pending (dispatch/clients/multi). Only an EXEC that contains node commands runs as a node command.

What a client sends after MULTI must run as a whole or not at all. So MULTI is accepted even while some member is too
old to read a transaction, and EXEC is refused then.

Reference: the Redis command pages of the transactions group.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.node.ports import ServerCall
from kvservice.protocol.reply import OK, Pending, Reply
from kvservice.protocol.table import Args, Plane
from replication.feature_level import OLDEST_SERVING_LEVEL

_AT_ANY_TIME: Final = "noscript loading stale fast allow_busy"

command = CommandGroup("transactions", plane=Plane.SERVER)


def _taken_before(_call: ServerCall, _args: Args) -> Reply:
    raise AssertionError("this command is handled at admission, and never runs")


command.add(_taken_before, "multi", _AT_ANY_TIME, since="1.2.0", needs_connection=True, summary="Begins a transaction.")


@command(
    "exec", "noscript loading stale skip_slowlog", since="1.2.0", complexity="O(N) where N is what its commands do",
    needs_connection=True,
)  # fmt: skip
def exec_(call: ServerCall, _args: Args) -> Reply | Pending:
    """Runs the commands that were queued since MULTI.

    This function runs only if the transaction holds node commands.
    """
    return call.service.run_transaction(call)


command.add(
    _taken_before, "discard", _AT_ANY_TIME, since="2.0.0", complexity="O(N) where N is the number of commands",
    quick=True, needs_connection=True, summary="Discards the commands that were queued since MULTI.",
)  # fmt: skip
command.add(
    _taken_before, "watch key:0+", _AT_ANY_TIME, keys="RO", since="2.2.0", level=OLDEST_SERVING_LEVEL,
    complexity="O(N) where N is the number of keys named",
    quick=True, needs_connection=True, summary="Makes the next EXEC fail if one of the keys changes.",
)  # fmt: skip


@command("unwatch", _AT_ANY_TIME, since="2.2.0", level=OLDEST_SERVING_LEVEL, needs_connection=True)
def unwatch(_call: ServerCall, _args: Args) -> Reply:
    """Stops watching all keys.

    This function runs only inside a transaction, where EXEC has already ended the watch.
    """
    return OK

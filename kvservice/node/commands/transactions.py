"""The rows of MULTI, EXEC, DISCARD, WATCH and UNWATCH.

They change what the caller's next commands mean, so dispatch takes them when they are admitted, in front of what the
caller still waits for (dispatch/clients/multi). Only an EXEC that holds commands about this node runs as a command of
the server plane.

What a client sends behind MULTI is to run as a whole or not at all. So MULTI is taken also while a member could not
read a transaction: EXEC is refused then.
Reference: the Redis command pages of the transactions group.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.containers import server_row
from kvservice.node.ports import ServerCall
from kvservice.protocol.reply import OK, Pending, Reply
from kvservice.protocol.table import ALL_KEYS, NO_KEYS, Args, CommandSpec, KeySpec

_AT_ANY_TIME: Final = "noscript loading stale fast allow_busy"


def exec_(call: ServerCall, _args: Args) -> Reply | Pending:
    """Run what was queued, part of it on this node alone."""
    return call.service.run_transaction(call)


def unwatch(_call: ServerCall, _args: Args) -> Reply:
    """Answer within a transaction, where it comes too late: EXEC has ended the watch."""
    return OK


def _taken_before(_call: ServerCall, _args: Args) -> Reply:
    raise AssertionError("dispatch takes it when it is admitted")


def _row(
    name: str, arity: int, since: str, summary: str, complexity: str = "O(1)", keys: KeySpec = NO_KEYS, level: int = 1
) -> CommandSpec:
    return server_row(
        name, _taken_before, arity, _AT_ANY_TIME, "transaction", since, summary,
        group="transactions", complexity=complexity, keys=keys, level=level,
    )  # fmt: skip


ROWS: Final = [
    _row("multi", 1, "1.2.0", "Begins a transaction."),
    server_row(
        "exec", exec_, 1, "noscript loading stale skip_slowlog", "transaction", "1.2.0", "Runs a transaction.",
        group="transactions", complexity="Depends on commands in the transaction",
    ),
    _row("discard", 1, "2.0.0", "Drops a transaction.", "O(N), when N is the number of queued commands"),
    _row(
        "watch", -2, "2.2.0", "Lets EXEC run nothing if a key is changed before.", "O(1) for every key.", ALL_KEYS,
        level=2,
    ),
    server_row(
        "unwatch", unwatch, 1, _AT_ANY_TIME, "transaction", "2.2.0", "Watches no key any more.", group="transactions",
        level=2,
    ),
]  # fmt: skip

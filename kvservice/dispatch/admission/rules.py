"""The rules that decide whether a command may run. They are applied before anything is proposed, always in one order.

The order is that of Redis: known command → arity → authentication → ACL → state of the node → state of the session →
feature level → key sizes → memory. dispatch/admission/admitter looks the command up, and checks memory.

Guarantees: a command that is refused here was not applied. Where Redis has the same error, the text is that of Redis.
Reference: Redis ``server.c``, processCommand.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import Final

from kvservice.commands.base.lookup import raw_of
from kvservice.commands.internal.request_ids import COMMAND_AT
from kvservice.documents import spelling
from kvservice.errors import NewerVersionNeeded, NoAuthentication, RedanError, RequestError
from kvservice.keyspace.database import TimestampNeeded
from kvservice.protocol.payload import logged_database
from kvservice.protocol.reply import Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec, CommandTable
from kvservice.state_machine.machine import Machine
from replication.feature_level import NEWEST_LEVEL


def _given(_context: object, args: list[Reply]) -> Reply:
    return args[0]


ANSWERED: Final = CommandSpec("answered", _given, 1, frozenset({"fast"}))  # type: ignore[arg-type]
"""Stands in for a command whose reply is known at admission, such as an error, so that it is answered in order."""


def answered(reply: Reply) -> Args:
    """Return the arguments with which ANSWERED gives this reply."""
    return [reply]  # type: ignore[list-item]


def lengths_for(machine: Machine, now_ms: int, db: int, spec: CommandSpec, args: Args) -> Callable[[bytes], int]:
    """Return what tells the lengths of a write's strings. For a transaction that leaves ``db``, any database counts."""
    if spec.inside is None or not machine.table.may_have(spec.inside(args), _changes_database):
        return partial(_length_of, machine, now_ms, db)
    return cache(lambda key: max([_length_of(machine, now_ms, each, key) for each in range(len(machine.databases))]))


def _changes_database(spec: CommandSpec) -> bool:
    return spec.name in ("select", "swapdb")


def _length_of(machine: Machine, now_ms: int, db: int, key: bytes) -> int:
    """Return the length of the string at a key in the applied state; 0 if there is none."""
    machine.begin_read(now_ms)
    try:
        return len(raw_of(machine.databases[db].get(key)))
    except TimestampNeeded:
        return 0


def ping_of_subscriber(args: Args) -> Reply:
    """Return the reply to PING for a RESP2 subscriber, which has the form of a message."""
    return [b"pong", args[1] if len(args) > 1 else b""]


def missing_database(table: CommandTable, spec: CommandSpec, args: Args, databases: int) -> RequestError | None:
    """Return the error for a wrapper that selects a database which this node lacks, or None.

    The node that built it may have more databases. In the log, it would stop every member that has as few as this one.
    """
    if spec.take_apart is None:
        return None
    if spec.inside is None:
        return missing_database(table, table.spec_for(args[COMMAND_AT:]), args[COMMAND_AT:], databases)
    if any(command[0].upper() == b"SELECT" and logged_database(command) >= databases for command in spec.inside(args)):
        return RequestError("DB index is out of range")
    return None


def too_new(spec: CommandSpec) -> NewerVersionNeeded:
    """Return the error for a command, or an option of it, that the cluster's feature level does not allow yet."""
    return NewerVersionNeeded(
        f"'{spec.name}' needs every member of the cluster to run a newer version; upgrade the older members first"
    )


def limited_keys(table: CommandTable, spec: CommandSpec, args: Args) -> Sequence[bytes]:
    """Return the keys to which ``key_bytes_max`` applies before a command runs.

    The KEYS of a script may be data. Those that it uses are checked then (dispatch/scripts/commands), and only those
    reach the log. The keys that a Txn with a script compares are left to grpc/txn.
    """
    if not spec.is_script:
        return spec.keys_of(args)
    if spec.take_apart is None:
        return ()
    commands = [args[COMMAND_AT:]] if spec.inside is None else spec.inside(args)
    return [key for command in commands for key in limited_keys(table, table.spec_for(command), command)]


def refusal(
    table: CommandTable, spec: CommandSpec, args: Args, session: Session, node_refusal: RedanError | None,
    key_bytes_max: int, level: int,
) -> RedanError | None:  # fmt: skip
    """Return why a known command may not run, or None. ``level`` is the feature level of the cluster."""
    count = len(args)
    if count < spec.arity_min or count > spec.arity_max:
        return spec.arity_error()
    if not session.authenticated and "no_auth" not in spec.flags:
        return NoAuthentication()
    if session.forbids is not None and (forbidden := session.forbids(spec, args)) is not None:
        return forbidden
    # Commands such as INFO, AUTH and SCRIPT KILL must work on a node that is loading, busy or shutting down.
    if node_refusal is not None and not {"loading", "no_auth", "allow_busy"} & spec.flags:
        return node_refusal
    if session.is_in_subscriber_mode and not spec.while_subscribed:
        # In RESP2, a subscriber could not tell other replies from messages.
        return RequestError(
            f"Can't execute '{spec.name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in "
            "this context"
        )
    if session.is_monitor and ((public := spec.counts_as or spec).is_write or "readonly" in public.flags):
        # Redis treats a monitor as a replica, hence the text.
        return RequestError("Replica can't interact with the keyspace")
    # The subcommands that need the Lua engine, such as SCRIPT LOAD, only store a script.
    if session.expects_debugger and spec.is_script and "|" not in spec.name:
        return RequestError(
            "the script was not run, because there is no debugger; SCRIPT DEBUG NO allows scripts again"
        )
    if spelling.DIFFERS and spec.is_write and spec.group == "json":
        return spelling.SpellingError()
    if level < NEWEST_LEVEL and spec.level_for(args) > level:
        # A node that is loading may still reach that level, so its client is told to retry.
        return node_refusal or too_new(spec)
    keys = spec.keys_of(args)
    if keys and max(map(len, keys)) > key_bytes_max:
        for key in limited_keys(table, spec, args):
            if len(key) > key_bytes_max:
                return RequestError(f"key is {len(key)} bytes long, allowed are 0..{key_bytes_max} (key-bytes-max)")
    return None

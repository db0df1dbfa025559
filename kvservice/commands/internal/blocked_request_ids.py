"""Request-id deduplication for blocking writes, so that a retried BLPOP takes at most one element.

In the log: REDAN.ONCE.WAITING.<NAME> <id> <command …>, wrapped in REDAN.WAIT like any blocking command
(commands/internal/blocked_clients). The gRPC and HTTP APIs build it from a call with a request id.

Guarantees: the first reply that ends the wait is remembered, be it elements, an error or the timeout
(state_machine/tables/blocked_clients). Nothing is remembered if the caller disconnects first, so its retry blocks
again. Elements are never put back, because a retry is answered with them.
Leaves to the caller: checking that the command is a blocking write with a valid arity (grpc/request_ids).
"""

from __future__ import annotations

from functools import partial

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.nested import wrapping
from kvservice.commands.internal.request_ids import COMMAND_AT
from kvservice.commands.internal.run_once import hold_if_it_has_data
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args, Blocking, CommandSpec, CommandTable
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.blocked_clients import ONCE, is_null
from kvservice.state_machine.tables.request_ids import digest_of
from kvservice.state_machine.tables.retries import as_checked, without_age
from kvservice.state_machine.tables.shards import ShardTable

command = CommandGroup()


def wrapped(request_id: bytes, spec: CommandSpec, command: Args) -> Args:
    """Wrap a blocking ``command`` so that it runs once for a request id."""
    return [ONCE + spec.name.upper().encode(), request_id, *command]


def is_answered(context: Context, args: Args) -> bool:
    """Return whether a command is such a wrapper and its reply is remembered."""
    if not args[0].startswith(ONCE):
        return False
    return context.request_ids.find(without_age(args[1]), digest_of(context.db.index, args[COMMAND_AT:])) is not None


def as_waiting(args: Args) -> list[bytes]:
    """Return a command as its wait stores it. A retry's age was checked when it blocked, and is not checked again."""
    stored = [*map(bytes, args)]
    if stored[0].startswith(ONCE):
        stored[1] = as_checked(stored[1])
    return stored


def _run(spec: CommandSpec, context: Context, args: Args) -> Reply:
    request_id, command = args[1], args[COMMAND_AT:]
    arguments = digest_of(context.db.index, command)
    if (first := context.request_ids.first_reply(request_id, arguments)) is not None:
        return first[0]
    request_ids = context.request_ids
    if request_ids.holds_replies:
        request_ids.check_room(context.clock.stamp_ms)
    reply = context.call(command)
    if not is_null(reply):
        slot = context.tables.of(ShardTable).slot_for(spec.keys_of(command))
        if request_ids.holds_replies:
            hold_if_it_has_data(context, request_id, arguments, reply, slot)
        else:
            request_ids.remember(request_id, arguments, reply, slot)
    return reply


def _spec_around(spec: CommandSpec, inner: Blocking) -> CommandSpec:
    is_due = inner.is_due
    blocking = Blocking(
        inner.type_name,
        lambda args: inner.timeout_ms(args[COMMAND_AT:]),
        lambda args: inner.keys(args[COMMAND_AT:]),
        needs_key=inner.needs_key,
        is_due=None if is_due is None else lambda args: is_due(args[COMMAND_AT:]),
        is_move=inner.is_move,
    )
    return wrapping(
        ONCE,
        spec,
        partial(_run, spec),
        -(COMMAND_AT + 1),
        find_keys=lambda args: spec.keys_of(args[COMMAND_AT:]),
        changes=lambda args: spec.changed_keys(args[COMMAND_AT:]),
        blocking=blocking,
        shown_as=lambda args: [args[COMMAND_AT:]],
    )


@command.derived
def _specs(table: CommandTable) -> list[CommandSpec]:
    """One wrapper for each blocking write."""
    return [_spec_around(spec, spec.blocking) for spec in table.specs if spec.blocking is not None and spec.is_write]

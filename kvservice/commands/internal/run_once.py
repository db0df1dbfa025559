# cython: nonecheck=True, annotation_typing=False
"""Runs the write inside a wrapper with a request id. commands/internal/request_ids has the wrappers and guarantees."""

from __future__ import annotations

from typing import Final

from kvservice.commands.internal.leases import GRANT
from kvservice.errors import NotWithShards, RequestError
from kvservice.keyspace.paged_string import PagedString
from kvservice.keyspace.slots import NO_SLOT
from kvservice.protocol.reply import ByProtocol, ErrorReply, Reply, Verbatim
from kvservice.protocol.reply_codec import encode_replies
from kvservice.protocol.reply_size import size_of
from kvservice.protocol.returned_data import returns_data
from kvservice.protocol.table import Args, CommandSpec, CommandTable, leaf
from kvservice.state_machine.behaviour_levels import RETRIED_READS_SKIP_DIGEST
from kvservice.state_machine.context import Context
from kvservice.state_machine.reply_hash import Uncounted
from kvservice.state_machine.tables.request_ids import HAS_READS, MEASURED_BYTES_MAX, digest_of
from kvservice.state_machine.tables.shards import ShardTable

BUILT_BYTES_MAX: Final = 2 * MEASURED_BYTES_MAX
"""Only SORT and its like can have a longer reply, and they remove nothing."""


def slot_of_retry(context: Context, spec: CommandSpec, command: Args) -> int:
    """Return the slot by which a retry is routed. A range or a shard channel has one, but no key."""
    shards = context.tables.of(ShardTable)
    try:
        return NO_SLOT if shards.plan is None else shards.slot_for(spec.slot_keys_of(command))
    except RequestError:
        return NO_SLOT


def logged_spec(table: CommandTable, command: Args) -> CommandSpec:
    """Return the spec of a command inside a wrapper."""
    spec = table.by_name.get(command[0]) or table.find_any(command[0])
    assert spec is not None, f"the log holds the unknown command {command[0]!r}"
    return leaf(spec, command) if spec.subcommands else spec


def digest_for(context: Context, spec: CommandSpec, command: Args) -> bytes:
    """Return what tells a retry of a command from another command with the same id."""
    has_reads = spec.inside is not None and not spec.is_script
    if command[0] == GRANT:
        # A retry after an upgrade names an owner, which the first attempt did not.
        command = command[:2]
    return digest_of(context.db.index, command) + (HAS_READS if has_reads else b"")


def _for_digest(spec: CommandSpec, reply: Reply) -> Reply:
    """Keep the reply of a transaction out of the digest, because it includes reads."""
    return reply if spec.inside is None or not isinstance(reply, list) else Uncounted(reply)


def run_once(table: CommandTable, context: Context, request_id: bytes, command: Args) -> Reply:
    """Run a wrapped write, or return its first reply. Hot path."""
    request_ids = context.request_ids
    spec = logged_spec(table, command)
    arguments = digest_for(context, spec, command)
    if (first := request_ids.first_reply(request_id, arguments)) is not None:
        is_digested = context.tables.level >= RETRIED_READS_SKIP_DIGEST
        return _for_digest(spec, first[0]) if is_digested else first[0]
    is_held = request_ids.holds_replies and check_room_to_hold(table, context, spec, command)
    # The reply becomes part of the state, so every node must build it, even if no client waits for it.
    budget = context.replies
    left, budget.left = budget.left, max(budget.bytes_max, BUILT_BYTES_MAX)
    was_replicated, budget.is_replicated = budget.is_replicated, True
    try:
        reply = context.call(command)
    finally:
        budget.left, budget.is_replicated = left, was_replicated
    if not (type(reply) is ErrorReply and isinstance(reply.cause, NotWithShards)):
        slot = slot_of_retry(context, spec, command)
        if is_held:
            hold_if_it_has_data(context, request_id, arguments, reply, slot)
        else:
            request_ids.remember(request_id, arguments, reply, slot)
    return _for_digest(spec, reply)


def check_room_to_hold(table: CommandTable, context: Context, spec: CommandSpec, command: Args) -> bool:
    """Return whether a write may return data. Raise RedanError if it may, and its reply could not be held. Hot path."""
    if spec.inside is not None:
        # Each of them is checked.
        return True in [
            check_room_to_hold(table, context, logged_spec(table, each), each) for each in spec.inside(command)
        ]
    # An internal command inside a transaction returns nothing that only a retry could recover.
    if not returns_data(spec, command) or spec.name.startswith("redan."):
        return False
    context.request_ids.check_room(context.clock.stamp_ms)
    # The other values that one command returns have limits (commands/base/write_replies).
    value = context.db.peek(command[1], context.clock.expired_ms) if spec.group == "string" and command[1:] else None
    if type(value) in (bytes, PagedString) and len(value) > (bytes_max := context.request_ids.held_bytes_max):  # type: ignore[arg-type]
        raise RequestError(f"a reply of more than {bytes_max} bytes cannot be held for a retry; send no request id")
    return True


def hold_if_it_has_data(context: Context, request_id: bytes, arguments: bytes, reply: Reply, slot: int) -> None:
    """Record the reply to a write that has passed ``check_room_to_hold``."""
    if has_data(reply) and size_of(reply) <= BUILT_BYTES_MAX:
        context.request_ids.hold(request_id, arguments, encode_replies([reply]), slot)
    else:
        context.request_ids.remember(request_id, arguments, reply, slot)


def has_data(reply: Reply) -> bool:
    """Return whether a reply has more than a number or a status."""
    return isinstance(reply, (bytes, list, dict, ByProtocol, Verbatim))

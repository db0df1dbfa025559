"""Internal commands for blocked clients (state_machine/tables/blocked_clients).

A wait is one blocked command of one client, and has a unique name. In the log:

    REDAN.WAIT.<NAME> <wait> <ms> <command …>   runs a blocking command. If it finds nothing, the client blocks for its
                                                timeout minus the ``ms`` already spent, and the answer is WAITS
    REDAN.LOOK.<NAME> <command …>               runs, as a read, a blocking command that changes nothing. Answers 1 and
                                                its reply, or 0 and the command to block with
    REDAN.UNWAIT <reason> <wait> …              ends waits, and answers how many existed
    REDAN.UNWAIT.DOUBT <wait> …                 ends none, answers how many exist, and keeps the others from starting
    REDAN.UNWAIT.EXPIRED <key> …                reruns the blocked commands that need these keys to exist: they end with
                                                their error if a key is gone
    REDAN.UNWAIT.DUE <key> …                    reruns the commands that are blocked on these keys, which time alone
                                                may have made ready
    REDAN.UNWAIT.NODE <prefix> <index>          ends the waits of a node that is gone, whose names have that prefix, and
                                                puts back the elements that they took after that log index
    REDAN.UNWAIT.LEFT <wait> …                  ends waits whose clients have left, or keeps them from starting, and
                                                puts back the elements that they took. Answers with database, reply
                                                and command of those whose slot has moved, for the caller to put back
    REDAN.RESUME <wait> <key> …                 runs a woken move, whose client is still there, on these keys
    REDAN.DELIVERED <prefix> <index> <wait> …   drops the kept replies of a node up to that log index, and of the waits
    REDAN.GIVE.BACK <reply> <command …>         puts back elements that had left the shard, or whose slot has moved here
    REDAN.OFFER.SEND <wait>                     ends an offer. Answers 1, or 0 if its elements have been put back
    REDAN.OFFER.RETURN <wait>                   ends an offer and puts its elements back. Answers 1 instead if their
                                                slot has moved. Only nodes of feature level 8 or lower send it
    REDAN.TOGETHER                              makes the rest of its entry count as one command

Guarantees: like every command in the log, they do the same on every node.
Leaves to the caller: a unique name for each wait (dispatch/clients/blocked).
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final, cast

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.nested import changes_from, wrapping
from kvservice.commands.internal import blocked_request_ids
from kvservice.errors import Unblocked, WrongType
from kvservice.keyspace.events import GENERIC
from kvservice.keyspace.slots import slot_of
from kvservice.protocol.reply import NULL_ARRAY, OK, ErrorReply, Reply
from kvservice.protocol.reply_codec import decode_replies, encode_replies
from kvservice.protocol.table import Args, Blocking, CommandSpec, CommandTable, KeyFinder, no_keys
from kvservice.state_machine.behaviour_levels import MOVES_ARE_FINAL, PUTTING_BACK_KEEPS_DATABASE
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.blocked_clients import (
    KEPT,
    LEFT,
    OFFERED,
    BlockedClientTable,
    Given,
    is_null,
    wait_for,
)
from kvservice.state_machine.tables.popped_keys import Origin, mark_of
from kvservice.state_machine.tables.shards import ShardTable

PREFIX: Final = b"REDAN.WAIT."
LOOK: Final = b"REDAN.LOOK."
UNWAIT: Final = b"REDAN.UNWAIT"
DOUBT: Final = b"REDAN.UNWAIT.DOUBT"
EXPIRED: Final = b"REDAN.UNWAIT.EXPIRED"
DUE: Final = b"REDAN.UNWAIT.DUE"
UNWAIT_NODE: Final = b"REDAN.UNWAIT.NODE"
UNWAIT_LEFT: Final = b"REDAN.UNWAIT.LEFT"
RESUME: Final = b"REDAN.RESUME"
DELIVERED: Final = b"REDAN.DELIVERED"
GIVE_BACK: Final = b"REDAN.GIVE.BACK"
SEND_OFFER: Final = b"REDAN.OFFER.SEND"
RETURN_OFFER: Final = b"REDAN.OFFER.RETURN"
TOGETHER: Final = b"REDAN.TOGETHER"
COMMAND_AT: Final = 3
"""Position of the blocking command's name."""
REASONS: Final[dict[bytes, Reply]] = {b"TIMEOUT": NULL_ARRAY, b"ERROR": ErrorReply(Unblocked())}

command = CommandGroup()


@command.internal(UNWAIT, -3, "write", changes=no_keys)
def unwait(context: Context, args: Args) -> Reply:
    """End these waits, and return how many existed. A woken wait counts as served, and stays."""
    table = context.tables.of(BlockedClientTable)
    return sum([table.end(name, REASONS[args[1]]) for name in args[2:] if table.woken(name) is None])


@command.internal(RESUME, -3, "write", level=9, changes=lambda args: args[2:])
def resume(context: Context, args: Args) -> Reply:
    """Run a move if it is woken."""
    context.tables.of(BlockedClientTable).resume(bytes(args[1]))
    return OK


@command.internal(DOUBT, -2, "write", changes=no_keys)
def doubt(context: Context, args: Args) -> Reply:
    """Return how many of these waits exist, and prevent the others from ever starting."""
    table = context.tables.of(BlockedClientTable)
    for name in args[1:]:
        if name not in table:
            table.refuse(name)
    return sum([name in table for name in args[1:]])


@command.internal(EXPIRED, -2, "write", changes=lambda args: args[1:])
def expired(context: Context, args: Args) -> Reply:
    """Mark these keys as possibly gone, so that the commands that need them run again."""
    table = context.tables.of(BlockedClientTable)
    for key in args[1:]:
        table.lost(context.db.index, bytes(key))
    return OK


@command.internal(DUE, -2, "write", changes=lambda args: args[1:])
def due(context: Context, args: Args) -> Reply:
    """Mark these keys as ready, so that the commands that are blocked on them run again."""
    table = context.tables.of(BlockedClientTable)
    for key in args[1:]:
        table.filled(context.db.index, bytes(key))
    return OK


@command.internal(TOGETHER, 1, "write", changes=no_keys)
def together(context: Context, _args: Args) -> Reply:
    """Serve no blocked client before the end of this entry."""
    context.tables.of(BlockedClientTable).are_together = True
    return OK


def _keys_from(position: int, table: CommandTable) -> KeyFinder:
    """Return a key finder for the command that is wrapped at ``position``."""
    return lambda args: table.spec_for(args[position:]).keys_of(args[position:])


@command.derived
def _looking_specs(table: CommandTable) -> list[CommandSpec]:
    """REDAN.LOOK, for each blocking command that runs as a read first."""

    def look(context: Context, args: Args) -> Reply:
        command = args[1:]
        spec = table.spec_for(command)
        reply = context.delegate(spec, command)
        if not is_null(reply):
            return [1, reply]
        assert spec.blocking is not None
        assert spec.blocking.fixed is not None
        return [0, [*spec.blocking.fixed(context, command)]]

    return [
        wrapping(
            LOOK,
            spec,
            look,
            -3,
            flags=spec.flags - {"blocking"},
            find_keys=_keys_from(1, table),
            shown_as=lambda args: [args[1:]],
        )
        for spec in table.specs
        if spec.blocking is not None and spec.blocking.fixed is not None
    ]


@command.derived
def _waiting_specs(table: CommandTable) -> list[CommandSpec]:
    """REDAN.WAIT, for each blocking command. It always writes, because blocked clients are replicated state."""

    def run(context: Context, args: Args) -> Reply:
        waits = context.tables.of(BlockedClientTable)
        name, command = args[1], args[COMMAND_AT:]
        if waits.is_refused(name):
            return NULL_ARRAY
        spec = table.spec_for(command)
        reply = context.delegate(spec, command)
        if not is_null(reply) or blocked_request_ids.is_answered(context, command):
            if name.endswith(OFFERED):
                wait = wait_for(context, spec, name, blocked_request_ids.as_waiting(command), int(args[2]))
                waits.keep_reply(context, cast("Blocking", spec.blocking), wait, reply)
            elif name.endswith(KEPT):
                waits.keep_popped(context, spec, name, command, reply)
            waits.on_end(name, reply)
            return reply
        return waits.begin(context, spec, name, blocked_request_ids.as_waiting(command), int(args[2]))

    return [
        wrapping(
            PREFIX, spec, run, -(COMMAND_AT + 2), flags=spec.flags - {"blocking", "readonly"} | {"write"},
            find_keys=_keys_from(COMMAND_AT, table), shown_as=lambda args: [args[COMMAND_AT:]],
            changes=changes_from(COMMAND_AT, table),
            # A command that has run as a read first is counted already.
            counts_as=spec if spec.blocking.fixed is None else None,
        )
        for spec in (*table.specs, *table.internal_specs)
        if spec.blocking is not None
    ]  # fmt: skip


def _is_here(table: CommandTable, context: Context, command: Args) -> bool:
    """Return whether this shard still owns the keys of a command. An entry cannot reach another shard."""
    return all(map(context.tables.of(ShardTable).owns, map(slot_of, table.spec_for(command).keys_of(command))))


def _popped_key(args: Args) -> Sequence[bytes]:
    """Return the key to which REDAN.GIVE.BACK pushes. A pop's reply begins with it, and a move's arguments do."""
    [reply] = decode_replies(args[1])
    return cast("list[bytes]", reply)[:1] if isinstance(reply, list) else args[3:4]


@command.internal(GIVE_BACK, -3, "write", with_table=True, slot_keys=_popped_key)
def give_back(table: CommandTable, context: Context, args: Args) -> Reply:
    """Put back the elements that a blocking command took for a client that had disconnected."""
    [reply] = decode_replies(args[1])
    blocking = table.spec_for(args[2:]).blocking
    assert blocking is not None
    if _is_here(table, context, args[2:]) and not _is_final(context, blocking):
        selected, waits = context.db, context.tables.of(BlockedClientTable)
        origin = waits.origin_of(selected.index, reply) if blocking.is_pop else None
        try:
            _return_to(origin, context, blocking, args[2:], reply)
        finally:
            context.db = selected
    return OK


def _is_final(context: Context, blocking: Blocking) -> bool:
    return blocking.is_move and context.level >= MOVES_ARE_FINAL


def _return_to(origin: Origin | None, context: Context, blocking: Blocking, command: Args, reply: Reply) -> None:
    """Put elements back where their key is now, or without an origin, where it was. Raise WrongType."""
    assert blocking.give_back is not None
    if origin is None:
        blocking.give_back(context, command, reply)
    elif not origin.is_gone(context.clock.expired_ms):
        context.db = db = context.databases[origin.db]
        is_new = db.get(origin.key) is None
        blocking.give_back(context, command, [origin.key, *cast("list[Reply]", reply)[1:]])
        # A key that exists keeps its expiry time, on which its other elements rely.
        if is_new and origin.expiry_ms is not None:
            db.set_expiry(origin.key, origin.expiry_ms)
            if context.on_event is not None:
                context.on_event(GENERIC, b"expire", origin.key)


def _put_back(table: CommandTable, context: Context, given: Given) -> bool:
    """Put back the elements of a reply, in their database, which stays selected. Return False if that cannot be."""
    wait, origin, waits = given.wait, given.origin, context.tables.of(BlockedClientTable)
    blocking = table.spec_for(wait.command).blocking
    if blocking is None or blocking.give_back is None or _is_final(context, blocking):
        return False
    if origin is None and not _is_here(table, context, wait.command):
        return False
    if origin is None and waits.popped.receipts and isinstance(given.reply, list):
        # The slot may have moved away and back.
        origin = waits.popped.origin_of(mark_of(wait.db, given.reply))
    waits.on_take_back(wait.name)
    context.db = context.databases[wait.db]
    # If the key has another type by now, there is nowhere to put the elements.
    with suppress(WrongType):
        _return_to(origin, context, blocking, wait.command, given.reply)
    return True


@command.internal(SEND_OFFER, 2, "write", changes=no_keys)
def send_offer(context: Context, args: Args) -> Reply:
    """End an offer, and return whether it existed."""
    return int(context.tables.of(BlockedClientTable).send_offer(args[1], context.clock.stamp_ms))


@command.internal(RETURN_OFFER, 2, "write", with_table=True)
def return_offer(table: CommandTable, context: Context, args: Args) -> Reply:
    """End an offer and put its elements back; return whether that is left to the caller."""
    given, selected = context.tables.of(BlockedClientTable).take_offer(args[1]), context.db
    is_left = given is not None and not _put_back(table, context, given)
    context.db = selected
    return int(is_left)


@command.internal(UNWAIT_NODE, 3, "write", with_table=True)
def unwait_node(table: CommandTable, context: Context, args: Args) -> Reply:
    """End the waits of a node that is gone, and put back the elements that it can no longer deliver."""
    waits = context.tables.of(BlockedClientTable)
    waits.leave(args[1])
    selected = context.db
    for given in waits.take_given(args[1], int(args[2]), context.tables.level):
        _put_back(table, context, given)
    # Before this level, followers ran the rest of the entry in the last wait's database. Such entries replay so.
    if context.tables.level >= PUTTING_BACK_KEEPS_DATABASE:
        context.db = selected
    return OK


@command.internal(UNWAIT_LEFT, -2, "write", with_table=True)
def unwait_left(table: CommandTable, context: Context, args: Args) -> Reply:
    """End the waits of clients that have left, and put their elements back; return those that cannot be here."""
    waits, names = context.tables.of(BlockedClientTable), dict.fromkeys(args[1:])
    for name in names:
        if not waits.end(name, LEFT):
            waits.refuse(name)
    selected = context.db
    rest = [given for given in waits.take_replies(names) if not _put_back(table, context, given)]
    context.db = selected
    return [[given.wait.db, encode_replies([given.reply]), *given.wait.command] for given in rest]


@command.internal(DELIVERED, -3, "write", changes=no_keys)
def delivered(context: Context, args: Args) -> Reply:
    """Drop the kept replies that their node has dealt with."""
    context.tables.of(BlockedClientTable).confirm(args[1], int(args[2]), {*args[3:]})
    return OK

"""Request-id deduplication: a write with a request id runs once, however often it is retried.

In the log: REDAN.ONCE <id> <command> …, one RESP array. The name is REDAN.ONCE.GROWING if the command may need memory,
so that it is refused in advance at maxmemory. REDAN.ONCE.SCRIPTED, for a command that runs Lua, never enters the log:
the script's writes do, followed by REDAN.ONCE.ANSWER <id> <digest of the command> <reply>, and with shards <slot>. A
Txn with a read such as DBSIZE runs in that way too, because each node would otherwise remember another reply.
REDAN.ONCE.HOLD takes the place of REDAN.ONCE.ANSWER if the command has written and returns data. The gRPC and HTTP APIs
build these commands from calls with a request id. The <id> of a retry begins with its age
(state_machine/tables/retries).

Guarantees: on the proposing node and in replay alike, the command runs if its id is new, and its reply is remembered,
even an error, except the refusal during a move of slots. Otherwise the first reply is returned and nothing changes.
A retry whose first attempt may have been forgotten does not run. Neither does a write whose reply could not be held
(state_machine/tables/held_replies).
Leaves to the caller: checking that the command is a data write with a valid arity (grpc/request_ids).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.nested import Several, Variants, changes_from
from kvservice.commands.internal.run_once import digest_for, has_data, logged_spec, run_once, slot_of_retry
from kvservice.commands.internal.txn import TXN, commands_in
from kvservice.errors import NotAppliedError, NotWithShards, RequestError, ScriptStopped
from kvservice.keyspace.slots import NO_SLOT
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.protocol.reply_codec import encode_replies
from kvservice.protocol.reply_size import size_of
from kvservice.protocol.table import Args, CommandSpec, CommandTable, no_keys
from kvservice.state_machine.behaviour_levels import REPLIES_ARE_HELD_FOR_RETRIES
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.request_ids import (
    encode_kept_reply,
)

_NAMES: Final = Variants(b"REDAN.ONCE")
ONCE: Final = _NAMES.writing
GROWING: Final = _NAMES.growing
ANSWER: Final = b"REDAN.ONCE.ANSWER"
HOLD: Final = b"REDAN.ONCE.HOLD"
FRAMING_BYTES: Final = 1024
"""So that the reply may be the longest value."""
COMMAND_AT: Final = 2
"""Position of the command's name."""

command = CommandGroup()


def wrapped(table: CommandTable, request_id: bytes, command: Args, spec: CommandSpec | None = None) -> Args:
    """Wrap a valid ``command`` so that it runs once for a request id. ``spec`` is its own, if the caller has it."""
    spec = spec or table.spec_for(command)
    if spec.is_script or (spec.inside and any(table.spec_for(each).reads_node_state for each in spec.inside(command))):
        return [_NAMES.scripted, request_id, *command]
    return [GROWING if spec.deny_oom else ONCE, request_id, *command]


@command.internal(ANSWER, -4, "write", changes_only_tables=True, changes=no_keys)
def remember(context: Context, args: Args) -> Reply:
    """Remember the reply of a command that has run Lua."""
    context.request_ids.remember_encoded(bytes(args[1]), bytes(args[2]), bytes(args[3]), *map(int, args[4:]))
    return OK


@command.internal(HOLD, 5, "write", changes_only_tables=True, changes=no_keys, level=REPLIES_ARE_HELD_FOR_RETRIES)
def hold(context: Context, args: Args) -> Reply:
    """Remember and hold the reply of a command that has written on a draft."""
    context.request_ids.hold(bytes(args[1]), bytes(args[2]), bytes(args[3]), int(args[4]))
    return OK


def _encoded_to_hold(context: Context, reply: Reply, bytes_max: int) -> bytes:
    """Return a reply as REDAN.ONCE.HOLD has it. Raise RedanError if it cannot be held."""
    context.request_ids.check_room(context.clock.stamp_ms)
    bytes_max = min(bytes_max, context.request_ids.held_bytes_max)
    if size_of(reply) > bytes_max + FRAMING_BYTES:
        raise RequestError(
            f"a reply of more than {bytes_max} bytes (value-bytes-max) cannot be held for a retry; nothing was done"
        )
    return encode_replies([reply])


def _without_draft(table: CommandTable, spec: CommandSpec, command: Args) -> tuple[CommandSpec, Args]:
    """Return a TXN without Lua as it is sent below feature level 9, so that a retry after the upgrade matches."""
    if command[0] != TXN.scripted:
        return spec, command
    command = [TXN.name_for({logged_spec(table, each) for each in commands_in(command)}), *command[1:]]
    return logged_spec(table, command), command


def _without_effect(spec: CommandSpec) -> tuple[type[Exception], ...]:
    """Return the errors after which Lua has changed nothing. A script may have written before NotWithShards."""
    return (NotAppliedError, ScriptStopped, *([NotWithShards] if spec.name.startswith("function|") else []))


@command.derived
def _specs(table: CommandTable) -> list[CommandSpec]:
    def inner(args: Args) -> tuple[CommandSpec, Args]:
        command = args[COMMAND_AT:]
        return logged_spec(table, command), command

    def run(context: Context, args: Args) -> Reply:
        return run_once(table, context, args[1], args[COMMAND_AT:])

    def run_scripted(context: Context, args: Args) -> Several:
        spec, command = inner(args)
        request_id, arguments = args[1], digest_for(context, *_without_draft(table, spec, command))
        if (first := context.request_ids.first_reply(request_id, arguments)) is not None:
            return Several([], [], first[0], [])
        replies: list[Reply] = []
        slot = slot_of_retry(context, spec, command)

        def settle(has_written: bool, bytes_max: int) -> tuple[Reply, list[Args]]:
            [reply] = replies
            if isinstance(reply, ErrorReply) and isinstance(reply.cause, _without_effect(spec)):
                # The script had no effect, so a retry may run it.
                return reply, []
            if has_written and has_data(reply) and context.request_ids.holds_replies:
                return reply, [[HOLD, request_id, arguments, _encoded_to_hold(context, reply, bytes_max), b"%d" % slot]]
            answer = [ANSWER, request_id, arguments, encode_kept_reply(reply)]
            return reply, [answer if slot == NO_SLOT else [*answer, b"%d" % slot]]

        return Several([command], replies, None, [], settle)

    def keys_of(args: Args) -> Sequence[bytes]:
        spec, command = inner(args)
        return spec.keys_of(command)

    def slot_keys_of(args: Args) -> Sequence[bytes]:
        spec, command = inner(args)
        return spec.slot_keys_of(command)

    def level_of(args: Args) -> int:
        spec, command = inner(args)
        return spec.level_for(command)

    def check_growth(args: Args, length_of: Callable[[bytes], int], bytes_max: int) -> None:
        spec, command = inner(args)
        if spec.check_growth is not None:
            spec.check_growth(command, length_of, bytes_max)

    specs = _NAMES.specs(
        run, run_scripted, -(COMMAND_AT + 1), since="7.2.0", summary="Runs a write once for a request id.",
        find_keys=keys_of, slot_keys=slot_keys_of, check_growth=check_growth, find_level=level_of,
        shown_as=lambda args: [args[COMMAND_AT:]], changes=changes_from(COMMAND_AT, table),
    )  # fmt: skip
    del specs[_NAMES.reading]  # Only writes have request ids.
    return [*specs.values()]

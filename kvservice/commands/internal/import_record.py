"""The internal commands that begin, advance and end the record of a running import (state_machine/tables/imports).

In the log::

    REDAN.IMPORT.BEGIN <importer> <address> <source id> <flush or empty>
                         removes all keys and libraries; with "empty", it fails if there are any
    REDAN.IMPORT.RESUME <importer> <address> <source id> <position>
                         takes the record over from another importer, if it is still at this position
    REDAN.IMPORT.BATCH <importer> <source id> <position> <refused so far> <n> <n arguments> …
                         runs commands as REDAN.IMPORT.REPLAY does, and moves the record to the position
    REDAN.IMPORT.PACKED <RESP>
                         inside a batch: simple writes, which admission need not look at one by one; it answers
                         [[index, error], …] for those that have failed
    REDAN.IMPORT.END <importer, or empty for any>

A batch with a script is logged as the writes of its commands, between REDAN.IMPORT.OPEN and REDAN.IMPORT.CLOSE
<source id> <position> <refused>. REDAN.IMPORT.GET reads the table.

Guarantees: the data and the position change in the same entry. Once another importer has the record, or it has ended,
nothing that the former one sends has any effect.
Leaves to the caller: request ids, and checking the commands of a batch (grpc/migration).
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby
from typing import Any, Final, cast

from kvservice.commands.base.absolute_times import check_import
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.nested import Several, Variants, commands_from, transaction_fields
from kvservice.commands.internal.importing import UNLIMITED
from kvservice.commands.strings.strings import set_pairs
from kvservice.errors import ImportRefused
from kvservice.keyspace.pausing import paced
from kvservice.protocol.auditing import Audit
from kvservice.protocol.payload import groups_of
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.protocol.table import EVERY_KEY, NAME_OF, Args, CheckedAs, CommandSpec, CommandTable
from kvservice.state_machine.context import Context
from kvservice.state_machine.slot_check import in_any_slots
from kvservice.state_machine.tables.imports import ImportTable, RunningImport
from kvservice.state_machine.tables.libraries import Libraries
from kvservice.state_machine.tables.shards import ShardTable

BEGIN: Final = b"REDAN.IMPORT.BEGIN"
RESUME: Final = b"REDAN.IMPORT.RESUME"
BATCH: Final = Variants(b"REDAN.IMPORT.BATCH")
PACKED: Final = b"REDAN.IMPORT.PACKED"
OPEN: Final = b"REDAN.IMPORT.OPEN"
CLOSE: Final = b"REDAN.IMPORT.CLOSE"
END: Final = b"REDAN.IMPORT.END"
GET: Final = b"REDAN.IMPORT.GET"
FLUSH, EMPTY = b"flush", b"empty"
COMMANDS_AT: Final = 5

MOVING: Final = frozenset({b"COPY", b"MOVE", b"RENAMENX"})
"""These answer 0 and no error if their key is missing. Redis propagates them only if they succeeded."""
NOT_MOVED: Final = "the key that it copies or moves was not imported"
TAKEN_OVER: Final = "this import was ended, or another one has taken its place"
AS_RESTORE: Final = CheckedAs("restore", EVERY_KEY)

command = CommandGroup()


@command.internal(GET, 1, "readonly", checked_as=AS_RESTORE)
def _get(ctx: Context, _args: Args) -> Reply:
    table = ctx.tables.of(ImportTable)
    return [table.evicted, *(table.running or ())]


@command.internal(BEGIN, 5, "write", checked_as=AS_RESTORE, audit=Audit("BeginImport", lambda args: args[4:]))
def _begin(ctx: Context, args: Args) -> Reply:
    importer, address, source_id, mode = map(bytes, args[1:])
    table = ctx.tables.of(ImportTable)
    check_import(ctx)
    if mode != FLUSH:
        if table.running is not None:
            raise ImportRefused("another import has just begun")
        if ctx.tables.of(Libraries).digest or any(next(db.items(), None) for db in ctx.databases):
            raise ImportRefused("it is not empty; --flush empties it first")
    # Even an empty cluster is flushed: some nodes may still store expired keys, which would come back to life.
    for reply in _run_as_import(ctx, [[b"FLUSHALL"], [b"FUNCTION", b"FLUSH"]]):
        if isinstance(reply, ErrorReply):
            raise reply.cause
    table.set(RunningImport(importer, address, source_id, b"", 0, table.evicted))
    return OK


@command.internal(RESUME, 5, "write", checked_as=AS_RESTORE)
def _resume(ctx: Context, args: Args) -> Reply:
    importer, address, source_id, position = map(bytes, args[1:])
    table = ctx.tables.of(ImportTable)
    if table.running is None or (table.running.source_id, table.running.position) != (source_id, position):
        raise ImportRefused("another import is still running; stop it first")
    table.set(table.running._replace(importer=importer, address=address))
    return OK


@command.internal(END, 2, "write", checked_as=AS_RESTORE)
def _end(ctx: Context, args: Args) -> Reply:
    if args[1]:
        _check_importer(ctx, args[1])
    ctx.tables.of(ImportTable).set(None)
    return OK


def _check_importer(ctx: Context, importer: bytes) -> None:
    running = ctx.tables.of(ImportTable).running
    if running is None or running.importer != importer:
        raise ImportRefused(TAKEN_OVER)


def _run_as_import(ctx: Context, commands: list[Args]) -> list[Reply]:
    table = ctx.tables.of(ImportTable)
    table.is_in_batch = True
    try:
        # The number of failures becomes part of the state, so no node may drop a reply for lack of room.
        with ctx.replies.replaced(UNLIMITED):
            return ctx.call_all(commands)
    finally:
        table.is_in_batch = False


# -- batches -----------------------------------------------------------------------------------------------------------


def failures_in(commands: list[Args], replies: list[Reply]) -> Iterator[tuple[int, int, str]]:
    """Yield each failure of a batch: the index of the command, the index within a packed one, and the reason."""
    for index, (args, reply) in enumerate(zip(commands, replies, strict=True)):
        if isinstance(reply, ErrorReply):
            yield index, 0, reply.cause.text
        elif args[0] == PACKED:
            for within, text in cast("list[Any]", reply):
                yield index, within, text.decode("utf-8", "surrogateescape")
        elif reply == 0 and args[0].upper() in MOVING:
            yield index, 0, NOT_MOVED


def may_be_packed(spec: CommandSpec) -> bool:
    """Return whether a command needs no check before it is proposed, and its reply matters only if it is an error."""
    is_simple = spec.takes_fast_path and spec.keys.first > 0 and spec.find_keys is None
    return is_simple and spec.changes_data and spec.name.upper().encode() not in MOVING


@command.internal(PACKED, 2, "write denyoom", with_table=True, checked_as=AS_RESTORE)
def _run_packed(table: CommandTable, ctx: Context, args: Args) -> Reply:
    failures: list[Reply] = []
    # ``set_pairs`` checks no slots.
    owns_all_slots = ctx.tables.of(ShardTable).owned is None
    done = 0
    for commands in paced(groups_of(bytes(args[1]))):
        for name, group in groupby(commands, NAME_OF):
            alike = [*group]
            if name == b"SET" and owns_all_slots and max(map(len, alike)) == 3:
                set_pairs(ctx, [name, *[text for args in alike for text in args[1:]]])
            else:
                for index, reply in enumerate(ctx.call_alike(table.by_name[name], alike), done):
                    if isinstance(reply, ErrorReply):
                        failures.append([index, reply.cause.text.encode("utf-8", "surrogateescape")])
            done += len(alike)
    return failures


@command.internal(OPEN, 1, "write", changes_only_tables=True)
def _open(ctx: Context, _args: Args) -> Reply:
    ctx.tables.of(ImportTable).is_in_batch = True
    return OK


@command.internal(CLOSE, 4, "write", changes_only_tables=True)
def _close(ctx: Context, args: Args) -> Reply:
    table = ctx.tables.of(ImportTable)
    table.is_in_batch = False
    if table.running is None:
        return OK
    source_id = bytes(args[1]) or table.running.source_id
    table.set(table.running._replace(source_id=source_id, position=bytes(args[2]), refused=int(args[3])))
    return OK


def _closing(args: Args, commands: list[Args], replies: list[Reply]) -> Args:
    return [CLOSE, args[2], args[3], b"%d" % (int(args[4]) + sum(1 for _ in failures_in(commands, replies)))]


def _commands_in(args: Args) -> list[Args]:
    return commands_from(args, COMMANDS_AT)


def _shown(args: Args) -> list[Args]:
    shown: list[Args] = [[b"MULTI"]]
    for each in _commands_in(args):
        shown += [one for group in groups_of(bytes(each[1])) for one in group] if each[0] == PACKED else [each]
    return [*shown, [b"EXEC"]]


def _run_batch(ctx: Context, args: Args) -> Reply:
    _check_importer(ctx, args[1])
    commands = _commands_in(args)
    replies = _run_as_import(ctx, commands)
    _close(ctx, _closing(args, commands, replies))
    return replies


def _take_apart(ctx: Context, args: Args) -> Several:
    _check_importer(ctx, args[1])
    commands = _commands_in(args)
    replies: list[Reply] = []
    return Several(commands, replies, None, [[OPEN]], lambda *_: (replies, [_closing(args, commands, replies)]))


@command.derived
def _batch_specs(table: CommandTable) -> list[CommandSpec]:
    fields: dict[str, Any] = transaction_fields(table, _commands_in) | {"slot_keys": in_any_slots, "shown_as": _shown}
    specs = BATCH.specs(_run_batch, _take_apart, -COMMANDS_AT, **fields)
    del specs[BATCH.reading]  # even an empty batch moves the position
    return [*specs.values()]

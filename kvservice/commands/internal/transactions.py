"""Transactions in the log: the internal command that EXEC becomes, and those of Redis WATCH.

In the log: REDAN.EXEC <name of a watch or empty> <n> <n arguments> <n> <n arguments> …, one RESP array. The name is
REDAN.EXEC.GROWING if a command inside may need memory. Two variants never enter the log: REDAN.EXEC.READING, if no
command writes and no replicated watch ends; and REDAN.EXEC.SCRIPTED, which runs on a draft whose writes are logged
instead. That is for a command that runs Lua, and for writes beside replies that may not fit (protocol/returned_data).

The leader alone has a watch, whose name ends with ``ON_LEADER``. These reads keep it:
REDAN.LEADER.WATCH <name> <key> … starts a watch; REDAN.LEADER.WATCH.MORE adds keys only to an existing one; and
REDAN.LEADER.UNWATCH <name> … ends watches. The leader checks such a watch and takes its name out of an EXEC that writes
(dispatch/watched_execs). With the name, that EXEC would abort, because the replicated table does not have it.

Logs from below level 8 have replicated watches, with the writes REDAN.WATCH, REDAN.WATCH.MORE and REDAN.UNWATCH. A
client of a 0.7.0 member may still hold one. REDAN.UNWATCH.ALL <prefix> <prefix> ends the watches whose names start with
the first prefix and not with the second.

Guarantees: the commands run in order, with one timestamp, and no other client's command runs between them. A command
that fails puts its error into the reply, and the rest still run. If a watched key was changed, none runs and the reply
is the null array.
Leaves to the caller: checking that the commands are known data commands with a valid arity (dispatch/clients/multi).
Reference: the Redis command pages of MULTI, EXEC and WATCH.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, overload

from kvservice.commands.base.declare import CommandGroup, Fields
from kvservice.commands.base.nested import Several, Variants, commands_from, transaction_fields
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.reply import NULL_ARRAY, OK, Reply
from kvservice.protocol.table import Args, CommandSpec, CommandTable, KeySpec, no_keys
from kvservice.state_machine.behaviour_levels import UNWATCH_TAKES_DUPLICATES
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.watched_keys import WatchTable

EXEC: Final = Variants(b"REDAN.EXEC")
WATCH: Final = b"REDAN.WATCH"
WATCH_MORE: Final = b"REDAN.WATCH.MORE"
UNWATCH: Final = b"REDAN.UNWATCH"
UNWATCH_ALL: Final = b"REDAN.UNWATCH.ALL"
LEADER_WATCH: Final = b"REDAN.LEADER.WATCH"
LEADER_WATCH_MORE: Final = b"REDAN.LEADER.WATCH.MORE"
LEADER_UNWATCH: Final = b"REDAN.LEADER.UNWATCH"
ON_LEADER: Final = b"L"
"""The end of the name of a watch that is not replicated. All other names end with a digit."""
FIRST_WATCHES: Final = (WATCH, LEADER_WATCH)
WATCHES: Final = (*FIRST_WATCHES, WATCH_MORE, LEADER_WATCH_MORE)
COMMANDS_AT: Final = 2
"""Position of the first command's length."""

command = CommandGroup()


class Whole(Sequence[bytes]):
    """The arguments of a REDAN.EXEC, flattened only on demand."""

    __slots__ = ("_args", "inside", "name", "watch")

    def __init__(self, name: bytes, watch: bytes, inside: list[Args]) -> None:
        self.name = name
        self.watch = watch
        self.inside = inside
        self._args: list[bytes] = []

    @property
    def args(self) -> list[bytes]:
        """The flat list of all arguments."""
        if not self._args:
            args = self._args = [self.name, self.watch]
            for command in self.inside:
                args.append(b"%d" % len(command))
                args += command
        return self._args

    def encoded(self) -> bytes:
        """Return it as RESP. Hot path."""
        return encode_commands([self.args])

    def __len__(self) -> int:
        return COMMANDS_AT + len(self.inside) + sum(map(len, self.inside))

    @overload
    def __getitem__(self, at: int) -> bytes: ...
    @overload
    def __getitem__(self, at: slice) -> list[bytes]: ...
    def __getitem__(self, at: int | slice) -> bytes | list[bytes]:
        return self.name if at == 0 else self.watch if at == 1 else self.args[at]

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.args)


def commands_in(args: Args) -> list[Args]:
    """Return the commands inside."""
    if type(args) is Whole:
        return args.inside
    return commands_from(args, COMMANDS_AT)


def uses_leader_watch(spec: CommandSpec, args: Args) -> bool:
    """Return whether an admitted command is about a watch that only the leader has."""
    return spec.group == "transactions" and spec.is_data and args[1].endswith(ON_LEADER)


def with_watch(args: Args, name: bytes) -> list[bytes]:
    """Return a relayed WATCH or EXEC for the watch on the leader that has a name."""
    command = args[0]
    # A node of 0.7.0 relays the replicated commands until it knows this shard's feature level.
    if command in WATCHES:
        command = LEADER_WATCH if command in FIRST_WATCHES else LEADER_WATCH_MORE
    return [command, name, *args[2:]]


def without_watch(args: Args) -> Whole:
    """Return an EXEC that runs whatever has changed."""
    return Whole(args[0], b"", commands_in(args))


def _run_if_unchanged(context: Context, args: Args, call_all: Callable[[list[Args]], Reply]) -> Reply:
    name = args[1]
    if not name:
        return call_all(commands_in(args))
    if args[0] != EXEC.reading:
        is_intact = context.tables.of(WatchTable).end(name, context.databases)
        return call_all(commands_in(args)) if is_intact else NULL_ARRAY
    watches = context.leader_watches
    reply = call_all(commands_in(args)) if watches.is_intact(name, context.databases) else NULL_ARRAY
    # Not earlier, because a read that has to wait for an entry starts over.
    watches.forget([name])
    return reply


def run(context: Context, args: Args) -> Reply:
    """Run the commands inside, unless a watched key was changed."""
    return _run_if_unchanged(context, args, context.call_all)


def start(context: Context, args: Args) -> Reply:
    """Like ``run``, but long reads only copy their collections."""
    return _run_if_unchanged(context, args, context.start_all)


def run_scripted(context: Context, args: Args) -> Several:
    """Return the commands to run one by one on a draft."""
    replies: list[Reply] = []
    if args[1].endswith(ON_LEADER):
        # It has failed the check, or else the caller would have taken the name out.
        return Several([], replies, NULL_ARRAY, [])
    writes: list[Args] = [[UNWATCH, args[1]]] if args[1] else []
    if args[1] and not context.tables.of(WatchTable).end(args[1], context.databases):
        return Several([], replies, NULL_ARRAY, writes)
    return Several(commands_in(args), replies, replies, writes)


def _as_watch(args: Args) -> list[Args]:
    return [[b"WATCH", *args[2:]]]


@command.internal(WATCH, -3, "write", counts_as=b"WATCH", positions=KeySpec(2, -1), shown_as=_as_watch, changes=no_keys)
def watch(context: Context, args: Args) -> Reply:
    """Watch keys of the database."""
    context.tables.of(WatchTable).watch(args[1], context.db, args[2:])
    return OK


@command.internal(
    WATCH_MORE, -3, "write", counts_as=b"WATCH", positions=KeySpec(2, -1), shown_as=_as_watch, changes=no_keys
)
def watch_more(context: Context, args: Args) -> Reply:
    """Add keys to a watch. A dropped watch stays dropped, so its EXEC fails: its keys may have changed."""
    return watch(context, args) if args[1] in context.tables.of(WatchTable) else OK


@command.internal(UNWATCH, -2, "write", changes_only_tables=True, changes=no_keys)
def unwatch(context: Context, args: Args) -> Reply:
    """End watches."""
    names = dict.fromkeys(args[1:]) if context.tables.level >= UNWATCH_TAKES_DUPLICATES else args[1:]
    context.tables.of(WatchTable).forget(names)
    return OK


@command.internal(UNWATCH_ALL, 3, "write", changes=no_keys)
def unwatch_all(context: Context, args: Args) -> Reply:
    """End the watches of a node, except those of its current process."""
    context.tables.of(WatchTable).forget_others(args[1], args[2])
    return OK


_ON_LEADER: Final[Fields] = {"group": "transactions", "quick": True}
_WATCH_ON_LEADER: Final[Fields] = {**_ON_LEADER, "positions": KeySpec(2, -1), "shown_as": _as_watch}


@command.internal(LEADER_WATCH, -3, "readonly", counts_as=b"WATCH", **_WATCH_ON_LEADER)
def leader_watch(context: Context, args: Args) -> Reply:
    """Watch keys of the database on this node."""
    context.leader_watches.watch(args[1], context.db, args[2:])
    return OK


@command.internal(LEADER_WATCH_MORE, -3, "readonly", counts_as=b"WATCH", **_WATCH_ON_LEADER)
def leader_watch_more(context: Context, args: Args) -> Reply:
    """Add keys to a watch, unless it began on an earlier leader."""
    return leader_watch(context, args) if args[1] in context.leader_watches else OK


@command.internal(LEADER_UNWATCH, -2, "readonly", **_ON_LEADER)
def leader_unwatch(context: Context, args: Args) -> Reply:
    """End watches on this node."""
    context.leader_watches.forget(dict.fromkeys(args[1:]))
    return OK


def composed(watch: bytes, specs: Iterable[CommandSpec], commands: list[Args], *, needs_draft: bool = False) -> Whole:
    """Return the REDAN.EXEC that runs ``commands``, whose specs are ``specs``. Hot path."""
    return Whole(EXEC.scripted if needs_draft else EXEC.name_for(set(specs)), watch, commands)


@command.derived
def _specs(table: CommandTable) -> Iterable[CommandSpec]:
    fields = transaction_fields(table, commands_in) | {"changes": lambda args: table.changed_keys(commands_in(args))}
    return EXEC.specs(run, run_scripted, -2, start, group="transactions", **fields).values()

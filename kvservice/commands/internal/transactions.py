"""Transactions in the log: the internal command that EXEC becomes, and those of Redis WATCH.

In the log: REDAN.EXEC <name of a watch or empty> <n> <n arguments> <n> <n arguments> …, one RESP array. The name is
REDAN.EXEC.GROWING if a command inside may need memory. Two variants never enter the log: REDAN.EXEC.READING, if no
command writes and no key is watched; and REDAN.EXEC.SCRIPTED, if a command runs Lua, whose writes are logged instead.

REDAN.WATCH <name> <key> … starts a watch or adds keys to it; REDAN.WATCH.MORE adds keys only to an existing watch.
REDAN.UNWATCH <name> … ends watches. REDAN.UNWATCH.ALL <prefix> <prefix> ends the watches whose names start with the
first prefix and not with the second.

Guarantees: the commands run in order, with one timestamp, and no other client's command runs between them. A command
that fails puts its error into the reply, and the rest still run. If a watched key was changed, none runs and the reply
is the null array.
Leaves to the caller: checking that the commands are known data commands with a valid arity (dispatch/clients/multi).
Reference: the Redis command pages of MULTI, EXEC and WATCH.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, overload

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.nested import Several, Variants, commands_from, transaction_fields
from kvservice.protocol.encoding import encode_command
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
COMMANDS_AT: Final = 2
"""Position of the first command's length."""

command = CommandGroup()


class Whole(Sequence[bytes]):
    """The arguments of a REDAN.EXEC, flattened only on demand, which the fast path never does."""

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


def run(context: Context, args: Args) -> Reply:
    """Run the commands inside, unless a watched key was changed."""
    if args[1] and not context.tables.of(WatchTable).end(args[1], context.databases):
        return NULL_ARRAY
    return context.call_all(commands_in(args))


def start(context: Context, args: Args) -> Reply:
    """Like ``run``, but long reads only copy their collections."""
    if args[1] and not context.tables.of(WatchTable).end(args[1], context.databases):
        return NULL_ARRAY
    return context.start_all(commands_in(args))


def run_scripted(context: Context, args: Args) -> Several:
    """Return the commands to run one by one, because one of them runs Lua."""
    replies: list[Reply] = []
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


name_for: Final = EXEC.name_for


def composed(watch: bytes, specs: Iterable[CommandSpec], commands: list[Args]) -> Whole:
    """Return the REDAN.EXEC that runs ``commands``, whose specs are ``specs``. Hot path."""
    return Whole(name_for(set(specs), is_watching=bool(watch)), watch, commands)


def encoded(args: Whole, raw: bytes) -> bytes:
    """Encode a REDAN.EXEC as RESP. ``raw`` is the RESP of the commands inside, or empty. Hot path.

    Rewriting each array header in ``raw`` into the argument that gives the command's length takes a tenth of the time
    of encoding anew. The headers are found by their ``*``, so this works only if no argument contains one.
    """
    inside = args.inside
    if not raw or args.watch or raw.count(b"*") != len(inside):
        return encode_command(args)
    lengths = [*map(len, inside)]
    count = COMMANDS_AT + len(inside) + sum(lengths)
    if max(lengths) < 10:
        within = raw.replace(b"*", b"$1\r\n")
    else:
        within = b"".join([b"$%d\r\n%b" % (command.index(b"\r"), command) for command in raw.split(b"*")[1:]])
    return b"*%d\r\n$%d\r\n%b\r\n$0\r\n\r\n%b" % (count, len(args.name), args.name, within)


@command.derived
def _specs(table: CommandTable) -> Iterable[CommandSpec]:
    fields = transaction_fields(table, commands_in) | {"changes": lambda args: table.changed_keys(commands_in(args))}
    return EXEC.specs(run, run_scripted, -2, start, group="transactions", **fields).values()

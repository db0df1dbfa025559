"""Commands that are made of others: how these stand in the log, and what dispatch needs to know of them.

Layout: <n> <n arguments> <n> <n arguments> …, behind whatever else the command has.

Guarantees: what bounds a value holds for all commands together.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import chain
from typing import Final, NamedTuple, cast

from kvservice.errors import RequestError
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args, CommandSpec, CommandTable, Handler, flags
from kvservice.state_machine.context import Context
from replication.feature_level import OLDEST_LEVEL

ANY_LENGTH: Final = 1 << 60

Cut = Callable[[Args], list[Args]]
"""Returns the commands inside a command."""


class Several(NamedTuple):
    """What a command has to do that holds scripts or runs beside one: each command inside runs by itself."""

    commands: list[Args]
    replies: list[Reply]
    """Takes the replies of the commands."""
    reply: Reply
    """Of the whole; ``replies`` are in it."""
    writes: list[Args]
    """What is logged besides."""
    settle: Callable[[], tuple[Reply, list[Args]]] | None = None
    """Called when all commands have run: returns the reply of the whole, and writes that are logged behind theirs."""


def commands_from(args: Args, start: int) -> list[Args]:
    """Return the commands that stand from a position on."""
    commands: list[Args] = []
    at, end = start, len(args)
    while at < end:
        after = at + 1 + int(args[at])
        commands.append(args[at + 1 : after])
        at = after
    return commands


class Inside:
    """What the rows need to know of the commands inside."""

    def __init__(self, table: CommandTable, cut: Cut, other_keys: Callable[[Args], Sequence[bytes]]) -> None:
        self._spec_for = table.spec_for
        self._cut = cut
        self._other_keys = other_keys

    def _specs_for(self, commands: list[Args]) -> list[CommandSpec]:
        """Return the row of each command; one of a container is looked for each time."""
        known: dict[bytes, CommandSpec] = {}
        specs: list[CommandSpec] = []
        for command in commands:
            spec = known.get(command[0])
            if spec is None:
                spec = self._spec_for(command)
                if "|" not in spec.name:
                    known[command[0]] = spec
            specs.append(spec)
        return specs

    def keys_of(self, args: Args) -> Sequence[bytes]:
        """Return the keys of all commands inside, and those that are only looked at."""
        commands = self._cut(args)
        keys = [spec.keys_of(command) for spec, command in zip(self._specs_for(commands), commands, strict=True)]
        return [*self._other_keys(args), *chain.from_iterable(keys)]

    def level_of(self, args: Args) -> int:
        """Return the highest feature level of the commands inside."""
        return max([spec.level for spec in set(self._specs_for(self._cut(args)))], default=OLDEST_LEVEL)

    def check_growth(self, args: Args, length_of: Callable[[bytes], int], bytes_max: int) -> None:
        """Look at each command as if those before it had run: together they may make a value too long."""
        commands = self._cut(args)
        find = self._spec_for
        if not any(find(one).check_growth for one in {command[0]: command for command in commands}.values()):
            return
        lengths: dict[bytes, int] = {}

        def length_by_then(key: bytes) -> int:
            return lengths[key] if key in lengths else length_of(key)

        for command in commands:
            spec = find(command)
            if not spec.is_write:
                continue
            sent = max(map(len, command))
            for key in spec.keys_of(command):
                bound = length_by_then(key) + (sent if spec.check_growth is not None else 0)
                while bound < bytes_max and not _fits(spec, command, length_by_then, bound):
                    bound *= 2
                if bound >= bytes_max and not _fits(spec, command, length_by_then, bytes_max):
                    assert spec.check_growth is not None
                    spec.check_growth(command, length_by_then, bytes_max)
                lengths[key] = min(max(bound, sent), bytes_max)


def specs_of(
    table: CommandTable,
    names: tuple[bytes, bytes, bytes, bytes],
    run: Handler,
    run_scripted: Callable[[Context, Args], Several],
    cut: Cut,
    group: str = "generic",
    other_keys: Callable[[Args], Sequence[bytes]] = lambda _args: (),
) -> list[CommandSpec]:
    """Return the rows of a command made of those of ``table``: it writes, may need memory, only reads, or runs Lua."""
    inside = Inside(table, cut, other_keys)
    scripted = cast(Handler, run_scripted)
    return [
        CommandSpec(
            name.decode().lower(), scripted if name is names[3] else run, -2, flags(words), group=group,
            find_keys=inside.keys_of, quick=False, level=2,
            check_growth=inside.check_growth, counts_as=table.by_name[b"EXEC"], inside=cut, find_level=inside.level_of,
            is_script=name is names[3], take_apart=run_scripted,
        )
        for name, words in zip(names, ("write", "write denyoom", "readonly", ""), strict=True)
    ]  # fmt: skip


def _fits(spec: CommandSpec, command: Args, length_of: Callable[[bytes], int], bytes_max: int) -> bool:
    """Tell whether a command makes no value longer than that; one that will fail makes none."""
    if spec.check_growth is None:
        return True
    try:
        spec.check_growth(command, length_of, bytes_max)
    except RequestError:
        try:
            spec.check_growth(command, length_of, ANY_LENGTH)
        except RequestError:
            return True
        return False
    return True

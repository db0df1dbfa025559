"""Wrappers: internal commands that run other commands (EXEC, TXN, ONCE, and the waits of blocking commands).

Dispatch routes a command by the fixed flags of its spec, without parsing its arguments. A wrapper's flags depend on the
commands inside, so its name in the log records them: ``Variants`` computes a suffix from the wrapped commands, and
``wrapping`` appends the name of the one wrapped command. Released nodes read these names, so they must not change.

Layout of a list of commands: <n> <n arguments> <n> <n arguments> …, after the wrapper's own arguments.

Guarantees: the limit on the length of a value holds for the wrapped commands together.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple, cast

from kvservice.errors import NotWithShards, RequestError
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import ONE_KEY, Args, ChangeFinder, CommandSpec, CommandTable, Handler, flags
from kvservice.state_machine.context import Context
from replication.feature_level import OLDEST_LEVEL

ANY_LENGTH: Final = 1 << 60
TAKE_VALUE_ALONG: Final = ("copy", "rename", "renamenx")
"""The commands that put the value of their first key at their second one."""

Cut = Callable[[Args], list[Args]]
"""Returns the commands that a wrapper contains."""


class Several(NamedTuple):
    """A wrapper taken apart, because it contains a script or runs next to one: its commands run one by one."""

    commands: list[Args]
    replies: list[Reply]
    """The caller appends the reply of each command."""
    reply: Reply
    """The wrapper's reply, which contains ``replies``."""
    writes: list[Args]
    """Further writes for the log."""
    settle: Callable[[bool, int], tuple[Reply, list[Args]]] | None = None
    """Called when all commands have run, with whether they have written, and the longest argument that may be logged.

    Returns the wrapper's reply, and writes to log after those of the commands. A RedanError undoes the commands.
    """


def commands_from(args: Args, start: int) -> list[Args]:
    """Return the commands encoded in ``args`` from position ``start`` on."""
    commands: list[Args] = []
    at, end = start, len(args)
    while at < end:
        after = at + 1 + int(args[at])
        commands.append(args[at + 1 : after])
        at = after
    return commands


class Inside:
    """Computes the keys, feature level and growth of a wrapper from the commands that it contains."""

    def __init__(self, table: CommandTable, cut: Cut, other_keys: Callable[[Args], Sequence[bytes]]) -> None:
        self._spec_for = table.spec_for
        self._cut = cut
        self._other_keys = other_keys

    def _specs_for(self, commands: list[Args]) -> list[CommandSpec]:
        """Return the spec of each command. Subcommands are not cached, because they share their first word."""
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
        """Return the keys of all commands inside, and the keys that the wrapper only compares."""
        commands = self._cut(args)
        specs = self._specs_for(commands)
        keys = [*self._other_keys(args)]
        with_one_key = {spec for spec in set(specs) if spec.find_keys is None and spec.keys == ONE_KEY}
        for spec, command in zip(specs, commands, strict=True):
            keys += command[1:2] if spec in with_one_key else spec.keys_of(command)
        return keys

    def slot_keys_of(self, args: Args) -> Sequence[bytes]:
        """Like ``keys_of``, for the keys that decide the shard. Raise NotWithShards."""
        commands = self._cut(args)
        keys = [*self._other_keys(args)]
        for spec, command in zip(self._specs_for(commands), commands, strict=True):
            try:
                keys += spec.slot_keys_of(command)
            except NotWithShards:
                raise
            except RequestError:
                # A malformed command fails by itself, and must not hide the keys of the others.
                continue
        return keys

    def level_of(self, args: Args) -> int:
        """Return the highest feature level of the commands inside."""
        commands = self._cut(args)
        return max(map(CommandSpec.level_for, self._specs_for(commands), commands), default=OLDEST_LEVEL)

    def check_growth(self, args: Args, length_of: Callable[[bytes], int], bytes_max: int) -> None:
        """Check each command as if the earlier ones had run: together they may make a value too long."""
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
            if spec.name in TAKE_VALUE_ALONG and len(command) > 2:
                # If it fails, the destination keeps its own value.
                lengths[command[2]] = max(map(length_by_then, command[1:3]))
                continue
            sent = max(map(len, command))
            for key in spec.keys_of(command):
                # check_growth only says whether a limit holds, so find an upper bound of the new length by doubling.
                bound = length_by_then(key) + (sent if spec.check_growth is not None else 0)
                while bound < bytes_max and not _fits(spec, command, length_by_then, bound):
                    bound *= 2
                if bound >= bytes_max and not _fits(spec, command, length_by_then, bytes_max):
                    assert spec.check_growth is not None
                    spec.check_growth(command, length_by_then, bytes_max)
                lengths[key] = min(max(bound, sent), bytes_max)


class Variants:
    """The four names of a wrapper, one for each set of flags that the wrapped commands can give it."""

    def __init__(self, name: bytes) -> None:
        self.writing = name
        self.growing = name + b".GROWING"
        self.reading = name + b".READING"
        self.scripted = name + b".SCRIPTED"

    def name_for(self, specs: Iterable[CommandSpec], *, is_write: bool = False) -> bytes:
        """Return the name for these wrapped commands. With ``is_write``, it is a write even if all only read."""
        name = self.writing if is_write else self.reading
        for spec in specs:
            if spec.is_script:
                return self.scripted
            if spec.deny_oom:
                name = self.growing
            elif spec.is_write and name == self.reading:
                name = self.writing
        return name

    def specs(
        self, run: Handler, take_apart: Callable[[Context, Args], Several], arity: int, start: Handler | None = None,
        **fields: Any,
    ) -> dict[bytes, CommandSpec]:  # fmt: skip
        """Return the spec of each name. The scripted variant runs nothing itself: it returns its commands."""
        words = {self.writing: "write", self.growing: "write denyoom", self.reading: "readonly", self.scripted: ""}
        return {
            name: CommandSpec(
                name.decode().lower(), cast(Handler, take_apart) if name == self.scripted else run, arity,
                flags(words[name]), quick=False, is_script=name == self.scripted, take_apart=take_apart,
                start=None if name == self.scripted else start, **fields,
            )
            for name in words
        }  # fmt: skip


def wrapping(prefix: bytes, inner: CommandSpec, run: Handler, arity: int, **fields: Any) -> CommandSpec:
    """Return the spec of the wrapper around one command, with that command's flags, level and statistics."""
    inherited: dict[str, Any] = {"flags": inner.flags, "group": inner.group, "level": inner.level, "counts_as": inner}
    return CommandSpec(prefix.decode().lower() + inner.name, run, arity, quick=False, **(inherited | fields))


def changes_from(position: int, table: CommandTable) -> ChangeFinder:
    """Return the field ``changes`` of a wrapper around the one command at ``position``."""
    return lambda args: table.changed_keys([args[position:]])


def transaction_fields(
    table: CommandTable, cut: Cut, other_keys: Callable[[Args], Sequence[bytes]] = lambda _args: ()
) -> dict[str, Any]:
    """Return the fields that EXEC and TXN share: keys, level and growth all come from the wrapped commands."""
    inside = Inside(table, cut, other_keys)
    return {
        "find_keys": inside.keys_of, "check_growth": inside.check_growth, "find_level": inside.level_of, "inside": cut,
        "slot_keys": inside.slot_keys_of, "counts_as": table.by_name[b"EXEC"],
        "shown_as": lambda args: [[b"MULTI"], *cut(args), [b"EXEC"]],
    }  # fmt: skip


def _fits(spec: CommandSpec, command: Args, length_of: Callable[[bytes], int], bytes_max: int) -> bool:
    """Return whether a command keeps its values within ``bytes_max``. A command that fails anyway does."""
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

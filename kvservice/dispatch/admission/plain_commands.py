"""What a command's spec alone says about its admission. dispatch/admission/shortcuts adds the node and the session.

A *plain* command is admitted by its name, its number of arguments and its keys, and is never long. A command that
``needs_check`` is batched too, but only after a look at the values that it names.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from kvservice.commands.internal.request_ids import COMMAND_AT
from kvservice.protocol.table import MANY_ARGUMENTS, Args, CommandSpec, CommandTable

USES_OF_KEYS: Final = ("object|freq", "object|idletime")
NOT_PLAIN_IN_SCRIPTS: Final = ("select", "sort", "sort_ro")


def why_not_batched(spec: CommandSpec) -> str | None:
    """Return why the compiled RESP front leaves every call of a command or subcommand to Python, or None."""
    if not spec.is_data or spec.runs_as:
        return "it is about the node or the connection"
    if spec.subcommands:
        return "only its subcommands run"
    if spec.is_script:
        return "it runs Lua, on the leader and between two entries"
    if spec.group == "scripting":
        return "it is about the scripts and libraries, which the Lua engine follows"
    if spec.uses_index or spec.needs_order:
        return "it may have to wait for an index"
    if spec.is_write and not (spec.keys.first or spec.find_keys or spec.channels):
        return "it changes whole databases"
    if not (spec.needs_leader or spec.is_quick):
        return "it uses no data, and takes long"
    if spec.name == "restore":
        return "it may replace the table of the uses of keys, which a running batch has borrowed"
    if spec.name in USES_OF_KEYS:
        return "only the leader learns of every use of a key"
    return None


def waits_for_batches(spec: CommandSpec) -> bool:
    """Return whether a command can share an entry with its neighbours only if none of them is batched."""
    return spec.is_script or spec.name == "select" or spec.name.endswith("subscribe")


def contains(table: CommandTable, spec: CommandSpec, args: Args, is_wanted: Callable[[CommandSpec], bool]) -> bool:
    """Return whether a command, or one that it wraps, is wanted."""
    if spec.take_apart is None:
        return is_wanted(spec)
    if spec.inside is not None:
        return table.may_have(spec.inside(args), is_wanted)
    command = args[COMMAND_AT:]
    return contains(table, table.spec_for(command), command, is_wanted)


def is_allowed_at(spec: CommandSpec, level: int) -> bool:
    """Return whether a feature level allows a command with all of its options."""
    return spec.level_of_any_call <= level


def is_plain(spec: CommandSpec, level: int) -> bool:
    """Return whether a command is plain, as long as it has at most ``fast_path_args_max`` arguments."""
    # An audited command must not share a session with those of other clients.
    if spec.audit is not None and not spec.audit.only_many_keys:
        return False
    return spec.takes_fast_path and spec.sizes_after is None and not spec.needs_order and is_allowed_at(spec, level)


def is_plain_in_script(spec: CommandSpec, level: int) -> bool:
    """Return whether a script may call a command if its arity, size, keys and memory are in order.

    The function of a command checks the level of its options itself.
    """
    has_own_checks = spec.subcommands or spec.check_growth or spec.blocking or spec.uses_index or spec.runs_as
    is_special = has_own_checks or "noscript" in spec.flags or spec.name in NOT_PLAIN_IN_SCRIPTS
    return spec.is_data and not is_special and spec.level <= level


def needs_check(spec: CommandSpec) -> bool:
    """Return whether the stored values decide if a command is refused, has to wait for memory, or is long."""
    return _may_grow(spec) or (spec.begin is not None and spec.begins_from <= spec.fast_path_args_max)


def is_checked_by_leader(table: CommandTable, spec: CommandSpec, args: Args) -> bool:
    """Return whether the leader must see a write, to check the sizes of values or to run it ahead."""
    return any(_may_grow(inner) or len(command) >= MANY_ARGUMENTS for inner, command in unwrapped(table, spec, args))


def _may_grow(spec: CommandSpec) -> bool:
    return spec.check_growth is not None or spec.sizes_after is not None or spec.makes_collection


def unwrapped(table: CommandTable, spec: CommandSpec, args: Args) -> Iterator[tuple[CommandSpec, Args]]:
    """Yield the commands inside a transaction or a write with a request id, or else the command itself."""
    if spec.take_apart is None:
        yield spec, args
        return
    for command in [args[COMMAND_AT:]] if spec.inside is None else spec.inside(args):
        yield from unwrapped(table, table.spec_for(command), command)

"""What to type instead of a command that belongs to another group, to redis-cli or to etcdctl."""

from collections.abc import Mapping
from typing import Final

from kvservice.cli.command_table import LazyCommands

_INSTEAD: Final = {
    "keys ls list": "ctl scan PATTERN",
    "delete rm": "ctl del KEY",
    "member nodes": "ctl members",
    "health endpoint alarm alarms": "ctl status",
    "move-leader": "ctl transfer",
    "cli shell repl": "ctl exec",
    "start run server": "serve",
}
INSTEAD: Final[Mapping[str, str]] = {name: command for names, command in _INSTEAD.items() for name in names.split()}


def advice_on_command(group: str, typed: str) -> str | None:
    """Return the command that is meant by an unknown one in `redan` or `redan ctl`, or None."""
    name = typed.lower()
    if name in INSTEAD:
        return f"use `redan {INSTEAD[name]}`"
    if name in LazyCommands("ctl"):
        return f"use `redan ctl {name}`"
    from kvservice.node.commands.registry import TABLE  # Late, because it imports every Redis command.

    meant = [f"`redan {name}`"] if name in LazyCommands("redan") else []
    if name.isascii() and TABLE.find(name.encode()) is not None and (group == "ctl" or not meant):
        meant.append(f"`redan ctl exec {name.upper()}`")
    return f"use {' or '.join(meant)}" if meant else None

"""The commands of `redan` and `redan ctl`. Each is imported and built only when it is run or listed.

Typer would build the parser of every command before it runs one, which takes far longer than a call to a node.
"""

from collections import UserDict
from importlib import import_module
from typing import Any, Final

from typer import Typer
from typer.main import get_command_name, get_group

COMMANDS: Final = {
    "redan": {
        "program": "serve dev recover reset-admin simulate version verify log help completion config ctl",
        "backup": "backup restore backups",
        "migration": "import export",
    },
    "ctl": {
        "ctl": "status members add promote remove transfer snapshot",
        "keys": "get put set del scan show",
        "execute": "exec",
        "locks": "lock",
        "ranges": "range",
        "changes": "watch",
        "txn": "txn",
        "repair": "diff repair",
        "leases": "lease",
        "shards": "shard",
    },
}
"""For each group, the modules of this package and what the ``app`` of each defines, in the order of the help."""


class LazyCommands(UserDict[str, Any]):
    """The commands of a group by name. ``data`` holds the name of a command's module until the command is built."""

    def __init__(self, group: str) -> None:
        super().__init__({name: module for module, names in COMMANDS[group].items() for name in names.split()})

    def __getitem__(self, name: str) -> Any:
        """Return a command, and build it on first use."""
        if isinstance(module := self.data[name], str):
            app, part = import_module(f"kvservice.cli.{module}").app, Typer()
            part.registered_groups = [group for group in app.registered_groups if group.name == name]
            for command in app.registered_commands:
                if name == (command.name or get_command_name(command.callback.__name__)):
                    part.registered_commands.append(command)
            self.data[name] = get_group(part).commands[name]
        return self.data[name]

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
        "log_time": "set-time-back",
        "leases": "lease",
        "shards": "shard",
    },
}
"""For each group, the modules of this package and what the ``app`` of each defines."""

HELP_SECTIONS: Final = {
    "redan": {
        "Everyday commands": "serve dev ctl config",
        "Backup and migration": "backup backups restore import export",
        "Diagnosis and recovery": "verify log recover reset-admin simulate",
        "About this program": "help version completion",
    },
}
"""The headings in a group's help, with their commands. Other groups have one list, in the order of COMMANDS."""


class LazyCommands(UserDict[str, Any]):
    """The commands of a group by name. ``data`` holds the name of a command's module until the command is built."""

    def __init__(self, group: str) -> None:
        modules = _by_command(COMMANDS[group])
        self._sections = _by_command(HELP_SECTIONS.get(group, {}))
        super().__init__({name: modules[name] for name in [*self._sections, *modules]})

    def __getitem__(self, name: str) -> Any:
        """Return a command, and build it on first use."""
        if isinstance(module := self.data[name], str):
            app, part = import_module(f"kvservice.cli.{module}").app, Typer()
            part.registered_groups = [group for group in app.registered_groups if group.name == name]
            for command in app.registered_commands:
                if name == (command.name or get_command_name(command.callback.__name__)):
                    part.registered_commands.append(command)
            self.data[name] = get_group(part).commands[name]
            self.data[name].rich_help_panel = self._sections.get(name)
        return self.data[name]


def _by_command(table: dict[str, str]) -> dict[str, str]:
    return {name: key for key, names in table.items() for name in names.split()}

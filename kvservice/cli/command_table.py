"""The commands of `redan` and `redan ctl`. The module of each is imported only when it is run or listed."""

from collections import UserDict
from importlib import import_module
from typing import Any, Final

COMMANDS: Final = {
    "redan": {
        "serve": "serve config",
        "program": "dev recover reset-admin simulate version verify log help completion ctl",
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
    """The commands of a group by name. ``data`` holds the name of each command's module."""

    def __init__(self, group: str) -> None:
        modules = {name: module for module, names in COMMANDS[group].items() for name in names.split()}
        order = " ".join(HELP_SECTIONS.get(group, {}).values()).split()
        super().__init__({name: modules[name] for name in [*order, *modules]})

    def __getitem__(self, name: str) -> Any:
        """Return a command."""
        return import_module(f"kvservice.cli.{self.data[name]}").app.commands[name]

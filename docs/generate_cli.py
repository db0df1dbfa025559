"""Generates the commands of docs/reference/cli.md from their parsers.

It reads the declarations instead of the formatted help, which depends on the terminal and on the version of Python.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from textwrap import fill
from typing import Any, Final

import click

from kvservice.cli.connection import CONNECTION_SECTION
from kvservice.cli.options import Option
from kvservice.cli.program import program

SHARED_USES_MIN: Final = 5
"""An option that this many commands declare alike is described only once."""


def parts() -> dict[str, str]:
    """Return the shared options, and a section for each command."""
    commands = dict(_commands(program, "redan"))
    options = [(option, _item(option)) for command in commands.values() for option in _options(command)]
    connection = dict.fromkeys(item for option, item in options if option.section == CONNECTION_SECTION)
    shared: dict[str, str] = {}
    flags = {item: option.opts[-1] for option, item in options}
    for item, uses in Counter(item for _, item in options if item not in connection).most_common():
        if uses >= SHARED_USES_MIN:
            shared.setdefault(flags[item], item)
    blocks = ["## Connection options", "Every command that connects to a node takes these.", "\n".join(connection)]
    blocks += ["## Shared options", "A command takes these if its section names them.", "\n".join(shared.values())]
    for name, command in commands.items():
        blocks += _section(name, command, shared)
    return {"commands": "\n\n".join(filter(None, blocks)) + "\n"}


def _commands(group: Any, prefix: str) -> Iterator[tuple[str, Any]]:
    for name, command in getattr(group, "commands", {}).items():
        if not command.hidden:
            yield f"{prefix} {name}", command
            yield from _commands(command, f"{prefix} {name}")


def _options(command: Any) -> list[Any]:
    return [each for each in command.params if isinstance(each, Option)]


def _section(name: str, command: Any, shared: dict[str, str]) -> Iterator[str]:
    synopsis, items, flags = [], [], []
    for parameter in command.params:
        item = _item(parameter)
        if not isinstance(parameter, Option):
            synopsis += parameter.get_usage_pieces(click.Context(command))
        if item in shared.values():
            flags.append(f"`{parameter.opts[-1]}`")
        elif parameter.help and getattr(parameter, "section", "") != CONNECTION_SECTION:
            items.append(item)
    if flags:
        items.append(f"- Shared: {', '.join(flags)}")
    yield f"{'#' * len(name.split())} {name}"
    if synopsis:
        yield f"`{name} {' '.join(synopsis)}`"
    yield from map(_wrapped, command.help.split("\n\n"))
    yield "\n".join(items)


def _item(parameter: Any) -> str:
    if not isinstance(parameter, Option):
        return _wrapped(f"- `{parameter.human_readable_name.strip('[]')}`: {parameter.help}", "  ")
    form = f"{', '.join(parameter.opts)} {parameter.metavar or ''}".strip()
    text = f"- `{form}`: {parameter.help}"
    if parameter.required:
        text += " Required."
    elif parameter.show_default:
        text += f" Default: {parameter.default}."
    if parameter.envvar:
        text += f" Variable: `{parameter.envvar}`."
    return _wrapped(text, "  ")


def _wrapped(text: str, indent: str = "") -> str:
    return fill(" ".join(text.split()), 120, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)

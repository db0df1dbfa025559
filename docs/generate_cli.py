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

SHARED_USES_MIN: Final = 4
"""An option or argument that this many commands declare alike is described only once."""
REPEATED_WORDS_MAX: Final = 6
"""A longer description of any other option stands once, and later commands link to it."""


def parts() -> dict[str, str]:
    """Return the shared options, and a section for each command."""
    commands = dict(_commands(program, "redan"))
    options = [(option, _item(option)) for command in commands.values() for option in _options(command)]
    connection = dict.fromkeys(item for option, item in options if option.section == CONNECTION_SECTION)
    named = Counter(
        (_name(each), _item(each))
        for command in commands.values()
        for each in command.params
        if each.help and _item(each) not in connection
    )
    shared: dict[str, str] = {}
    for (name, item), uses in named.most_common():
        if uses >= SHARED_USES_MIN:
            shared.setdefault(name, item)
    blocks = ["## Connection options", "Every command that connects to a node takes these.", "\n".join(connection)]
    blocks += ["## Shared options", "A command takes these if its section names them.", "\n".join(shared.values())]
    first_uses: dict[str, str] = {}
    for name, command in commands.items():
        blocks += _section(name, command, shared, first_uses)
    return {"commands": "\n\n".join(filter(None, blocks)) + "\n"}


def _commands(group: Any, prefix: str) -> Iterator[tuple[str, Any]]:
    for name, command in getattr(group, "commands", {}).items():
        if not command.hidden:
            yield f"{prefix} {name}", command
            yield from _commands(command, f"{prefix} {name}")


def _options(command: Any) -> list[Any]:
    return [each for each in command.params if isinstance(each, Option)]


def _name(parameter: Any) -> str:
    return str(parameter.opts[-1] if isinstance(parameter, Option) else parameter.human_readable_name.strip("[]"))


def _section(name: str, command: Any, shared: dict[str, str], first_uses: dict[str, str]) -> Iterator[str]:
    synopsis, items, flags = [], [], []
    for parameter in command.params:
        item = _item(parameter)
        if not isinstance(parameter, Option):
            synopsis += parameter.get_usage_pieces(click.Context(command))
        if item in shared.values():
            flags.append(f"`{_name(parameter)}`")
        elif parameter.help and getattr(parameter, "section", "") != CONNECTION_SECTION:
            first = first_uses.setdefault(parameter.help, name)
            if first != name and len(parameter.help.split()) > REPEATED_WORDS_MAX:
                item = _item(parameter, f"As for [{first.removeprefix('redan ')}](#{first.replace(' ', '-')}).")
            items.append(item)
    if flags:
        items.append(f"- Shared: {', '.join(flags)}")
    yield f"{'#' * len(name.split())} {name}"
    if synopsis:
        yield f"`{name} {' '.join(synopsis)}`"
    yield from map(_wrapped, command.help.split("\n\n"))
    yield "\n".join(items)


def _item(parameter: Any, says: str = "") -> str:
    says = says or parameter.help
    if not isinstance(parameter, Option):
        return _wrapped(f"- `{_name(parameter)}`: {says}", "  ")
    form = f"{', '.join(parameter.opts)} {parameter.metavar or ''}".strip()
    text = f"- `{form}`: {says}"
    if parameter.required:
        text += " Required."
    elif parameter.show_default:
        text += f" Default: {parameter.default}."
    if parameter.envvar:
        text += f" Variable: `{parameter.envvar}`."
    return _wrapped(text, "  ")


def _wrapped(text: str, indent: str = "") -> str:
    return fill(" ".join(text.split()), 120, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)

"""Declares options in the common style, and the types of values that several commands take.

Guarantees: the help shows `--timeout DURATION` and `--output table|json`, with default and variable, but no ranges.
    Every option and argument that takes a duration accepts the same text.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from pathlib import Path
from typing import Any, Final

import click
from click.types import OptionHelpExtra

from kvservice.settings.durations import format_duration, parse_duration

Decorator = Callable[[Callable[..., None]], Callable[..., None]]
PATH: Final = click.Path(path_type=Path)


class Option(click.Option):
    """An option that the help lists under the heading ``section``."""

    def __init__(self, declarations: Sequence[str], section: str = "Options", **attributes: Any) -> None:
        super().__init__(declarations, show_default=bool(attributes.get("default")), show_envvar=True, **attributes)
        self.section = section
        if isinstance(self.type, click.Choice) and self.metavar is None:
            self.metavar = "|".join(self.type.choices)

    def get_help_extra(self, ctx: click.Context) -> OptionHelpExtra:
        """Return what the help shows in brackets."""
        extra = super().get_help_extra(ctx)
        extra.pop("range", None)
        return extra

    def get_error_hint(self, ctx: click.Context | None) -> str:
        """Return the name of the option in an error."""
        return f"'{self.opts[-1]}'"


option: Final[Callable[..., Decorator]] = partial(click.option, cls=Option)


class Duration(click.ParamType[float]):
    """A duration between two bounds in seconds. A number without a unit counts ``unit_seconds``, as does the result."""

    name = "duration"

    def __init__(self, least: float, most: float, unit_seconds: float = 1) -> None:
        self._least, self._most, self._unit_seconds = least, most, unit_seconds

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Return the number that a text stands for."""
        try:
            seconds = parse_duration(str(value), self._unit_seconds)
        except ValueError as error:
            self.fail(f"{value!r} is {error}", param, ctx)
        if not self._least <= seconds <= self._most:
            least = format_duration(self._least)
            bounds = f"at least {least}" if self._most == inf else f"from {least} to {format_duration(self._most)}"
            self.fail(f"{value!r} is out of range; it must be {bounds}", param, ctx)
        return seconds / self._unit_seconds


def duration_option(
    flag: str, text: str, *, default: str | None = None, least: float = 0.1, most: float = 3600
) -> Decorator:
    """Declare an option whose value is a number of seconds between two bounds."""
    return option(flag, type=Duration(least, most), metavar="DURATION", default=default, help=text)

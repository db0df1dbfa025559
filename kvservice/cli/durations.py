"""Declares the options and arguments that take a duration, so that all of them accept the same text."""

from collections.abc import Callable
from math import inf
from typing import Any

import typer

from kvservice.settings.durations import format_duration, parse_duration


def duration_option(flag: str, text: str, *, least: float = 0.1, most: float = 3600) -> Any:
    """Return an option whose value is a number of seconds between two bounds."""
    return typer.Option(flag, metavar="DURATION", help=text, parser=duration_parser(least, most))


def duration_parser(least: float, most: float, unit_seconds: float = 1) -> Callable[[str | float], float]:
    """Return a parser for Typer. A number without a unit counts ``unit_seconds``, and so does the result."""

    def parse(text: str | float) -> float:
        try:
            seconds = parse_duration(str(text), unit_seconds)
        except ValueError as error:
            raise typer.BadParameter(f"{text!r} is {error}") from None
        if not least <= seconds <= most:
            bounds = (
                f"at least {format_duration(least)}"
                if most == inf
                else f"from {format_duration(least)} to {format_duration(most)}"
            )
            raise typer.BadParameter(f"{text!r} is out of range; it must be {bounds}")
        return seconds / unit_seconds

    return parse

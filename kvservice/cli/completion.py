"""Shell completion for the commands that argparse parses: `redan serve` and `redan config print`.

Typer completes only the options that it knows. While a shell asks, these commands are replaced by stand-ins whose
parameters are the flags of the real parser.
"""

import argparse
import inspect
from collections.abc import Callable
from typing import Final

import typer

COMPLETE_VARIABLE: Final = "_REDAN_COMPLETE"
"""The completion script sets it when it runs the program."""


def stand_in(parser: argparse.ArgumentParser) -> Callable[..., None]:
    """Return a function for Typer that has the flags of a parser and does nothing."""

    def command() -> None:
        pass

    parameters = [_parameter(action) for action in parser._actions if action.option_strings and action.dest != "help"]
    command.__doc__ = parser.description
    command.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    command.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return command


def _parameter(action: argparse.Action) -> inspect.Parameter:
    from kvservice.settings.config import SETTINGS  # Only a shell that asks pays for pydantic.

    choices = list(action.choices or ())
    if setting := SETTINGS.get(action.dest):
        choices = ["yes", "no"] if setting.kind == "switch" else list(setting.choices)
    first_sentence = (action.help or "").partition(". ")[0]
    option = typer.Option(None, *action.option_strings, help=first_sentence, autocompletion=lambda: choices)
    kind = bool if action.nargs == 0 else str
    return inspect.Parameter(action.dest, inspect.Parameter.KEYWORD_ONLY, default=option, annotation=kind)

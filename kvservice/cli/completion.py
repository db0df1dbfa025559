"""Shell completion for the commands that use argparse: `redan serve` and `redan config print`.

Typer completes only the options that it knows. During completion, these commands are therefore replaced by stubs whose
parameters mirror the flags of the real parser.
"""

import argparse
import inspect
from collections.abc import Callable
from typing import Final

import typer

COMPLETE_VARIABLE: Final = "_REDAN_COMPLETE"
"""Set by the completion script when it runs the program."""


def stand_in(parser: argparse.ArgumentParser) -> Callable[..., None]:
    """Return a Typer command that has the flags of an argparse parser and does nothing."""

    def command() -> None:
        pass

    parameters = [_parameter(action) for action in parser._actions if action.option_strings and action.dest != "help"]
    command.__doc__ = parser.description
    command.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    command.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return command


def _parameter(action: argparse.Action) -> inspect.Parameter:
    from kvservice.settings.config import SETTINGS  # Import pydantic only during completion.

    choices = list(action.choices or ())
    if setting := SETTINGS.get(action.dest):
        choices = ["yes", "no"] if setting.kind == "switch" else list(setting.choices)
    first_sentence = (action.help or "").partition(". ")[0]
    option = typer.Option(None, *action.option_strings, help=first_sentence, autocompletion=lambda: choices)
    kind = bool if action.nargs == 0 else str
    return inspect.Parameter(action.dest, inspect.Parameter.KEYWORD_ONLY, default=option, annotation=kind)

"""The Typer application of which all groups of commands are made, so that they have one style and the same errors.

Guarantees: the help shows placeholders as `KEY [VALUE]`, `KEY...`, `--timeout DURATION` and `--output table|json`,
    without types or ranges. An option of redis-cli or redis-server is answered with the option to use instead.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

import typer
from typer.core import TyperArgument, TyperCommand, TyperGroup, TyperOption

from kvservice.cli.command_advice import advice_on_command
from kvservice.cli.command_table import COMMANDS, LazyCommands
from kvservice.cli.complaint import complain
from kvservice.cli.redis_cli_flags import HOST_ADVICE, REDIS_CLI_ADVICE
from kvservice.settings.durations import format_duration

Function = TypeVar("Function", bound=Callable[..., Any])

GLOBAL_OPTIONS: Final[Mapping[str, int]] = {
    "--endpoint": 1, "--user": 1, "--password-file": 1, "--tls": 0, "--cacert": 1, "--cert": 1, "--key": 1,
    "--server-name": 1, "--timeout": 1, "--database": 1, "--output": 1, "-o": 1,
}  # fmt: skip
"""The options that may precede a command of `redan ctl`, each with its number of values."""


def split_global_options(arguments: list[str]) -> tuple[list[str], list[str]]:
    """Return the global options at the start of the arguments, and the rest."""
    end = 0
    while end < len(arguments):
        word = arguments[end]
        flag = word.partition("=")[0] if word.startswith("--") else word[:2]
        if flag not in GLOBAL_OPTIONS:
            break
        end += 1 + (GLOBAL_OPTIONS[flag] if flag == word else 0)
    return arguments[:end], arguments[end:]


class _Option(TyperOption):
    def display_type_rich(self, ctx: Any) -> str | None:
        return None if self.is_flag else self.metavar or self.display_type(ctx).strip("<>")

    def _get_number_range_help_str(self) -> None:
        return None

    def _get_default_string(self, *, default_value: Any, **more: Any) -> str:
        if self.metavar == "DURATION" and self.name != "hours":
            default_value = format_duration(default_value)
        return super()._get_default_string(default_value=default_value, **more)


class _Argument(TyperArgument):
    def display_type_rich(self, ctx: Any) -> None:
        return None

    def _get_number_range_help_str(self) -> None:
        return None

    def get_usage_pieces(self, ctx: Any) -> list[str]:
        name = self.display_name_raw.removesuffix("...") + ("" if self.nargs == 1 else "...")
        return [name if self.required else f"[{name}]"]


def _restyled(parameters: list[Any]) -> list[Any]:
    # Typer lets an application choose the class of its commands, but not that of their parameters.
    for parameter in parameters:
        parameter.__class__ = _Option if isinstance(parameter, TyperOption) else _Argument
    return parameters


def _add_advice(error: Any, advice: str | None) -> None:
    if advice:
        error.message, error.possibilities = f"{error.message}; {advice}", None


def _note_host_flag(arguments: list[str]) -> None:
    """Explain why `-h HOST` prints the help. ``arguments`` are those of a command that connects to a node."""
    options = arguments[: arguments.index("--")] if "--" in arguments else arguments
    if "-h" in options[:-1] and not options[options.index("-h") + 1].startswith("-"):
        complain(f"-h shows the help; {HOST_ADVICE}")


class Command(TyperCommand):
    """A command in the common style."""

    def get_params(self, ctx: Any) -> list[Any]:
        """Return the options and arguments."""
        return _restyled(super().get_params(ctx))

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse the arguments, and explain an option of redis-cli."""
        if not any("--endpoint" in parameter.opts for parameter in self.params):
            return super().parse_args(ctx, args)
        given = [*args]
        try:
            return super().parse_args(ctx, args)
        except typer.Exit:
            _note_host_flag(given)
            raise
        except typer.TyperException as error:
            _add_advice(error, REDIS_CLI_ADVICE.get(getattr(error, "option_name", "")))
            raise


class WritingCommand(Command):
    """A command that writes, and whose arguments can be any text, also `-h`."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Refuse a help flag after an argument, because a script would take the exit code 0 for a write."""
        options = [each for each in self.params if isinstance(each, TyperOption)]
        with_value = {flag for option in options if not option.is_flag for flag in option.opts}
        has_argument, words = False, iter(args)
        for word in words:
            if word == "--":
                break
            if has_argument and word in ctx.help_option_names:
                advice = f"; {HOST_ADVICE}" if word == "-h" else ""
                ctx.fail(f"nothing was done; if {word} is an argument, put -- before it{advice}")
            if word in with_value:
                next(words, None)
            has_argument |= not word.startswith("-")
        return super().parse_args(ctx, self.arranged(args))

    def arranged(self, args: list[str]) -> list[str]:
        """Return the words as the parser should get them."""
        return args


class _Group(TyperGroup):
    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        if self.name in COMMANDS:
            self.commands = LazyCommands(self.name)

    def get_params(self, ctx: Any) -> list[Any]:
        return _restyled(super().get_params(ctx))

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except typer.TyperException as error:
            if flag := getattr(error, "option_name", ""):
                _add_advice(error, self.advice_on(flag))
            raise

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        is_unknown = args[0] not in self.commands and not ctx.resilient_parsing
        if self.name in COMMANDS and is_unknown and (advice := advice_on_command(self.name, args[0])):
            ctx.fail(f"No such command {args[0]!r}; {advice}")
        return super().resolve_command(ctx, args)

    def advice_on(self, flag: str) -> str | None:
        """Return what to type instead of an unknown option."""
        from kvservice.cli.redis_server_flags import advice_without_command

        return advice_without_command(flag)


class CtlGroup(_Group):
    """A group of `redan ctl`, which passes the global options on to its command."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Move the global options behind the name of the command, and parse the arguments."""
        options, rest = split_global_options(args)
        is_command = bool(rest) and not rest[0].startswith("-")
        try:
            return super().parse_args(ctx, [rest[0], *options, *rest[1:]] if is_command else [*rest])
        except typer.Exit:
            _note_host_flag([word for word in rest if word not in self.commands])
            raise

    def advice_on(self, flag: str) -> str | None:
        """Return what to type instead of an unknown option."""
        return REDIS_CLI_ADVICE.get(flag)


class App(typer.Typer):
    """A group of commands."""

    def __init__(self, *, cls: type[TyperGroup] = _Group, **options: Any) -> None:
        super().__init__(cls=cls, **options)

    def command(
        self, *names: Any, cls: type[TyperCommand] | None = Command, **options: Any
    ) -> Callable[[Function], Function]:
        """Return a decorator that adds a command."""
        return super().command(*names, cls=cls, **options)

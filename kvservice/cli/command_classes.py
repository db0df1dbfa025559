"""The classes of all commands and groups, so that they have one style of help and the same errors.

Guarantees: an option of redis-cli or redis-server is answered with the option to use instead.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from typing import Final

import click
from click.exceptions import Exit

from kvservice.cli.command_advice import advice_on_command
from kvservice.cli.command_table import COMMANDS, HELP_SECTIONS
from kvservice.cli.complaint import complain
from kvservice.cli.options import Option
from kvservice.cli.redis_cli_flags import HOST_ADVICE, REDIS_CLI_ADVICE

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


def _with_advice(error: click.NoSuchOption, advice: str | None) -> click.UsageError:
    return click.UsageError(f"No such option: {error.option_name}; {advice}", error.ctx) if advice else error


def _note_host_flag(arguments: list[str]) -> None:
    """Explain why `-h HOST` prints the help. ``arguments`` are those of a command that connects to a node."""
    options = arguments[: arguments.index("--")] if "--" in arguments else arguments
    if "-h" in options[:-1] and not options[options.index("-h") + 1].startswith("-"):
        complain(f"-h shows the help; {HOST_ADVICE}")


class Command(click.Command):
    """A command in the common style."""

    def get_help_option_names(self, ctx: click.Context) -> list[str]:
        """Return the flags that show the help."""
        return ["-h", "--help"]

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the options, each under its heading."""
        sections: dict[str, list[tuple[str, str]]] = defaultdict(list)
        for each in self.get_params(ctx):
            if isinstance(each, click.Option) and (row := each.get_help_record(ctx)):
                sections[each.section if isinstance(each, Option) else "Options"].append(row)
        for heading, rows in sections.items():
            with formatter.section(heading):
                formatter.write_dl(rows, col_max=22)

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the examples with their line breaks."""
        formatter.write(f"\n{self.epilog}\n")

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments, and explain an option of redis-cli."""
        if not any("--endpoint" in parameter.opts for parameter in self.params):
            return super().parse_args(ctx, args)
        given = [*args]
        try:
            return super().parse_args(ctx, args)
        except Exit:
            _note_host_flag(given)
            raise
        except click.NoSuchOption as error:
            raise _with_advice(error, REDIS_CLI_ADVICE.get(error.option_name)) from None


class WritingCommand(Command):
    """A command that writes, and whose arguments can be any text, also `-h`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Refuse a help flag after an argument, because a script would take the exit code 0 for a write."""
        options = [each for each in self.params if isinstance(each, click.Option)]
        with_value = {flag for option in options if not option.is_flag for flag in option.opts}
        has_argument, words = False, iter(args)
        for word in words:
            if word == "--":
                break
            if has_argument and word in self.get_help_option_names(ctx):
                advice = f"; {HOST_ADVICE}" if word == "-h" else ""
                ctx.fail(f"nothing was done; if {word} is an argument, put -- before it{advice}")
            if word in with_value:
                next(words, None)
            has_argument |= not word.startswith("-")
        return super().parse_args(ctx, self.arranged(args))

    def arranged(self, args: list[str]) -> list[str]:
        """Return the words as the parser should get them."""
        return args


class Group(click.Group, Command):
    """A group of commands, which its help lists in the order of their declaration."""

    command_class = Command

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names of the commands."""
        return list(self.commands)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write each command under its heading, with the whole first paragraph of its help."""
        for heading, names in HELP_SECTIONS.get(self.name or "", {"Commands": " ".join(self.commands)}).items():
            rows = [(name, (self.commands[name].help or "").partition("\n\n")[0]) for name in names.split()]
            with formatter.section(heading):
                formatter.write_dl([(name, " ".join(text.split())) for name, text in rows])

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments, and explain an option of another program."""
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            raise _with_advice(error, self.advice_on(error.option_name)) from None

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command that the first argument names, or explain one of another program."""
        is_unknown = args[0] not in self.commands and not ctx.resilient_parsing
        if self.name in COMMANDS and is_unknown and (advice := advice_on_command(self.name, args[0])):
            ctx.fail(f"No such command {args[0]!r}; {advice}")
        return super().resolve_command(ctx, args)

    def advice_on(self, flag: str) -> str | None:
        """Return what to type instead of an unknown option."""
        from kvservice.cli.redis_server_flags import advice_without_command

        return advice_without_command(flag)


class CtlGroup(Group):
    """A group of `redan ctl`, which passes the global options on to its command."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Move the global options behind the name of the command, and parse the arguments."""
        options, rest = split_global_options(args)
        is_command = bool(rest) and not rest[0].startswith("-")
        try:
            return super().parse_args(ctx, [rest[0], *options, *rest[1:]] if is_command else [*rest])
        except Exit:
            _note_host_flag([word for word in rest if word not in self.commands])
            raise

    def advice_on(self, flag: str) -> str | None:
        """Return what to type instead of an unknown option."""
        return REDIS_CLI_ADVICE.get(flag)

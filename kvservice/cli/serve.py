"""`redan serve` and `redan config`: the commands on the settings of a node.

Guarantees: invalid usage or settings cause exit code 2, with one line per error. The settings and pydantic are imported
    only when one of these commands runs, not when it is listed.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Any, Literal

import click
from click.exceptions import Exit

from kvservice.cli.command_classes import Command, Group
from kvservice.cli.complaint import complain
from kvservice.cli.exit_codes import EXIT_USAGE
from kvservice.cli.help_text import examples
from kvservice.cli.options import option
from kvservice.grpc.core_variables import keep_quiet

app = Group()
config_app = Group(
    "config",
    help="Show the effective settings, or an example config file.",
    epilog=examples("redan config print --origin", "redan config example"),
)


class SettingsCommand(Command):
    """A command that has a flag for every setting. Unknown flags end up in ``words``, to be reported together."""

    ignore_unknown_options = True

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        """Return the flags of the settings, and the command's own options."""
        from kvservice.cli.setting_flags import PARAMETERS

        return [*PARAMETERS, *super().get_params(ctx)]

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments, unless click would misread them."""
        if not ctx.resilient_parsing and (problems := self._misread_words(args)):
            raise Exit(report_problems(problems))
        return super().parse_args(ctx, args)

    def _misread_words(self, args: list[str]) -> list[str]:
        from kvservice.cli.setting_flags import FLAGS, unknown_flag

        own_flags = [flag for each in self.params for flag in each.opts]
        problems = []
        for before, word in pairwise(["", *args, "--"]):
            if before in FLAGS:
                # `--requirepass $UNSET --name=n1` would take the name for a password.
                if word.startswith("--"):
                    problems.append(f"{before} needs a value; if that begins with --, write {before}=VALUE")
            elif re.match("-[^-].", word) and word[:2] not in own_flags:
                # `-shard` would count as five flags, of which -h ends the command with the exit code 0.
                problems.append(unknown_flag(word, own_flags))
        return problems


@app.command(
    cls=SettingsCommand,
    epilog=examples(
        "redan serve --data-dir ./data --maxmemory 1gb",
        "redan serve --resp-addr 0.0.0.0:6379 --requirepass-file ./password",
        "redan serve .env",
        "redan serve /etc/redis/redis.conf",
    ),
)
def serve(**given: Any) -> None:
    """Run one node until SIGTERM or SIGINT; `redan serve --help` lists every setting.

    A flag takes precedence over a REDAN_… variable, and that over FILE. Sizes take kb, mb and gb. Durations take ms, s,
    m, h and d.
    """
    from kvservice.cli.setting_flags import load_given
    from kvservice.security.certificates import check_certificates  # loads OpenSSL, so it is imported late
    from kvservice.settings.sources import ConfigError

    try:
        loaded = load_given(given, os.environ)
        check_certificates(loaded)
    except ConfigError as error:
        raise Exit(report_problems(error.problems)) from None
    keep_quiet(os.environ)
    from kvservice.observability.log_stream import unblock_standard_error

    unblock_standard_error()
    from kvservice.process.server import run  # imported after validation, so that errors appear immediately

    raise Exit(run(loaded.config, loaded.redis_paths))


app.add_command(config_app)


@config_app.command(
    "print",
    cls=SettingsCommand,
    epilog=examples("redan config print --origin", "redan config print /etc/redis/redis.conf"),
)
@option("--origin", is_flag=True, help="Also show the source of each value.")
@option("-o", "--output", type=click.Choice(["toml", "json"]), default="toml", help="Output format.")
def config_print(origin: bool, output: Literal["toml", "json"], **given: Any) -> None:
    """Show the settings that `redan serve` would use with the same arguments, and where they come from."""
    from kvservice.cli.setting_flags import load_given
    from kvservice.settings.examples import print_json, print_toml
    from kvservice.settings.sources import ConfigError

    try:
        loaded = load_given(given, os.environ, ("--origin", "--output"))
    except ConfigError as error:
        raise Exit(report_problems(error.problems)) from None
    write = print_json if output == "json" else print_toml
    sys.stdout.write(write(loaded, with_origin=origin))


@config_app.command(
    "example", epilog=examples("redan config example > redan.toml", "redan config example --format env > .env")
)
@option(
    "--format",
    "file_format",
    type=click.Choice(["env", "toml"], case_sensitive=False),
    default="toml",
    help="Format of the example.",
)
def config_example(file_format: Literal["env", "toml"]) -> None:
    """Print a config file with every setting, its description and its default, commented out."""
    from kvservice.settings.examples import example_environment, example_toml

    sys.stdout.write(example_environment() if file_format == "env" else example_toml())


def given_in(arguments: Sequence[str]) -> dict[str, Any]:
    """Parse arguments of `redan serve`, and return the parameters that they set."""
    parameters = serve.make_context("redan serve", [*arguments]).params
    return {name: value for name, value in parameters.items() if value is not None}


def report_problems(problems: Iterable[str]) -> int:
    """Print each problem on a line of its own; return the exit code for a usage error."""
    for problem in problems:
        complain(problem)
    return EXIT_USAGE

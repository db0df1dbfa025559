"""The commands that accept every setting as a flag: `redan serve` and `redan config print`.

Guarantees: invalid usage or settings cause exit code 2, with one line per error. The settings and pydantic are imported
    only when one of these two commands runs, because all other commands import this module for its exit codes.
Leaves to the caller: all other commands (kvservice.cli.program). They import typer, which would cost a server startup
    time and memory.
"""

import os
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from kvservice.cli.complaint import complain
from kvservice.grpc.grpc_poller import keep_quiet, prefer_poller

EXIT_CLEAN: Final = 0
EXIT_FAILURE: Final = 1
EXIT_USAGE: Final = 2
EXIT_DATA_DIRECTORY: Final = 3
EXIT_PARTIAL: Final = 4
"""The command has run to its end, but has left something out, which it names."""


def serve_command(arguments: Sequence[str], environ: Mapping[str, str]) -> int:
    """Run `redan serve`; return the exit code."""
    from kvservice.cli.settings_parser import parse, serve_parser
    from kvservice.security.certificates import check_certificates  # loads OpenSSL, so it is imported late
    from kvservice.settings.sources import ConfigError

    try:
        loaded, _ = parse(serve_parser(), arguments, environ)
        check_certificates(loaded)
    except ConfigError as error:
        return report_problems(error.problems)
    prefer_poller(os.environ)
    keep_quiet(os.environ)
    from kvservice.observability.log_stream import unblock_standard_error

    unblock_standard_error()
    from kvservice.process.server import run  # imported after validation, so that errors appear immediately

    return run(loaded.config, loaded.redis_paths)


def config_print_command(arguments: Sequence[str], environ: Mapping[str, str]) -> int:
    """Run `redan config print`; return the exit code."""
    from kvservice.cli.settings_parser import config_print_parser, parse
    from kvservice.settings.sources import ConfigError

    try:
        loaded, chosen = parse(config_print_parser(), arguments, environ)
    except ConfigError as error:
        return report_problems(error.problems)
    from kvservice.settings.examples import print_json, print_toml

    write = print_json if chosen.output == "json" else print_toml
    sys.stdout.write(write(loaded, with_origin=chosen.origin))
    return EXIT_CLEAN


def report_problems(problems: Iterable[str]) -> int:
    """Print each problem on a line of its own; return the exit code for a usage error."""
    for problem in problems:
        complain(problem)
    return EXIT_USAGE

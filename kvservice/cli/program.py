"""The `redan` command line, except for the part that starts a server (kvservice.cli.settings).

Guarantees: exit codes are 0 success, 1 failure, 2 invalid usage or settings, 3 data directory damaged or in use, 4
    something was left out. `restore` creates a data directory, and only `recover` modifies its data; without `--yes`
    it only truncates a torn tail. A closed output pipe (`redan log DIR | head`) ends a command quietly.
Leaves to the caller: kvservice.__main__ dispatches `redan serve` itself, to avoid this module's imports.
"""

import os
import sys
from collections.abc import Sequence
from itertools import takewhile
from pathlib import Path
from typing import Annotated, Literal

import typer

from kvservice.cli.app import App, CtlGroup
from kvservice.cli.complaint import complain
from kvservice.cli.completion import COMPLETE_VARIABLE, stand_in
from kvservice.cli.durations import duration_option, duration_parser
from kvservice.cli.help_text import examples
from kvservice.cli.settings import (
    EXIT_CLEAN,
    EXIT_DATA_DIRECTORY,
    EXIT_FAILURE,
    EXIT_PARTIAL,
    EXIT_USAGE,
    config_print_command,
    serve_command,
)
from kvservice.settings.printable import printable

program = App(
    name="redan",
    help="A key-value service with the Redis API and the guarantees of a consensus log.",
    no_args_is_help=True,
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog=examples("redan serve --data-dir ./data", "redan dev --nodes 3", "redan ctl status", "redan help ctl put"),
    pretty_exceptions_enable=False,
)
config_app = App(
    help="Show the effective settings, or an example config file.",
    no_args_is_help=True,
    epilog=examples("redan config print --origin", "redan config example"),
)
ctl_app = App(
    cls=CtlGroup,
    help="Inspect and change a running cluster.\n\nThe options for the connection, --timeout, --database and --output "
    "may also precede the command.",
    no_args_is_help=True,
    epilog=examples("redan ctl status", "redan ctl --endpoint db1:7410 --cacert ca.pem get greeting"),
)
app = App()
app.add_typer(config_app, name="config")
app.add_typer(ctl_app, name="ctl")

# The commands that accept every setting as a flag have their own parser, which also handles --help.
_TAKES_SETTINGS = {"ignore_unknown_options": True, "allow_extra_args": True, "help_option_names": []}

DataDirectory = Annotated[Path, typer.Argument(metavar="DIR", help="Data directory of a node.", show_default=False)]


def run_command(arguments: Sequence[str]) -> int:
    """Run a command line, given without the program's name, and return its exit code."""
    if COMPLETE_VARIABLE in os.environ:
        from kvservice.cli.settings_parser import config_print_parser, serve_parser

        app.command("serve")(stand_in(serve_parser()))
        config_app.command("print")(stand_in(config_print_parser()))
    try:
        code = program(args=list(arguments), prog_name="redan", standalone_mode=True)
    except SystemExit as stopped:
        code = stopped.code
    return code if isinstance(code, int) else EXIT_CLEAN


def _print_version(is_asked: bool) -> None:
    if is_asked and COMPLETE_VARIABLE not in os.environ:
        version()
        raise typer.Exit


@program.callback()
def _options(
    _version: Annotated[
        bool,
        typer.Option("--version", "-v", help="Print the version and exit.", callback=_print_version, is_eager=True),
    ] = False,
) -> None:
    """Declare the global options, which precede the command."""


@app.command(context_settings=_TAKES_SETTINGS, add_help_option=False)
def serve(context: typer.Context) -> None:
    """Run one node until SIGTERM or SIGINT; `redan serve --help` lists every setting."""
    raise typer.Exit(serve_command(context.args, os.environ))


@app.command(
    context_settings={"ignore_unknown_options": True, "allow_extra_args": True},
    epilog=examples("redan dev", "redan dev --nodes 5 --dir ./cluster --maxmemory 100mb", "redan dev --shards 3"),
)
def dev(
    context: typer.Context,
    nodes: Annotated[
        int | None,
        typer.Option("--nodes", metavar="N", min=1, max=9, help="Number of nodes; by default 3, or as stored in DIR."),
    ] = None,
    shards: Annotated[
        int | None,
        typer.Option("--shards", metavar="N", min=1, max=9, help="Run N shards, by default of one node each."),
    ] = None,
    directory: Annotated[
        Path | None, typer.Option("--dir", metavar="DIR", help="Keep the data here; by default it is temporary.")
    ] = None,
) -> None:
    """Run a cluster on this machine until Ctrl-C. Other flags are passed to each `redan serve`."""
    from kvservice.cli.dev import dev_command

    raise typer.Exit(dev_command(nodes, directory, context.args, shards))


@app.command(epilog=examples("redan recover ./data --name n1", "redan recover ./data --name n1 --yes"))
def recover(
    directory: DataDirectory,
    name: Annotated[str, typer.Option("--name", metavar="NAME", help="Name of the node.", show_default=False)],
    yes: Annotated[bool, typer.Option("--yes", help="Perform the recovery; otherwise only describe it.")] = False,
    at: Annotated[
        str, typer.Option("--at", metavar="POINT", help="Refuse unless the directory is at this recovery point.")
    ] = "",
) -> None:
    """Turn a stopped node into a single-node cluster after the majority is permanently lost. Writes may be lost."""
    from kvservice.cli.recover import recover_command

    _require_directory(directory)
    raise typer.Exit(recover_command(directory, name, is_confirmed=yes, point=at))


@app.command(epilog=examples("redan reset-admin ./data --user admin --password-file new-password"))
def reset_admin(
    directory: DataDirectory,
    user: Annotated[str, typer.Option("--user", metavar="NAME", help="User to reset or create.", show_default=False)],
    password_file: Annotated[
        Path, typer.Option("--password-file", metavar="FILE", help="File with the new password.", show_default=False)
    ],
    timeout: Annotated[float, duration_option("--timeout", "How long to wait for the node.")] = 30.0,
) -> None:
    """Give one user a new password and all permissions, through the data directory of a running node."""
    from kvservice.cli.reset_admin import reset_admin_command

    _require_directory(directory)
    raise typer.Exit(reset_admin_command(directory, user, password_file, timeout))


@app.command(epilog=examples("redan simulate --seed 7", "redan simulate --seed 1000 --runs 100"))
def simulate(
    seed: Annotated[
        int | None, typer.Option("--seed", metavar="N", min=0, help="Seed that determines the run; by default random.")
    ] = None,
    hours: Annotated[
        float,
        typer.Option(
            "--hours",
            metavar="DURATION",
            parser=duration_parser(3.6, 100_000 * 3600, unit_seconds=3600),
            help="Simulated time per run; hours if it has no unit.",
        ),
    ] = 0.1,
    runs: Annotated[int, typer.Option("--runs", metavar="COUNT", min=1, help="Number of seeds to run, from N on.")] = 1,
    trace: Annotated[
        int, typer.Option("--trace", metavar="LINES", min=0, max=300, help="Number of events to show for a failed run.")
    ] = 60,
    shards: Annotated[
        int, typer.Option("--shards", metavar="N", min=1, max=8, help="Number of shards, between which slots move.")
    ] = 1,
    read_mode: Annotated[
        Literal["follower-lease", "mixed"] | None,
        typer.Option(
            "--read-mode",
            metavar="MODE",
            help="follower-lease for all nodes, or mixed for any mode at each start; by default the seed chooses.",
        ),
    ] = None,
) -> None:
    """Run a cluster with simulated time, disks, network and faults; exit code 1 if it violates a guarantee."""
    from kvservice.cli.simulate import simulate_command

    raise typer.Exit(simulate_command(seed, hours, runs, trace, shards, read_mode or ""))


@config_app.command("print", context_settings=_TAKES_SETTINGS, add_help_option=False)
def config_print(context: typer.Context) -> None:
    """Show the settings that `redan serve` would use with the same arguments, and where they come from."""
    raise typer.Exit(config_print_command(context.args, os.environ))


@config_app.command(
    "example", epilog=examples("redan config example > redan.toml", "redan config example --format env > .env")
)
def config_example(
    file_format: Annotated[
        Literal["env", "toml"], typer.Option("--format", help="Format of the example.", case_sensitive=False)
    ] = "toml",
) -> None:
    """Print a config file with every setting, its description and its default, commented out."""
    from kvservice.settings.examples import example_environment, example_toml

    sys.stdout.write(example_environment() if file_format == "env" else example_toml())


@app.command(epilog=examples("redan version"))
def version() -> None:
    """Print the version."""
    from importlib.metadata import version as distribution_version

    print(f"redan {distribution_version('redan')}")


@app.command(epilog=examples("redan verify ./data"))
def verify(directory: DataDirectory) -> None:
    """Verify the checksums of a data directory; exit code 3 if something is damaged."""
    from kvservice.cli.verify import verify_directory
    from persistence.errors import DiskFailed

    _require_directory(directory)
    try:
        report = verify_directory(directory)
    except DiskFailed as error:
        complain(error)
        raise typer.Exit(EXIT_FAILURE) from error
    columns = max(len(finding.file) for finding in report.findings)
    for finding in report.findings:
        print(printable(f"{finding.file:<{columns}}  {finding.state:<9}  {finding.detail}"))
    if not report.is_sound:
        complain("the data directory is damaged")
        raise typer.Exit(EXIT_DATA_DIRECTORY)


@app.command(epilog=examples("redan log ./data", "redan log ./data --from 1000 --json"))
def log(
    directory: DataDirectory,
    first_index: Annotated[int, typer.Option("--from", metavar="INDEX", min=0, help="First index to print.")] = 0,
    as_json: Annotated[
        bool, typer.Option("--json", help="One JSON object per line; non-UTF-8 bytes as \\xNN.")
    ] = False,
) -> None:
    """Print the Raft log: every entry with its commands, quoted as in redis-cli."""
    from kvservice.cli.inspect import EntryPrinter
    from persistence.disk import RealDisk
    from persistence.errors import DiskFailed, StorageError
    from persistence.log_reading import read_log
    from replication.storage import ENTRY_KIND_NAMES, decode_record

    _require_directory(directory)
    omissions: list[str] = []
    printer = EntryPrinter(omissions.append, as_json=as_json)
    oldest_index = 0
    try:
        for _, _, record in read_log(directory / "wal", RealDisk()):
            entry = decode_record(record)
            if not oldest_index and entry.kind in ENTRY_KIND_NAMES.values():
                oldest_index = entry.index
            if entry.index >= first_index:
                printer.print(entry.kind, entry.index, entry.term, entry.stamp_ms, entry.payload)
        sys.stdout.flush()
    except BrokenPipeError:
        # The reader, such as `head`, has exited. Discard buffered output, or the flush at exit would print an error.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    except StorageError as error:
        sys.stdout.flush()
        complain(error)
        raise typer.Exit(EXIT_FAILURE if isinstance(error, DiskFailed) else EXIT_DATA_DIRECTORY) from error
    if 0 < first_index < oldest_index:
        omissions.append(
            f"the log begins at entry {oldest_index}; the entries from {first_index} up to that one are compacted"
        )
    for omission in omissions:
        complain(omission)
    if omissions:
        raise typer.Exit(EXIT_PARTIAL)


@app.command("help", epilog=examples("redan help", "redan help ctl put"))
def help_of(
    command: Annotated[
        list[str] | None, typer.Argument(metavar="COMMAND...", help="The command, in one or more words.")
    ] = None,
) -> None:
    """Show the help of a command."""
    # Pass on only command names. After `--` or an option, --help would be taken as a value and the command would run.
    names = takewhile(lambda word: not word.startswith("-"), command or ())
    raise typer.Exit(run_command([*names, "--help"]))


@app.command(
    epilog=examples(
        "source <(redan completion bash)",
        "source <(redan completion zsh)",
        "redan completion fish > ~/.config/fish/completions/redan.fish",
    )
)
def completion(
    shell: Annotated[
        Literal["bash", "zsh", "fish"], typer.Argument(metavar="SHELL", help="bash, zsh or fish.", case_sensitive=False)
    ],
) -> None:
    """Print a shell completion script for commands, flags and their values."""
    from typer.completion import get_completion_script  # type: ignore[attr-defined]

    print(get_completion_script(prog_name="redan", complete_var=COMPLETE_VARIABLE, shell=shell))


def _require_directory(directory: Path) -> None:
    if not directory.is_dir():
        complain(f"{directory}: no such directory")
        raise typer.Exit(EXIT_USAGE)
    if not (directory / "wal").is_dir():
        complain(f"{directory}: not a data directory of Redan (it has no wal/)")
        raise typer.Exit(EXIT_FAILURE)

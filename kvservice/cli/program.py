"""The `redan` command line: its top-level group, and the commands that need no module of their own.

Guarantees: exit codes are 0 success, 1 failure, 2 invalid usage or settings, 3 data directory damaged or in use, 4
    something was left out. `restore` creates a data directory, and only `recover` modifies its data; without `--yes`
    it only truncates a torn tail. A closed output pipe (`redan log DIR | head`) ends a command quietly.
"""

import os
import sys
from collections.abc import Sequence
from itertools import takewhile
from pathlib import Path
from typing import Final, Literal

import click
from click.exceptions import Exit, NoArgsIsHelpError

from kvservice.cli.command_classes import CtlGroup, Group
from kvservice.cli.command_table import LazyCommands
from kvservice.cli.complaint import complain
from kvservice.cli.exit_codes import (
    EXIT_CLEAN,
    EXIT_DATA_DIRECTORY,
    EXIT_FAILURE,
    EXIT_INTERRUPTED,
    EXIT_PARTIAL,
    EXIT_USAGE,
)
from kvservice.cli.help_text import examples
from kvservice.cli.options import PATH, Duration, duration_option, option
from kvservice.settings.printable import printable

COMPLETE_VARIABLE: Final = "_REDAN_COMPLETE"
"""Set by the completion script when it runs the program."""

ctl_app = CtlGroup(
    "ctl",
    LazyCommands("ctl"),
    help="Inspect and change a running cluster.\n\nThe options for the connection, --timeout, --database and --output "
    "may also precede the command.",
    epilog=examples("redan ctl status", "redan ctl --endpoint db1:7410 --cacert ca.pem get greeting"),
)
app = Group()
app.add_command(ctl_app)

directory_argument = click.argument("directory", type=PATH, metavar="DIR", help="Data directory of a node.")


def run_command(arguments: Sequence[str]) -> int:
    """Run a command line, given without the program's name, and return its exit code."""
    try:
        code = program.main(arguments, "redan", COMPLETE_VARIABLE, standalone_mode=False)
    except NoArgsIsHelpError as error:
        print(error.format_message())
        return EXIT_USAGE
    except click.UsageError as error:
        complain(error.format_message())
        if error.ctx is not None:
            complain(f"see `{error.ctx.command_path} --help`")
        return EXIT_USAGE
    except click.Abort as aborted:
        if isinstance(aborted.__cause__, KeyboardInterrupt):
            return EXIT_INTERRUPTED
        raise
    except SystemExit as stopped:
        code = stopped.code
    return code if isinstance(code, int) else EXIT_CLEAN


@click.group(
    "redan",
    cls=Group,
    commands=LazyCommands("redan"),
    context_settings={"max_content_width": 120},
    epilog=examples("redan serve --data-dir ./data", "redan dev --nodes 3", "redan ctl status", "redan help ctl put"),
)
@click.version_option(None, "-v", "--version", package_name="redan", message="redan %(version)s")
def program() -> None:
    """A key-value service with the Redis API and the guarantees of a consensus log."""


@app.command(
    context_settings={"ignore_unknown_options": True, "allow_extra_args": True},
    epilog=examples("redan dev", "redan dev --nodes 5 --dir ./cluster --maxmemory 100mb", "redan dev --shards 3"),
)
@option(
    "--nodes",
    type=click.IntRange(min=1, max=9),
    metavar="N",
    help="Number of nodes; by default 3, or as stored in DIR.",
)
@option("--shards", type=click.IntRange(min=1, max=9), metavar="N", help="Run N shards, by default of one node each.")
@option("--dir", "directory", type=PATH, metavar="DIR", help="Keep the data here; by default it is temporary.")
def dev(nodes: int | None, shards: int | None, directory: Path | None) -> None:
    """Run a cluster on this machine until Ctrl-C. Other flags are passed to each `redan serve`."""
    from kvservice.cli.dev import dev_command

    raise Exit(dev_command(nodes, directory, click.get_current_context().args, shards))


@app.command(epilog=examples("redan recover ./data --name n1", "redan recover ./data --name n1 --yes"))
@directory_argument
@option("--name", required=True, metavar="NAME", help="Name of the node.")
@option("--yes", is_flag=True, help="Perform the recovery; otherwise only describe it.")
@option("--at", metavar="POINT", default="", help="Refuse unless the directory is at this recovery point.")
def recover(directory: Path, name: str, yes: bool, at: str) -> None:
    """Turn a stopped node into a single-node cluster after the majority is permanently lost. Writes may be lost."""
    from kvservice.cli.recover import recover_command

    _require_directory(directory)
    raise Exit(recover_command(directory, name, is_confirmed=yes, point=at))


@app.command(epilog=examples("redan reset-admin ./data --user admin --password-file new-password"))
@directory_argument
@option("--user", required=True, metavar="NAME", help="User to reset or create.")
@option("--password-file", type=PATH, required=True, metavar="FILE", help="File with the new password.")
@duration_option("--timeout", "How long to wait for the node.", default="30s")
def reset_admin(directory: Path, user: str, password_file: Path, timeout: float) -> None:
    """Give one user a new password and all permissions, through the data directory of a running node."""
    from kvservice.cli.reset_admin import reset_admin_command

    _require_directory(directory)
    raise Exit(reset_admin_command(directory, user, password_file, timeout))


@app.command(epilog=examples("redan simulate --seed 7", "redan simulate --seed 1000 --runs 100"))
@option("--seed", type=click.IntRange(min=0), metavar="N", help="Seed that determines the run; by default random.")
@option(
    "--hours",
    type=Duration(3.6, 100_000 * 3600, unit_seconds=3600),
    metavar="DURATION",
    default="6m",
    help="Simulated time per run; hours if it has no unit.",
)
@option("--runs", type=click.IntRange(min=1), metavar="COUNT", default=1, help="Number of seeds to run, from N on.")
@option(
    "--trace",
    type=click.IntRange(min=0, max=300),
    metavar="LINES",
    default=60,
    help="Number of events to show for a failed run.",
)
@option(
    "--shards",
    type=click.IntRange(min=1, max=8),
    metavar="N",
    default=1,
    help="Number of shards, between which slots move.",
)
@option(
    "--read-mode",
    type=click.Choice(["follower-lease", "mixed"]),
    metavar="MODE",
    help="follower-lease for all nodes, or mixed for any mode at each start; by default the seed chooses.",
)
def simulate(
    seed: int | None,
    hours: float,
    runs: int,
    trace: int,
    shards: int,
    read_mode: Literal["follower-lease", "mixed"] | None,
) -> None:
    """Run a cluster with simulated time, disks, network and faults; exit code 1 if it violates a guarantee."""
    from kvservice.cli.simulate import simulate_command

    raise Exit(simulate_command(seed, hours, runs, trace, shards, read_mode or ""))


@app.command(epilog=examples("redan version"))
def version() -> None:
    """Print the version."""
    from importlib.metadata import version as distribution_version

    print(f"redan {distribution_version('redan')}")


@app.command(epilog=examples("redan verify ./data"))
@directory_argument
def verify(directory: Path) -> None:
    """Verify the checksums of a data directory; exit code 3 if something is damaged."""
    from kvservice.cli.verify import verify_directory
    from persistence.errors import DiskFailed

    _require_directory(directory)
    try:
        report = verify_directory(directory)
    except DiskFailed as error:
        complain(error)
        raise Exit(EXIT_FAILURE) from error
    columns = max(len(finding.file) for finding in report.findings)
    for finding in report.findings:
        print(printable(f"{finding.file:<{columns}}  {finding.state:<9}  {finding.detail}"))
    if not report.is_sound:
        complain("the data directory is damaged")
        raise Exit(EXIT_DATA_DIRECTORY)


@app.command(epilog=examples("redan log ./data", "redan log ./data --from 1000 --json"))
@directory_argument
@option("--from", "first_index", type=click.IntRange(min=0), metavar="INDEX", default=0, help="First index to print.")
@option("--json", "as_json", is_flag=True, help="One JSON object per line; non-UTF-8 bytes as \\xNN.")
def log(directory: Path, first_index: int, as_json: bool) -> None:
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
        raise Exit(EXIT_FAILURE if isinstance(error, DiskFailed) else EXIT_DATA_DIRECTORY) from error
    if 0 < first_index < oldest_index:
        omissions.append(
            f"the log begins at entry {oldest_index}; the entries from {first_index} up to that one are compacted"
        )
    for omission in omissions:
        complain(omission)
    if omissions:
        raise Exit(EXIT_PARTIAL)


@app.command("help", epilog=examples("redan help", "redan help ctl put"))
@click.argument("command", nargs=-1, metavar="[COMMAND...]", help="The command, in one or more words.")
def help_of(command: tuple[str, ...]) -> None:
    """Show the help of a command."""
    # Pass on only command names. After `--` or an option, --help would be taken as a value and the command would run.
    names = takewhile(lambda word: not word.startswith("-"), command or ())
    raise Exit(run_command([*names, "--help"]))


@app.command(
    epilog=examples(
        "source <(redan completion bash)",
        "source <(redan completion zsh)",
        "redan completion fish > ~/.config/fish/completions/redan.fish",
    )
)
@click.argument(
    "shell",
    type=click.Choice(["bash", "zsh", "fish"], case_sensitive=False),
    metavar="SHELL",
    help="bash, zsh or fish.",
)
def completion(shell: Literal["bash", "zsh", "fish"]) -> None:
    """Print a shell completion script for commands, flags and their values."""
    from click.shell_completion import shell_complete

    shell_complete(program, {}, "redan", COMPLETE_VARIABLE, f"{shell}_source")


def _require_directory(directory: Path) -> None:
    if not directory.is_dir():
        complain(f"{directory}: no such directory")
        raise Exit(EXIT_USAGE)
    if not (directory / "wal").is_dir():
        complain(f"{directory}: not a data directory of Redan (it has no wal/)")
        raise Exit(EXIT_FAILURE)

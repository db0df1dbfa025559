"""Argument parsing for `redan backup`, `redan restore` and `redan backups`.

Guarantees: arguments are validated before anything is read or written.
Leaves to the caller: the work itself and its exit codes (cli/backup_runs, imported only when a command runs).
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from kvservice.backup.times import format_time, is_absolute, parse_time
from kvservice.cli.command_classes import Group
from kvservice.cli.connection import Connection, connects, refuse
from kvservice.cli.ctl import OutputFormat, output_option
from kvservice.cli.help_text import examples
from kvservice.cli.options import PATH, duration_option, option
from kvservice.settings.values import parse_member_name

if TYPE_CHECKING:
    from kvservice.backup.catalog import Moment


app = Group()
backups_app = Group(
    "backups",
    help="List, verify and prune the backups in a target.",
    epilog=examples("redan backups list /backups/orders", "redan backups verify s3://backups/orders"),
)
app.add_command(backups_app)


_duration = partial(duration_option, least=0.001, most=36_500 * 86_400)

target_argument = click.argument(
    "target",
    help="A directory, or s3://BUCKET/PREFIX. For S3, set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, and "
    "AWS_REGION or AWS_ENDPOINT_URL.",
)
to_index_option = partial(
    option, "--to-index", type=click.IntRange(min=1), metavar="INDEX", help="Index of the last entry to restore."
)
to_time_option = partial(
    option,
    "--to-time",
    metavar="TIME",
    help="Point in time to restore: 2026-03-01T14:30:00Z, 14:30 (local time), '10m ago'.",
)
_KEEP = partial(
    option,
    "--keep",
    type=click.IntRange(min=1),
    metavar="N",
    help="Keep the newest N snapshots and the log after them; remove the rest.",
)


@app.command(
    epilog=examples(
        "redan backup /backups/orders",
        "redan backup s3://backups/orders --endpoint host1:7400 --from-follower --keep 7",
        "redan backup /backups/orders --follow",
    )
)
@target_argument
@option("--from-follower", is_flag=True, help="Read from a follower, if one is ready.")
@_KEEP()
@option("--follow", is_flag=True, help="Keep archiving the log until SIGTERM or Ctrl-C.")
@_duration("--interval", "With --follow: how often to copy the log; by default 5s.")
@_duration("--snapshot-every", "With --follow: time between snapshots; by default 6h.")
@option(
    "--stale", is_flag=True, help="Back up the node's local state, even without a leader. Recent writes may be missing."
)
@option("--allow-gaps", is_flag=True, help="Exit with 0, not 4, if the nodes no longer had some of the log.")
@_duration("--timeout", "How long to wait for a node, and for each response.", default="15s")
@connects
def backup(
    connection: Connection,
    target: str,
    from_follower: bool,
    keep: int | None,
    follow: bool,
    interval: float | None,
    snapshot_every: float | None,
    stale: bool,
    allow_gaps: bool,
    timeout: float,
) -> None:
    """Back up a running cluster: a snapshot, and the log since the last run. Resumes an interrupted run."""
    if target in ("list", "verify", "log", "prune"):
        refuse(f"did you mean `redan backups {target} TARGET`? For a directory of that name, write ./{target}")
    if not follow and (interval or snapshot_every):
        refuse("--interval and --snapshot-every need --follow")
    if follow and stale:
        refuse("--stale and --follow exclude each other: a node that is cut off would be followed for ever")
    from kvservice.backup.taking import Options
    from kvservice.cli.backup_runs import back_up, run

    options = Options(
        from_follower=from_follower,
        is_stale=stale,
        allows_gaps=allow_gaps,
        keep=keep,
        follow=follow,
        interval_seconds=interval or 5.0,
        snapshot_every_seconds=snapshot_every or 6 * 3600.0,
        timeout_seconds=timeout,
    )
    run(target, partial(back_up, connection, options))


@app.command(
    epilog=examples(
        "redan restore /backups/orders --data-dir new",
        "redan restore s3://backups/orders --data-dir new --to-time 2026-03-01T14:30:00Z",
        "redan restore /backups/orders --data-dir new --to-index 1041 --name host1",
        "redan restore copy-of-data --data-dir new --to-index 1041",
    )
)
@target_argument
@option(
    "--data-dir", type=PATH, required=True, metavar="DIR", envvar="REDAN_DATA_DIR", help="A new or empty directory."
)
@option("--name", metavar="NAME", default="n1", envvar="REDAN_NAME", help="Name of the node that will use it.")
@to_index_option()
@to_time_option()
@option("--if-empty", is_flag=True, help="Succeed without doing anything if DIR already holds a node's data.")
@option(
    "--shard",
    type=click.IntRange(min=0, max=31),
    metavar="N",
    help="Restore only this shard, instead of each into DIR/shard-N.",
)
@option(
    "--restore-id",
    metavar="TEXT",
    default="",
    help="With --shard: the same for all shards of this restore, and for no other.",
)
@option("--alone", is_flag=True, help="With --shard: to replace a lost shard, with `redan ctl shard adopt`.")
def restore(
    target: str,
    data_dir: Path,
    name: str,
    to_index: int | None,
    to_time: str | None,
    if_empty: bool,
    shard: int | None,
    restore_id: str,
    alone: bool,
) -> None:
    """Create the data directory of a new cluster from a backup or a copy of a data directory, by default in full."""
    if alone and (shard is None or restore_id):
        refuse("--alone needs --shard, and takes no --restore-id")
    moment = moment_of(to_index, to_time)
    name = _parsed("--name", parse_member_name, name)
    from kvservice.backup.shard_restoring import Choice
    from kvservice.cli.backup_runs import restore_into, run

    if moment and to_time is not None and shard is not None and not alone and not is_absolute(to_time):
        refuse(
            f"--to-time {to_time!r} depends on when or where the command runs, and all shards need the same "
            f"moment; give each of them {format_time(moment.value)}"
        )
    run(target, partial(restore_into, data_dir.expanduser(), name, Choice(moment, shard, alone, restore_id), if_empty))


@backups_app.command("list", epilog=examples("redan backups list /backups/orders -o json"))
@target_argument
@output_option
def list_backups(target: str, output: OutputFormat) -> None:
    """Show the snapshots, the time ranges that can be restored, and the gaps."""
    from kvservice.cli.backup_runs import print_catalog, run

    run(target, partial(print_catalog, output == "json"))


@backups_app.command(epilog=examples("redan backups verify s3://backups/orders"))
@target_argument
def verify(target: str) -> None:
    """Verify the checksums of every file; exit code 3 if a file is damaged or missing."""
    from kvservice.cli.backup_runs import run, verify_all

    run(target, verify_all)


@backups_app.command(epilog=examples("redan backups log /backups/orders --since '1h ago'"))
@target_argument
@option("--from", "first_index", type=click.IntRange(min=0), metavar="INDEX", default=0, help="First index to print.")
@option("--since", metavar="TIME", help="Start printing at this time.")
@option("--shard", type=click.IntRange(min=0), metavar="N", default=0, help="The shard whose log to print.")
def log(target: str, first_index: int, since: str | None, shard: int) -> None:
    """Print the archived log as `redan log` does, for example to find the index of a bad write."""
    from kvservice.cli.backup_runs import print_log, run

    run(target, partial(print_log, shard, first_index, 0 if since is None else _time("--since", since)))


@backups_app.command(epilog=examples("redan backups prune /backups/orders --keep 7"))
@target_argument
@_KEEP(required=True)
def prune(target: str, keep: int) -> None:
    """Remove old snapshots and their log, after verifying the snapshots that are kept."""
    from kvservice.cli.backup_runs import prune_to, run

    run(target, partial(prune_to, keep))


def moment_of(to_index: int | None, to_time: str | None) -> Moment | None:
    """Return the restore point that --to-index or --to-time names."""
    if to_index is not None and to_time is not None:
        refuse("give --to-index or --to-time, not both")
    from kvservice.backup.catalog import Moment

    if to_time is not None:
        return Moment(_time("--to-time", to_time), is_time=True)
    return None if to_index is None else Moment(to_index)


def _time(option: str, text: str) -> int:
    return _parsed(option, partial(parse_time, now=datetime.now(UTC)), text)


def _parsed[Value](option: str, parse: Callable[[str], Value], text: str) -> Value:
    try:
        return parse(text)
    except ValueError as error:
        refuse(f"{option} {text!r}: {error}")

"""Decides what `redan restore` takes from a target: which shards, up to which moment, and into which directories.

Shards that are restored together get their new cluster ids from one seed, so that they know each other and none of the
original ones (commands/internal/shard_copies). A shard that is restored alone keeps the plan of its backup, in which
its new id does not appear, and so serves nothing until it is adopted (backup/adopting).

Guarantees: shards are restored together only to one moment, which all their backups cover. Runs that name different
moments or restore ids produce shards that refuse each other.
"""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from typing import Final, NamedTuple

from kvservice.backup.archive import Archive
from kvservice.backup.catalog import Moment
from kvservice.backup.data_directory import DataDirectory, is_data_directory
from kvservice.backup.errors import UsageError
from kvservice.backup.report import Report
from kvservice.backup.shard_archive import ShardArchives
from kvservice.backup.store import DirectoryStore
from kvservice.backup.times import format_time
from kvservice.state_machine.shard_plan import HOME

NO_COMMON_INDEX: Final = "each shard has its own log, so one index cannot be restored on all shards; use --to-time"


class Choice(NamedTuple):
    """The command-line options; their help texts describe them."""

    moment: Moment | None
    shard: int | None
    is_alone: bool
    restore_id: str


class Part(NamedTuple):
    """One data directory to restore."""

    shard: int
    archive: Archive | DataDirectory
    moment: Moment | None
    path: Path
    seed: bytes | None
    """None if the plan, if there is one, stays as it is."""


async def parts_in(root: Archive, choice: Choice, path: Path, report: Report) -> list[Part]:
    """Return what to restore from a target, or from a data directory in its place. Raises BackupError."""
    source = Path(root.store.target)
    if isinstance(root.store, DirectoryStore) and await asyncio.to_thread(is_data_directory, source):
        return [part_of_directory(await asyncio.to_thread(DataDirectory, source), choice, path)]
    await load_backup(root)
    return await parts_of(root, choice, path, report)


async def load_backup(archive: Archive) -> None:
    """Load the catalog of a target. Raise UsageError if it is no backup."""
    catalog = await archive.load()
    if not catalog.cluster_id and not catalog.damage:
        raise UsageError(f"{archive.store.target} holds no backup; name the target that `redan backup` was given")


async def parts_of(root: Archive, choice: Choice, path: Path, report: Report) -> list[Part]:
    """Return what to restore from a loaded target; nothing if the chosen shard did not exist. Raises BackupError."""
    archives = ShardArchives(root)
    await archives.load_others()
    history, moment = archives.history, choice.moment
    if choice.is_alone:
        assert choice.shard is not None
        return [Part(choice.shard, newest_archive(archives, choice.shard, moment), moment, path, None)]
    if history is None:
        return [Part(HOME, root, moment, path, None)] if choice.shard in (None, HOME) else []
    if archives.is_only_root:
        return [Part(HOME, root, moment, path, os.urandom(16))] if choice.shard in (None, HOME) else []
    if moment is not None and not moment.is_time:
        raise UsageError(NO_COMMON_INDEX)
    if (latest_ms := archives.latest_ms()) is None:
        raise UsageError(
            "the target holds no finished backup of all shards; --shard with --alone restores a single one"
        )
    time_ms = latest_ms if moment is None else moment.value
    if choice.shard is not None and (moment is None or not choice.restore_id):
        raise UsageError(
            "shards that are restored one by one need the same --to-time and --restore-id; the latest time is "
            + format_time(latest_ms)
        )
    try:
        shards = archives.check(time_ms)
    except UsageError as error:
        raise UsageError(f"{error}; the latest time of all shards is {format_time(latest_ms)}") from None
    if moment is None and archives.is_unfinished:
        report.omit(
            f"the last backup has not finished on all shards, so this restores {format_time(time_ms)}, without the "
            "later writes that only some shards have"
        )
    seed = _seed(time_ms, choice)
    is_split = choice.shard is None and len(shards) > 1
    return [
        Part(
            shard[0], archives.of(shard), Moment(time_ms, is_time=True),
            path / f"shard-{shard[0]}" if is_split else path, seed,
        )
        for shard in shards
        if choice.shard in (None, shard[0])
    ]  # fmt: skip


def part_of_directory(directory: DataDirectory, choice: Choice, path: Path) -> Part:
    """Return what to restore from a data directory, which holds a single shard. Raises UsageError."""
    moment, seed = choice.moment, None
    if choice.restore_id or (choice.shard is not None and not choice.is_alone):
        if choice.shard is None or moment is None or not moment.is_time or not choice.restore_id:
            raise UsageError(
                "shards that are restored one by one need --shard, and the same --to-time and --restore-id"
            )
        if not directory.catalog.cluster_id:
            raise UsageError("the directory's META does not name its cluster; use another node's, or --alone")
        seed = _seed(moment.value, choice)
    return Part(choice.shard or HOME, directory, moment, path, seed)


def _seed(time_ms: int, choice: Choice) -> bytes:
    return b"%d %b" % (time_ms, os.fsencode(choice.restore_id) or os.urandom(16))


def newest_archive(archives: ShardArchives, number: int, moment: Moment | None) -> Archive:
    """Return the archive of the last shard that had a number, by the time of ``moment`` if that is one."""
    if number == HOME:
        return archives.root
    periods = [period for period in (archives.history.periods if archives.history else ()) if period.number == number]
    if moment is not None and moment.is_time:
        periods = [period for period in periods if period.after_ms < moment.value]
    if not periods:
        raise UsageError(f"{archives.root.store.target} holds no such backup of shard {number}")
    return archives.of(periods[-1].shard)

"""The implementation and output of the commands declared in cli/backup.

Guarantees: exit codes are 0 success, 1 failure, 2 usage, 3 damage, 4 something left out. Results go to standard
    output, progress and warnings to standard error. SIGTERM acts like Ctrl-C. A closed output pipe does not abort a
    backup or a restore.
"""

from __future__ import annotations

import asyncio
import os
import shlex
import shutil
import signal
import sys
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import TYPE_CHECKING, Final

from click.exceptions import Exit
from msgspec.structs import astuple

from kvservice.backup.archive import Archive
from kvservice.backup.catalog import Catalog
from kvservice.backup.errors import BackupError, DamageError, UsageError
from kvservice.backup.report import Report, Unit, size_text
from kvservice.backup.shard_archive import ShardArchives
from kvservice.backup.shard_restoring import Choice, Part, load_backup, newest_archive, parts_in
from kvservice.backup.store import open_store
from kvservice.backup.times import format_time
from kvservice.backup.verifying import verify
from kvservice.cli.complaint import complain
from kvservice.cli.connection import Connection
from kvservice.cli.ctl import table
from kvservice.cli.exit_codes import EXIT_DATA_DIRECTORY, EXIT_FAILURE, EXIT_PARTIAL, EXIT_USAGE
from kvservice.migration.display import Display
from kvservice.settings.printable import printable, printable_json
from persistence.data_dir import META
from persistence.disk import RealDisk
from persistence.errors import DataDirInUse, StorageError
from persistence.restoring import NotEmpty, occupants, require_empty

if TYPE_CHECKING:
    from kvservice.backup.taking import Options

EXIT_CODES: Final[dict[type, int]] = {
    UsageError: EXIT_USAGE,
    NotEmpty: EXIT_USAGE,
    DamageError: EXIT_DATA_DIRECTORY,
    DataDirInUse: EXIT_DATA_DIRECTORY,
}


class Printer:
    """A `Report` that prints to standard output and standard error."""

    def __init__(self) -> None:
        self.has_omitted = False
        self._bar = ExitStack()
        self._step, self._done = "", 0
        self._advance: Callable[[int], None] = lambda _amount: None

    def say(self, text: str) -> None:
        """Print a result."""
        self.close()
        try:
            print(printable(text), flush=True)
        except BrokenPipeError:
            _discard_output()

    def warn(self, text: str) -> None:
        """Print a warning."""
        self.close()
        complain(text)

    def omit(self, text: str) -> None:
        """Print what is left out."""
        self.has_omitted = True
        self.warn(text)

    def progress(self, step: str, done: int, total: int | None, unit: Unit) -> None:
        """Advance the progress bar of a step."""
        if step != self._step:
            self.close()
            self._step, self._advance = step, self._bar.enter_context(Display().bar(step, total, unit))
        self._advance(max(0, done - self._done))
        self._done = max(done, self._done)

    def close(self) -> None:
        """Close the progress bar."""
        self._bar.close()
        self._step, self._done = "", 0


def run(target: str, work: Callable[[Archive, Report], Awaitable[None]]) -> None:
    """Run `work` on a backup target. If it fails, print the error and exit with the matching code."""
    printer = Printer()

    async def main() -> None:
        _on_signals(_canceller())
        with closing(printer):
            await work(Archive(open_store(target, os.environ)), printer)
        sys.stdout.flush()

    try:
        asyncio.run(main())
    except BrokenPipeError:
        _discard_output()
    except asyncio.CancelledError:
        complain("interrupted; the same command can be run again")
        raise Exit(EXIT_FAILURE) from None
    except (BackupError, StorageError, OSError) as error:
        complain(error)
        raise Exit(EXIT_CODES.get(type(error), EXIT_FAILURE)) from None
    if printer.has_omitted:
        raise Exit(EXIT_PARTIAL)


def _canceller() -> Callable[[], object]:
    task = asyncio.current_task()
    assert task is not None
    return task.cancel


def _on_signals(act: Callable[[], object]) -> None:
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, act)


def _discard_output() -> None:
    """Redirect standard output after a broken pipe, so that the interpreter's flush at exit does not fail."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


async def back_up(connection: Connection, options: Options, archive: Archive, report: Report) -> None:
    """Take a backup. With --follow, the first signal stops it only after the rest of the log is copied."""
    from kvservice.backup.shard_sources import ShardSources
    from kvservice.backup.shard_taking import ClusterBackup

    await asyncio.to_thread(connection.check)
    sources = ShardSources(connection.endpoints, connection.aio_channel, connection.metadata, options.timeout_seconds)
    backup, cancel = ClusterBackup(sources, archive, options, report), _canceller()
    _on_signals(lambda: backup.stop() or cancel())
    try:
        await backup.run()
    finally:
        await sources.close()


async def restore_into(path: Path, name: str, choice: Choice, if_empty: bool, archive: Archive, report: Report) -> None:
    """Restore a backup, and print the commands that start the nodes."""
    if if_empty and META in await asyncio.to_thread(occupants, path, RealDisk()):
        report.say(f"{path} holds the data of a node already; nothing was restored")
        return
    await asyncio.to_thread(require_empty, path, RealDisk())
    parts = await parts_in(archive, choice, path, report)
    # The node that starts on DIR next would find no data there, and would begin an empty cluster.
    if if_empty and len(parts) > 1:
        raise UsageError(
            f"the backup has {len(parts)} shards, and --if-empty fills the directory of one node; give --shard, or set "
            "`shards` in the Helm chart"
        )
    if not parts:
        report.say(f"the cluster had no shard {choice.shard} at that moment; nothing was restored")
    starts: list[str] = []
    try:
        for part in parts:
            starts += [await _restore_part(part, name, report)]
    except BaseException:
        # Some shards without the others are of no use, and would keep the command from being repeated.
        for part in parts[: len(starts)]:
            await asyncio.to_thread(shutil.rmtree, part.path, ignore_errors=True)
        raise
    for start in starts:
        report.say(f"start it with: {start}")
    if choice.is_alone:
        report.say("it serves once `redan ctl shard adopt` has put it in the place of the lost shard")


async def _restore_part(part: Part, name: str, report: Report) -> str:
    """Restore one data directory; return the command that starts its node."""
    from kvservice.backup.restoring import restore

    try:
        restored = await restore(part.archive, part.moment, part.path, name, report, part.seed)
    except OSError as error:
        raise BackupError(f"{error.filename or part.path}: {error.strerror}") from None
    reached = f"index {restored.last_index} ({format_time(restored.last_stamp_ms)})"
    old_id = part.archive.catalog.cluster_id or "(unknown)"
    report.say(f"restored cluster {old_id} at {reached} as the new cluster {restored.cluster_id}")
    of_shard = f" --shard {part.shard} --home PEER_ADDR_OF_SHARD_0" if part.shard else ""
    return f"redan serve --data-dir {shlex.quote(str(part.path))} --name {name}{of_shard}"


async def print_catalog(as_json: bool, archive: Archive, report: Report) -> None:
    """Print the backups in a target."""
    archives, each = await _load_all(archive)
    if as_json:
        document = _document(archive.catalog)
        if archives.history is not None:
            document["shards"] = [{"shard": number, **_document(one.catalog)} for number, one in each[1:]]
            document["restorable_on_all_shards"] = _latest(archives)
        print(printable_json(document, indent=2))
    else:
        for number, one in each:
            report.say(f"{f'shard {number}, ' * (len(each) > 1)}cluster {one.catalog.cluster_id}")
            rows = [
                (str(it.index), format_time(it.stamp_ms), f"{it.keys:,}", size_text(it.size_bytes))
                for it in one.catalog.snapshots
            ]
            print(table(("SNAPSHOT", "TIME", "KEYS", "SIZE"), rows))
            _summarize(one.catalog, report)
        _summarize_shards(archives, report)
    problems = [_of_shard(number, text) for number, one in each for text in one.catalog.problems()]
    _require_intact(archive, problems, report)


async def verify_all(archive: Archive, report: Report) -> None:
    """Check every file."""
    archives, each = await _load_all(archive)
    problems: list[str] = []
    for number, one in each:
        problems += [_of_shard(number, text) for text in await verify(one, report)]
        if len(each) > 1:
            report.say(f"shard {number}")
        _summarize(one.catalog, report)
    _summarize_shards(archives, report)
    _require_intact(archive, problems, report)
    if not archive.catalog.snapshots or not (archives.is_only_root or _latest(archives)):
        raise BackupError(f"{archive.store.target} holds no finished backup")
    report.say("all checksums match")


async def prune_to(keep: int, archive: Archive, report: Report) -> None:
    """Remove old backups, but only if the snapshots that remain are intact."""
    archives, each = await _load_all(archive)
    for _number, one in each:
        for snapshot in archives.kept(one, keep):
            try:
                async for _part in one.read_snapshot(snapshot):
                    pass
            except DamageError as error:
                raise DamageError(f"{error}; nothing was removed") from None
    for snapshot in await archives.prune(keep):
        report.say(f"removed the snapshot of index {snapshot.index}")
    _summarize(archive.catalog, report)
    _summarize_shards(archives, report)


async def print_log(shard: int, first_index: int, since_ms: int, archive: Archive, report: Report) -> None:
    """Print archived entries."""
    from kvservice.cli.inspect import EntryPrinter
    from replication.storage import ENTRY_KIND_NAMES

    archive = newest_archive((await _load_all(archive))[0], shard, None)
    catalog = archive.catalog
    files = [file for file in catalog.log if file.last_index >= first_index and file.last_stamp_ms >= since_ms]
    # The snapshot that ends a gap shows whether all of it is too early.
    earlier_index = max([first_index - 1, *(one.index for one in catalog.snapshots if one.stamp_ms < since_ms)])
    gaps = [gap for gap in catalog.gaps if gap.last_index > earlier_index]
    for gap in gaps:
        report.omit(f"gap: {gap} were never archived")
    printer = EntryPrinter(report.omit)
    async for _file, entries in archive.read_log(files, first_index - 1):
        for term, index, kind, stamp_ms, payload in map(astuple, entries):
            if stamp_ms >= since_ms:
                printer.print(ENTRY_KIND_NAMES.get(kind, str(kind)), index, term, stamp_ms, payload)
    _require_intact(archive, catalog.problems(), report)


async def _load_all(root: Archive) -> tuple[ShardArchives, list[tuple[int, Archive]]]:
    """Load a target; return also the number and the archive of each shard that has files in it."""
    await load_backup(root)
    archives = ShardArchives(root)
    others = (await archives.load_others()).items()
    return archives, [(0, root), *((shard[0], one) for shard, one in others)]


def _of_shard(number: int, text: str) -> str:
    return f"shard {number}: {text}" if number else text


def _latest(archives: ShardArchives) -> str | None:
    """Return the latest moment that can be restored on all shards."""
    latest_ms = archives.latest_ms()
    return None if latest_ms is None else format_time(latest_ms)


def _summarize_shards(archives: ShardArchives, report: Report) -> None:
    if archives.history is not None:
        latest = _latest(archives)
        report.say(f"restorable on all shards: {'nothing' if latest is None else 'up to ' + latest}")
        if archives.is_unfinished:
            report.say("unfinished: the last backup, which only some shards have")


def _summarize(catalog: Catalog, report: Report) -> None:
    report.say(f"archived log: {size_text(sum(file.size_bytes for file in catalog.log))}")
    for span in catalog.spans():
        report.say(f"restorable: {span}")
    for gap in catalog.gaps:
        report.say(f"gap: {gap} were never archived")
    for snapshot in catalog.unfinished:
        report.say(f"unfinished: the snapshot of index {snapshot.index}")


def _require_intact(archive: Archive, problems: list[str], report: Report) -> None:
    for problem in problems:
        report.warn(problem)
    if problems:
        raise DamageError(f"{archive.store.target} is damaged")


def _document(catalog: Catalog) -> dict[str, object]:
    return {
        "cluster_id": catalog.cluster_id,
        "snapshots": [
            {"index": one.index, "time": format_time(one.stamp_ms), "keys": one.keys, "bytes": one.size_bytes}
            for one in catalog.snapshots
        ],
        "log_bytes": sum(file.size_bytes for file in catalog.log),
        "restorable": [
            {
                "first_index": span.snapshot.index,
                "first_time": format_time(span.snapshot.stamp_ms),
                "last_index": span.last_index,
                "last_time": format_time(span.last_stamp_ms),
            }
            for span in catalog.spans()
        ],
        "gaps": [gap._asdict() for gap in catalog.gaps],
        "unfinished": [snapshot.index for snapshot in catalog.unfinished],
        "problems": catalog.problems(),
    }

"""`redan import --verify`: compares a server or RDB files with the cluster, and lists what differs.

The source is scanned or read, and the cluster is exported to a temporary file. The summaries of both go into a
temporary SQLite database, which sorts them by key on disk.

Guarantees: no data changes on either side. Both are compared as of the moment when the last was read, so whatever has
expired by then is no difference. No value is printed. Memory use does not depend on the number of keys.
Leaves to the caller: stopping the writers. A key that changes during the comparison may be listed.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing
from datetime import UTC, datetime, timedelta
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from tempfile import TemporaryDirectory, gettempdir
from typing import Any, Final

from kvservice.backup.shard_sources import ShardSources
from kvservice.migration.command_reader import Write
from kvservice.migration.display import Display
from kvservice.migration.document_floats import are_floats_alike
from kvservice.migration.errors import MigrationError
from kvservice.migration.exporter import write_file
from kvservice.migration.files import Files
from kvservice.migration.indexes import index_differences
from kvservice.migration.key_reader import KeyReader, key_counts, parts_of
from kvservice.migration.rdb_reader import Part, Refusal
from kvservice.migration.rdb_writer import Format
from kvservice.migration.selection import Selection
from kvservice.migration.shard_targets import read_layout
from kvservice.migration.source import Source, change_count, naming
from kvservice.migration.source_memory import SourceMemory, watching
from kvservice.migration.summaries import LIBRARIES, NEVER, VALUE, Summarizer, Summary, is_unreplicated
from kvservice.migration.target import Target

SOURCE, CLUSTER = 0, 1
DETAILS_MAX: Final = 5
"""How many differences of one key are listed."""
PROGRESS_ROWS: Final = 10_000
EPOCH: Final = datetime.fromtimestamp(0, UTC)
HAS_COMMANDS: Final = (
    "it has commands, which only a server can run; start Redis on it, and give --verify that server's URL"
)
UNREPLICATED: Final = (
    "streams that differ only in what Redis does not send to a replica (a group's entries-read, a consumer without "
    "pending entries, a repeated delivery to the same consumer): {:,}"
)

Row = tuple[Any, ...]
"""The fields of a Summary, and its side."""


def verify(
    source: Source | Sequence[Path],
    target: Target,
    open_sources: Callable[[], ShardSources],
    open_target: Callable[[Sequence[str], str], Target],
    display: Display,
    selection: Selection | None,
) -> int:
    """Compare, and return how many items were listed. Raise MigrationError, RedanError, OSError."""
    read_layout(open_sources)  # a wrong endpoint should not show only after the source was read
    try:
        with (
            TemporaryDirectory(prefix="redan-verify-") as name,
            closing(_Comparison(Path(name), display, selection)) as comparison,
            ExitStack() as stack,
        ):
            if isinstance(source, Source):
                with naming(source):
                    memory = stack.enter_context(watching(source, source.info(), display))
                    comparison.read_server(source, memory)
            else:
                comparison.read_files(SOURCE, source, "reading the source")
            if selection is not None:
                selection.check()
            path = Path(name, "cluster.rdb")
            # This format loses nothing. What the export reports is advice for loading the file into Redis.
            stamp_ms = write_file(open_sources, open_target, path, Format.REDIS, display, lambda _: None).stamp_ms
            comparison.read_files(CLUSTER, [path], "reading the cluster")
            if not isinstance(source, Source):
                return comparison.report(stamp_ms, [])
            with naming(source):
                if selection is None:
                    comparison.compare_indexes(source, target)
                comparison.warn_of_writes(source)
            return comparison.report(stamp_ms, memory.evictions())
    except sqlite3.Error as error:
        raise MigrationError(f"a temporary file in {gettempdir()}: {error}; TMPDIR names another directory") from None


class _Comparison:
    """The summaries of both sides."""

    def __init__(self, folder: Path, display: Display, selection: Selection | None) -> None:
        self._selection = selection
        self._display = display
        self._table = sqlite3.connect(folder / "summaries.db")
        self._table.execute("PRAGMA journal_mode = OFF")
        self._table.execute("PRAGMA synchronous = OFF")
        self._table.execute(
            "CREATE TABLE summaries (db, name, detail, kind, size, digest, expiry_ms, gone_ms, floats, side)"
        )
        self._rows = self._different_indexes = 0
        self._unreadable: set[tuple[int | None, bytes]] = set()
        self._source_ms = self._inexact_ms = 0
        self._changes: object = None

    def close(self) -> None:
        self._table.close()

    def read_server(self, source: Source, memory: SourceMemory) -> None:
        with closing(KeyReader(source, memory)) as reader:
            fields = reader.info()
            self._changes, self._inexact_ms = change_count(fields), reader.inexact_ms
            counts = key_counts(fields)
            self._store(SOURCE, reader.libraries())
            with self._display.bar("reading the source", sum(counts.values()), "keys") as advance:
                for database in sorted(reader.databases()):
                    for keys in reader.scan(database):
                        for dumps in reader.dumps(database, keys):
                            self._store(SOURCE, parts_of(database, dumps))
                        advance(len(keys))
            self._source_ms = reader.time_ms()

    def read_files(self, side: int, paths: Sequence[Path], title: str) -> None:
        with ExitStack() as stack:
            sources = [Files(path, stack) for path in paths]
            with self._display.bar(title, sum(files.size_bytes for files in sources)) as advance:
                for files in sources:
                    self._store(side, _without_commands(files.read(advance), files.path))

    def _store(self, side: int, parts: Iterable[Part]) -> None:
        summarizer = Summarizer()
        insert = f"INSERT INTO summaries VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, {side})"
        for part in parts if self._selection is None else self._selection.parts(parts):
            if isinstance(part, Refusal):
                self._unreadable.add((part.database, part.key))
                self._display.refusal(part)
            else:
                self._rows += self._table.executemany(insert, summarizer.summaries(part)).rowcount

    def compare_indexes(self, source: Source, target: Target) -> None:
        for difference in index_differences(source, target):
            self._different_indexes += 1
            self._display.refusal(difference)

    def warn_of_writes(self, source: Source) -> None:
        if change_count(source.info()) != self._changes:
            self._display.say("warning: the source was written to or saved meanwhile; a key that changed may be listed")

    def report(self, cluster_ms: int, of_source: Sequence[str]) -> int:
        """List the differences, print the last line, and return how many keys and libraries were listed."""
        now_ms = max(self._source_ms, cluster_ms) + self._inexact_ms
        keys = libraries = unreplicated = 0
        listed = len(self._unreadable) + self._different_indexes
        self._display.status("sorting")
        rows = self._table.execute("SELECT * FROM summaries WHERE gone_ms > ? ORDER BY db, name, detail", [now_ms])
        with self._display.bar("comparing", self._rows, "items") as advance:
            for (database, key), of_key in groupby(_counted(rows, advance), itemgetter(0, 1)):
                libraries += database == LIBRARIES
                keys += database != LIBRARIES
                found, has_unreplicated = _differences(of_key, self._inexact_ms)
                unreplicated += has_unreplicated and not found
                if found and (database, key) not in self._unreadable:
                    listed += 1
                    self._display.refusal(Refusal(None if database == LIBRARIES else database, key, "; ".join(found)))
        if unreplicated:
            self._display.say(UNREPLICATED.format(unreplicated))
        result = f"different: {listed:,}" if listed else "no other difference" if unreplicated else "no difference"
        self._display.say("; ".join([f"compared keys: {keys:,}, libraries: {libraries}", result, *of_source]))
        return listed


def _without_commands(parts: Iterable[Part | list[Write]], path: Path) -> Iterator[Part]:
    for part in parts:
        if isinstance(part, list):
            raise MigrationError(f"{path}: {HAS_COMMANDS}")
        yield part


def _counted(rows: sqlite3.Cursor, advance: Callable[[int], None]) -> Iterator[Row]:
    # One at a time, because the floats of a document can take megabytes.
    count = 0
    for count, row in enumerate(rows, 1):
        yield row
        if count % PROGRESS_ROWS == 0:
            advance(PROGRESS_ROWS)
    advance(count % PROGRESS_ROWS)


def _differences(rows: Iterable[Row], inexact_ms: int) -> tuple[list[str], bool]:
    """Return how the two sides of one key differ, and whether they differ in what Redis does not replicate."""
    found: list[str] = []
    has_unreplicated = False
    lacking = None
    # The key's own summaries come first, and those of a group come before its details.
    for detail, of_detail in groupby(rows, itemgetter(2)):
        sides = {row[-1]: Summary(*row[:-1]) for row in of_detail}
        source, cluster = sides.get(SOURCE), sides.get(CLUSTER)
        if source == cluster or (lacking and detail.startswith(lacking)):
            continue
        if is_unreplicated(source, cluster):
            has_unreplicated = True
            continue
        if source is None or cluster is None:
            lacking, text = f"{detail}, ", f"only in the {'source' if source else 'cluster'}"
            if not detail:
                return [f"{text} (a {sides.popitem()[1].kind})"], False
            found.append(f"{detail}: {text}")
        elif source.kind != cluster.kind and not detail:
            return [_both(f"a {source.kind}", f"a {cluster.kind}")], False
        else:
            found += (f"{detail}: {text}" if detail else text for text in _changes(source, cluster, inexact_ms))
        if len(found) > DETAILS_MAX:
            return [*found[:DETAILS_MAX], "and more"], has_unreplicated
    return found, has_unreplicated


def _changes(source: Summary, cluster: Summary, inexact_ms: int) -> Iterator[str]:
    if source.digest not in (None, cluster.digest) or not are_floats_alike(source.floats, cluster.floats):
        sizes = _both(source.size, cluster.size)
        if source.kind == VALUE:
            yield sizes
        else:
            yield "the content differs" + (f" ({sizes})" if source.size != cluster.size else "")
    if abs(source.expiry_ms - cluster.expiry_ms) > inexact_ms:
        yield f"expires {_both(_shown_time(source.expiry_ms), _shown_time(cluster.expiry_ms))}"


def _both(of_source: str, of_cluster: str) -> str:
    return f"{of_source} in the source, {of_cluster} in the cluster"


def _shown_time(time_ms: int) -> str:
    try:
        return f"at {(EPOCH + timedelta(milliseconds=time_ms)).isoformat(timespec='milliseconds')[:-6]}Z"
    except OverflowError:
        return "never" if time_ms == NEVER else f"at {time_ms} ms"

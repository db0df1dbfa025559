"""Copies and follows a server that does not allow replication: scans its keys, and copies each again when it changes.

Tracking begins before the scan, so a key is either read after its last change, or invalidated after it was read. An
invalidated name is read in every database. What has no invalidation is polled: streams (migration/stream_watch),
libraries, and the number of SWAPDB calls. A database is emptied and scanned again after a flush, a SWAPDB or a lost
connection.

Guarantees: ``follow`` returns only if the source has had no write since before the last poll of all these, and the
cluster has every key that was invalidated until then. Before that, the cluster shows no single moment of the source.
A source that keeps dropping the connection is not scanned again and again: the import fails.
The cluster is never emptied for a source that has restarted, because that may have lost its data.
"""

from __future__ import annotations

import pickle
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from math import inf
from tempfile import gettempdir
from time import monotonic, sleep
from typing import BinaryIO, Final

from kvservice.migration.command_reader import SENTINEL_CHANNEL, Write
from kvservice.migration.display import Display
from kvservice.migration.errors import MigrationError
from kvservice.migration.key_reader import SCAN_KEYS, Dump, KeyReader, key_counts, parts_of
from kvservice.migration.loader import Loader
from kvservice.migration.rdb_reader import Library, Part, Refusal
from kvservice.migration.record import Progress
from kvservice.migration.replica import POLL_SECONDS, QUIET_SECONDS, RECONNECTS_MAX, SILENCE_SECONDS_MAX
from kvservice.migration.source import CHANGES, RefusedError, Source, change_count
from kvservice.migration.source_memory import SourceMemory
from kvservice.migration.stream_watch import StreamWatch
from kvservice.migration.switch import Switch
from kvservice.migration.tracking import Tracking
from kvservice.settings.printable import quoted

ROUND_SECONDS: Final = 0.1
"""The shortest round, so that a key which changes all the time is copied at most ten times a second."""
LARGE_BYTES: Final = 1024 * 1024
REST_FACTOR: Final = 4
"""Until the switch, a large key and the poll of the streams rest this many times as long as they have taken."""
LARGE_WARNINGS_MAX: Final = 10
WRITTEN_MEANWHILE: Final = (
    "the source was written to or saved during the scan, which is no snapshot, so keys that changed may be outdated or "
    "missing; stop the writers and import again, or check with --verify"
)
STABLE_SECONDS: Final = 60.0
"""After this long in sync, a lost connection no longer counts as one in a row."""


class Scanner:
    """One import by scanning. Its methods raise MigrationError, OSError, and the loader's errors."""

    def __init__(self, source: Source, memory: SourceMemory, display: Display, *, follows: bool) -> None:
        self._source = source
        self._memory = memory
        self._display = display
        self._follows = follows
        self._switch = Switch(source, display)
        self._connections = ExitStack()
        self._streams = StreamWatch()
        self._fields: dict[str, str] = {}
        """The source's latest INFO."""
        self._swaps: str | None = None
        """The source's count of SWAPDB calls; None if it shows none."""
        self._databases: set[int] = set()
        """Those in which the source has had keys."""
        self._stale: set[int] = set()
        """Those that must be scanned again."""
        self._libraries: set[Library | Refusal] = set()
        self._resting: dict[bytes, float] = {}
        """When each large key may be copied again."""
        self._warned: set[bytes] = set()
        self._copies = self._losses = 0
        self._is_connected = False
        self.is_switching = False

    def close(self) -> None:
        """Close the connections."""
        self._is_connected = False
        self._connections.close()

    @property
    def progress(self) -> Progress:
        """Which server is followed. There is no position, because invalidations cannot be asked for again."""
        return Progress(self._fields.get("run_id") or str(self._source), "")

    def begin(self, recorded: Progress | None) -> bool:
        """Connect, and begin to track. An import never resumes: what changed while none ran is unknown."""
        self._connect()
        with suppress(RefusedError):
            if self._follows and self._reader.pipeline.ask("PUBSUB NUMSUB", SENTINEL_CHANNEL)[1]:
                self._switch.note_sentinel()
        return False

    def _connect(self) -> None:
        self._reader = self._connections.enter_context(closing(KeyReader(self._source, self._memory)))
        if self._follows:
            self._tracking = self._connections.enter_context(closing(Tracking(self._source)))
        self._read_info()
        self._databases |= self._reader.databases()
        if self._follows and self._tracking.run_id != self._fields.get("run_id"):
            raise MigrationError("its address leads to several servers; name the primary")
        self._is_connected = True

    def _read_info(self) -> None:
        """Read INFO, and mark all databases as stale if they were swapped or the server was replaced."""
        before, swaps_before = self._fields, self._swaps
        fields, self._swaps = self._reader.info(), self._count_of_swaps()
        if before and fields.get("run_id") != before.get("run_id"):
            history = before.get("master_replid")
            if history is None or history not in (fields.get("master_replid"), fields.get("master_replid2")):
                raise MigrationError("it has restarted or was replaced, and may have lost data; check it first")
            self._stale |= self._databases
        self._fields = fields
        self._switch.note(fields)
        self._databases |= key_counts(fields).keys()  # `_may_end` finds those that INFO does not show
        if before and self._swaps != swaps_before:
            self._scan_again(self._databases, "the source has run SWAPDB, or has reset its statistics")

    def _count_of_swaps(self) -> str | None:
        try:
            fields = self._reader.pipeline.info(b"commandstats")
        except RefusedError as error:
            if error.is_temporary:
                raise
            return None
        if not any(name.startswith("cmdstat_") for name in fields):
            return None
        return fields.get("cmdstat_swapdb", "").partition(",")[0]

    def _scan_again(self, databases: set[int], reason: str) -> None:
        if databases - self._stale:
            self._display.say(f"{reason}; scanning {', '.join(f'db{number}' for number in sorted(databases))} again")
        self._stale |= databases

    # -- the first copy -----------------------------------------------------------------------------------------------

    def first_copy(self, spool: BinaryIO | None) -> Iterator[Part]:
        """Return the source's data. With ``spool``, it is read to its end first."""
        if spool is None:
            return self._first_scan("copying", may_fail=self._follows)
        count = 0
        for part in self._first_scan("checking", may_fail=False):
            count += 1
            try:
                pickle.dump(part, spool)
            except OSError as error:
                raise MigrationError(
                    f"its data cannot be kept in {gettempdir()}: {error.strerror}; TMPDIR names another directory"
                ) from None
        spool.seek(0)
        return self._spooled(spool, count)

    def _spooled(self, spool: BinaryIO, count: int) -> Iterator[Part]:
        with self._display.bar("copying", count, "batches") as advance:
            for _ in range(count):
                yield pickle.load(spool)  # a file without a name, which only this process has written
                advance(1)

    def _first_scan(self, title: str, *, may_fail: bool) -> Iterator[Part]:
        changes = change_count(self._fields)
        try:
            self._libraries = set(self._reader.libraries())
            yield from self._libraries
            yield from self._scan(sorted(self._databases), title)
        except (OSError, RefusedError) as error:
            if not (may_fail and _is_temporary(error)):
                raise
            self._note_loss(error)  # `follow` connects and scans again
        if self._follows:
            return
        if CHANGES not in self._fields:
            self._display.say("warning: the source's INFO does not show whether it was written to during the scan")
        elif change_count(self._reader.info()) != changes:
            yield Refusal(None, b"SCAN", WRITTEN_MEANWHILE)

    def _scan(self, databases: Sequence[int], title: str) -> Iterator[Part]:
        counts = key_counts(self._fields)
        with self._display.bar(title, sum(counts.get(number, 0) for number in databases), "keys") as advance:
            for database in databases:
                for keys in self._reader.scan(database):
                    for dumps in self._reader.dumps(database, keys):
                        yield from parts_of(database, dumps)
                        if self._follows:
                            self._streams.note(database, dumps)
                    if self._follows:
                        self._tracking.receive()  # as a set they take less room
                    advance(len(keys))

    # -- following ----------------------------------------------------------------------------------------------------

    def follow(self, loader: Loader) -> None:
        """Copy what changes. Return when the switch has been requested and no change is left."""
        keys, libraries = loader.keys, loader.libraries
        while True:
            if not self._is_connected:
                self._reconnect()
            try:
                self._follow_connection(loader)
                break
            except (OSError, RefusedError) as error:
                if not _is_temporary(error):
                    raise
                self._note_loss(error)
        # As for a replica, the summary counts the first copy as keys, and all that followed as commands.
        loader.commands += loader.keys - keys
        loader.keys, loader.libraries = keys, libraries

    def _note_loss(self, error: OSError | RefusedError) -> None:
        self.close()
        self._losses += 1
        if self._losses > RECONNECTS_MAX:
            raise MigrationError(f"the connection was lost {self._losses} times in a row: {error}") from None

    def _reconnect(self) -> None:
        self._display.say(f"lost the connection to {self._source}; trying again for {SILENCE_SECONDS_MAX:.0f} s")
        deadline_s = monotonic() + SILENCE_SECONDS_MAX
        while not self._is_connected:
            sleep(POLL_SECONDS)
            try:
                self._connect()
            except (OSError, RefusedError) as error:
                self.close()
                if monotonic() > deadline_s:
                    raise MigrationError(f"it is gone, so its last writes may be missing: {error}") from None
        self._scan_again(self._databases, "connected again, but changes may have been missed")

    def _follow_connection(self, loader: Loader) -> None:
        polled_s, streams_due_s, stable_s = -inf, 0.0, inf
        has_final_poll = False
        """Whether all that has no invalidation was read after the INFO that the switch has last seen."""
        while True:
            started_s = monotonic()
            has_scanned = self._bring_databases_up_to_date(loader)
            copy_seconds = self._copy_changed_keys(loader)
            if monotonic() - polled_s >= QUIET_SECONDS:
                polled_s, is_switching = monotonic(), self.is_switching
                self._display.status(
                    f"following: {self._copies:,} keys copied again, {len(self._tracking.keys):,} waiting"
                )
                if not has_scanned and copy_seconds < QUIET_SECONDS:
                    self._switch.announce()
                    stable_s = min(stable_s, polled_s + STABLE_SECONDS)
                elif not has_scanned:
                    self._memory.warn_if_slowed()
                if polled_s > stable_s:
                    self._losses = 0
                if self._may_end(is_switching=is_switching, has_caught_up=has_final_poll):
                    return
                self._copy_libraries(loader)
                has_final_poll = is_switching
                if is_switching and self._swaps is None and self._databases - {0}:
                    self._scan_again(self._databases, "without INFO commandstats, a SWAPDB would go unnoticed")
                if is_switching or monotonic() > streams_due_s:
                    self._poll_streams(is_final=is_switching)
                    streams_due_s = monotonic() + REST_FACTOR * (monotonic() - polled_s)
            sleep(max(0, started_s + ROUND_SECONDS - monotonic()))

    def _may_end(self, *, is_switching: bool, has_caught_up: bool) -> bool:
        self._read_info()
        if is_switching and (unknown := self._reader.databases() - self._databases):
            self._databases |= unknown
            self._scan_again(unknown, "the source has keys that its INFO has not shown")
        has_caught_up = has_caught_up and not self._stale
        # Where INFO does not count the writes, the keys that had to be copied stand for them.
        fields = {CHANGES: str(self._copies)} | self._fields
        return self._switch.poll(fields, is_switching=is_switching, has_caught_up=has_caught_up)

    def _bring_databases_up_to_date(self, loader: Loader) -> bool:
        """Scan the databases that were flushed or swapped, and return whether there were any."""
        tracking = self._tracking
        tracking.receive()
        count_at_flush, tracking.count_at_flush = tracking.count_at_flush, None
        self._read_info()
        if count_at_flush is not None:
            # A flushed database has only keys that were invalidated since. But a replica loads its keys without that.
            tracking.receive()
            most = tracking.count - count_at_flush if self._fields.get("role") == "master" else inf
            counts = key_counts(self._fields)
            self._scan_again({it for it in self._databases if counts.get(it, 0) <= most}, "the source was flushed")
        if not self._stale:
            return False
        loader.flush()  # a lost connection may have left earlier versions of keys there
        stale = sorted(self._stale)
        for database in stale:
            loader.add([Write(database, [b"FLUSHDB"])])
            self._streams.forget(database)
        for part in self._scan(stale, "copying again"):
            loader.add(part)
        loader.flush()
        self._stale.clear()
        return True

    def _copy_changed_keys(self, loader: Loader) -> float:
        """Copy the invalidated keys that are not resting. Return how long all but the large ones took."""
        started_s, large_seconds = monotonic(), 0.0
        self._resting = {key: due_s for key, due_s in self._resting.items() if due_s > started_s}
        resting = set() if self.is_switching else self._tracking.keys.intersection(self._resting)
        keys, self._tracking.keys = list(self._tracking.keys - resting), resting
        if keys:
            self._read_info()  # one of them may be the first of its database
        for first in range(0, len(keys), SCAN_KEYS):
            missing: list[Write] = []
            for database in sorted(self._databases):
                read_s = monotonic()
                for dumps in self._reader.dumps(database, keys[first : first + SCAN_KEYS]):
                    if large := [dump for dump in dumps if len(dump.payload or b"") > LARGE_BYTES]:
                        # The cluster can take longer to store a key than the source to send it, so both count.
                        read_seconds = monotonic() - read_s
                        loader.flush()
                        store_s = monotonic()
                        missing += self._store(loader, database, dumps)
                        loader.flush()
                        seconds = read_seconds + monotonic() - store_s
                        large_seconds += seconds
                        self._let_rest(database, large, seconds)
                    else:
                        missing += self._store(loader, database, dumps)
                    read_s = monotonic()
            loader.add(missing)
            self._tracking.receive()
        loader.flush()
        return monotonic() - started_s - large_seconds

    def _store(self, loader: Loader, database: int, dumps: Sequence[Dump]) -> list[Write]:
        """Give the loader the keys that exist, and return the commands that delete the others."""
        for part in parts_of(database, dumps):
            loader.add(part)
        missing = [Write(database, [b"UNLINK", dump.key]) for dump in dumps if dump.payload is None]
        self._streams.note(database, dumps)
        self._copies += len(dumps) - len(missing)
        return missing if database < loader.databases else []

    def _let_rest(self, database: int, dumps: Sequence[Dump], seconds: float) -> None:
        for key, payload, _expiry_ms in dumps:
            self._resting[key] = monotonic() + REST_FACTOR * seconds
            if key not in self._warned and len(self._warned) < LARGE_WARNINGS_MAX:
                self._warned.add(key)
                self._display.say(
                    f"warning: db{database} {quoted(key[:100])} has {len(payload or b''):,} bytes and is copied whole "
                    f"when it changes; that took {seconds:.1f} s, which the switch may take longer"
                )

    def _copy_libraries(self, loader: Loader) -> None:
        libraries = set(self._reader.libraries())
        if libraries != self._libraries:
            loader.add([Write(0, [b"FUNCTION", b"FLUSH"])])
            for library in libraries:
                loader.add(library)
            loader.flush()
            self._libraries = libraries
            self._copies += 1

    def _poll_streams(self, *, is_final: bool) -> None:
        for keys in self._streams.changed(self._reader):
            self._tracking.keys.update(keys)
            self._tracking.receive()
            if self.is_switching and not is_final:
                return  # the switch needs a poll of its own, and should not wait for this one


def _is_temporary(error: OSError | RefusedError) -> bool:
    return isinstance(error, OSError) or error.is_temporary

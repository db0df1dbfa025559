"""Finds the states that can be rebuilt from a data directory, even a damaged one, for `redan recover` and `restore`.

A start that finds damage moves the log and the snapshots to ``damaged/LABEL-wal`` and ``damaged/LABEL-snapshots``, and
begins a quarantine. Until that has ended, these may hold the only copy of acknowledged writes, so they are read too.
So are the keys that the node saved when its log was deleted (cluster/rescued).

Guarantees: read-only, and takes no lock. Each result is a prefix of a log that the node has really had: entries on both
sides of a damaged frame are joined only if that frame cannot have replaced the earlier ones.
Leaves to the caller: saying what is lost, and that the last entries may never have been committed.
Reference: Raft thesis, section 3.5 (the Log Matching Property).
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from time import time_ns
from typing import Final, NamedTuple

from kvservice.cluster.rescued import list_rescues
from persistence.data_dir import DAMAGED
from persistence.disk import Disk
from persistence.errors import Damaged
from persistence.log_reading import surviving_records
from persistence.record import WalRecord
from persistence.segment import list_segments
from persistence.snapshot import SnapshotReader
from persistence.snapshot_files import list_snapshots
from persistence.snapshot_format import SnapshotMeta
from replication.core.messages import Entry
from replication.storage import (
    COMMIT_RECORD,
    ENTRY_RECORD,
    HARD_STATE_RECORD,
    RESTART_RECORD,
    TermRuns,
    decode_entry,
    decode_hard_state,
)

BATCH_BYTES: Final = 8 << 20
"""Entries are returned in lists of about this size, which bounds memory use."""
ENTRY_OVERHEAD_BYTES: Final = 200


@dataclass
class EntryRange:
    """Consecutive entries of one log; empty if ``last_index`` is before ``first_index``."""

    first_index: int
    last_index: int
    first_stamp_ms: int
    last_stamp_ms: int
    terms: TermRuns = field(default_factory=TermRuns)
    is_before_damage: bool = False
    """Whether an unreadable frame follows, which may have replaced the last entries."""

    def continues(self, snapshot: SnapshotMeta) -> bool:
        """Return whether it has the entry that follows a snapshot."""
        if not self.first_index <= snapshot.last_index + 1 <= self.last_index:
            return False
        term = self.terms.term_of(snapshot.last_index)
        return self.terms.runs[0][1] >= snapshot.last_term if term is None else term == snapshot.last_term

    def cut(self, index: int) -> None:
        """Drop the entries from ``index`` on."""
        self.terms.cut(index)
        self.last_index = min(self.last_index, index - 1)


class IntactLog:
    """The readable parts of a log. Raises DiskFailed."""

    def __init__(self, path: Path, disk: Disk, salt: bytes | None) -> None:
        self.path = path
        self.ranges: list[EntryRange] = []
        self.commit_index = 0
        self.is_quarantined = True
        """Also true of a log without any hard state, which is how a quarantine begins."""
        self.is_end_missing = True
        """Whether entries may have followed the last readable one."""
        self._disk, self._salt = disk, salt
        for record in self._records():
            if record is None:
                self.is_end_missing = True
                if self.ranges:
                    self.ranges[-1].is_before_damage = True
            elif record.kind == ENTRY_RECORD:
                self._note(decode_entry(record))
                self.is_end_missing = False
            elif record.kind == COMMIT_RECORD:
                self.commit_index = max(self.commit_index, record.index)
            elif record.kind == HARD_STATE_RECORD:
                self.is_quarantined = decode_hard_state(record).quarantined
            elif record.kind == RESTART_RECORD:
                self._cut(self.commit_index + 1)
                self.commit_index = max(self.commit_index, record.index)
                self.is_end_missing = False

    def _records(self) -> Iterator[WalRecord | None]:
        return surviving_records(self.path, self._disk, self._salt) if self.path.is_dir() else iter(())

    def _cut(self, index: int) -> None:
        while self.ranges and self.ranges[-1].first_index >= index:
            self.ranges.pop()
        if self.ranges:
            self.ranges[-1].cut(index)

    def _note(self, entry: Entry) -> None:
        self._cut(entry.index)
        if not self.ranges or not self._is_next(self.ranges[-1], entry):
            self.ranges.append(EntryRange(entry.index, entry.index, entry.stamp_ms, entry.stamp_ms))
        last = self.ranges[-1]
        last.terms.note(entry.index, entry.term)
        last.last_index, last.last_stamp_ms, last.is_before_damage = entry.index, entry.stamp_ms, False

    def _is_next(self, earlier: EntryRange, entry: Entry) -> bool:
        is_certain = earlier.terms.last_term == entry.term or earlier.last_index <= self.commit_index
        return entry.index == earlier.last_index + 1 and (is_certain or not earlier.is_before_damage)

    def batches(self, entries: EntryRange, first_index: int) -> Iterator[list[Entry]]:
        """Yield the entries of a range from ``first_index`` on. Raises Damaged if the log has lost them meanwhile."""
        batch: list[Entry] = []
        index, size_bytes = first_index, 0
        for record in self._records():
            if record is None or record.kind != ENTRY_RECORD or record.index != index:
                continue
            if (entry := decode_entry(record)).term != entries.terms.term_of(index):
                continue
            batch.append(entry)
            size_bytes += ENTRY_OVERHEAD_BYTES + len(entry.payload)
            if index == entries.last_index:
                yield batch
                return
            if size_bytes >= BATCH_BYTES:
                yield batch
                batch, size_bytes = [], 0
            index += 1
        raise Damaged(str(self.path), 0, f"the entry {index} has disappeared", "use a copy that no node is running on")


class IntactSpan(NamedTuple):
    """An intact snapshot, or the empty state, and the entries that follow it without a gap."""

    snapshot_file: Path | None
    snapshot: SnapshotMeta
    log: IntactLog
    entries: EntryRange | None

    @property
    def last_index(self) -> int:
        """The last entry that can be rebuilt."""
        return self.entries.last_index if self.entries else self.snapshot.last_index

    @property
    def last_term(self) -> int:
        """The term of that entry."""
        return self.entries.terms.last_term if self.entries else self.snapshot.last_term

    def batches(self) -> Iterator[list[Entry]]:
        """Yield the entries after the snapshot. Raises StorageError."""
        return self.log.batches(self.entries, self.snapshot.last_index + 1) if self.entries else iter(())


class IntactData(NamedTuple):
    """What a data directory can provide."""

    spans: list[IntactSpan]
    """Oldest snapshot first."""
    written_index: int
    """How far the node's log went, as far as can be told. Entries after the ``best`` span are lost."""

    @property
    def best(self) -> IntactSpan | None:
        """The span that reaches furthest, from the newest snapshot that does."""
        return max(reversed(self.spans), key=_end_of, default=None)

    @property
    def loss(self) -> str:
        """A sentence about the entries that cannot be rebuilt; empty if there are none."""
        reached = self.best.last_index if self.best else 0
        if reached >= self.written_index:
            return ""
        return f"files are damaged or missing after entry {reached}, and the log went on to about {self.written_index}"


def _end_of(span: IntactSpan | None) -> tuple[int, int]:
    return (span.last_term, span.last_index) if span else (0, 0)


def damage_labels(path: Path, disk: Disk) -> list[int]:
    """Return the labels of all that was moved to ``damaged/``, newest first. Raises DiskFailed."""
    names = disk.listdir(path / DAMAGED) if DAMAGED in disk.listdir(path) else []
    return sorted({int(label) for name in names if (label := name.partition("-")[0]).isdecimal()}, reverse=True)


def new_label(path: Path, disk: Disk) -> str:
    """Return the label for the next move to ``damaged/``: the time, but above all others even if the clock is wrong."""
    return str(max([time_ns() // 1_000_000, *(label + 1 for label in damage_labels(path, disk))]))


def set_aside_data(path: Path, disk: Disk) -> list[tuple[Path, Path]]:
    """Return pairs of log and snapshot folders: the rescued ones, then those with data in ``damaged/`` by age."""
    pairs = [(rescue.folder / "wal", rescue.folder / "snapshots") for rescue in list_rescues(path, disk)]
    snapshots = path / "snapshots"
    for label in damage_labels(path, disk):
        wal = path / DAMAGED / f"{label}-wal"
        # After a crash between the two moves, the snapshots are still with the next log.
        if (moved := path / DAMAGED / f"{label}-snapshots").is_dir():
            snapshots = moved
        if (wal.is_dir() and list_segments(wal, disk)[0]) or (moved.is_dir() and list_snapshots(moved, disk)):
            pairs.append((wal, snapshots))
    return pairs


def find_intact_data(path: Path, disk: Disk, salt: bytes | None) -> IntactData:
    """Read a data directory, whose META has ``salt`` if it is readable. Raises DiskFailed, DataDirIncompatible."""
    found = []
    for wal, snapshots in [(path / "wal", path / "snapshots"), *set_aside_data(path, disk)]:
        log = IntactLog(wal, disk, salt)
        found.append(_data_of(log, snapshots, disk))
        # This log had all that the node ever acknowledged. Older ones may even be of another cluster.
        if not log.is_quarantined:
            break
    furthest = max(found, key=lambda data: _end_of(data.best))
    return furthest._replace(written_index=max(data.written_index for data in found))


def _data_of(log: IntactLog, snapshots: Path, disk: Disk) -> IntactData:
    files = list_snapshots(snapshots, disk) if snapshots.is_dir() else []
    starts: list[tuple[Path | None, SnapshotMeta]] = []
    if log.ranges and log.ranges[0].first_index == 1:
        starts.append((None, SnapshotMeta(0, 0, log.ranges[0].first_stamp_ms, b"")))
    for file in reversed(files):
        try:
            with SnapshotReader.open(file.path, disk) as reader:
                reader.verify()
                starts.append((file.path, reader.meta))
        except Damaged:
            continue
    spans = [
        IntactSpan(file, snapshot, log, next((each for each in log.ranges if each.continues(snapshot)), None))
        for file, snapshot in starts
    ]
    seen = max([log.commit_index, *(each.last_index for each in log.ranges), *(file.last_index for file in files)])
    return IntactData(spans, seen + 1 if seen and log.is_end_missing else seen)

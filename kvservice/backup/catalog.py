"""The in-memory listing of a backup target, and the points in time that can be restored from it. Does no I/O.

A *span* is a snapshot and the contiguous log after it; every entry in it can be restored. A *gap* is a range of entries
that the nodes had purged before a backup could copy them, as recorded by that backup. Other missing log is damage.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple

import msgspec

from kvservice.backup.times import format_time
from replication.log_time import SET_BACK_MS


class Moment(NamedTuple):
    """A restore point: a log index, or a time in ms."""

    value: int
    is_time: bool = False

    def position(self, index: int, stamp_ms: int) -> int:
        """Return an entry's index or timestamp, whichever this restore point uses."""
        return stamp_ms if self.is_time else index

    def __str__(self) -> str:
        return format_time(self.value) if self.is_time else f"index {self.value}"


class Snapshot(msgspec.Struct, frozen=True, order=True):
    """The metadata of a snapshot file, as in SnapshotFile of backup.proto."""

    index: int
    term: int
    stamp_ms: int
    keys: int
    size_bytes: int
    sha256: str

    @property
    def folder(self) -> str:
        """The snapshot's folder in the target."""
        return f"snapshots/{self.index:016d}-{self.sha256[:16]}"


class LogFile(NamedTuple):
    """A file of consecutive entries, as its name describes it."""

    first_index: int
    last_index: int
    last_stamp_ms: int
    name: str
    size_bytes: int


class Gap(NamedTuple):
    """Consecutive entries that are not in the target."""

    first_index: int
    last_index: int

    @property
    def name(self) -> str:
        """The name of the file that records the gap."""
        return f"gaps/{self.first_index:016d}-{self.last_index:016d}"

    def __str__(self) -> str:
        return f"entries {self.first_index} to {self.last_index}"


class Span(NamedTuple):
    """A snapshot and the contiguous log after it."""

    snapshot: Snapshot
    log: list[LogFile]

    @property
    def last_index(self) -> int:
        """The last entry that can be restored."""
        return self.log[-1].last_index if self.log else self.snapshot.index

    @property
    def last_stamp_ms(self) -> int:
        """The time of that entry."""
        return self.log[-1].last_stamp_ms if self.log else self.snapshot.stamp_ms

    def __str__(self) -> str:
        first, last = format_time(self.snapshot.stamp_ms), format_time(self.last_stamp_ms)
        return f"index {self.snapshot.index} ({first}) to {self.last_index} ({last})"


@dataclass
class Catalog:
    """The files of a target; each list has the oldest first."""

    cluster_id: str = ""
    """Empty if nothing was written yet."""
    recorded_index: int | None = None
    """The archived index recorded in archive.json; None if that file is missing or damaged."""
    snapshots: list[Snapshot] = field(default_factory=list)
    unfinished: list[Snapshot] = field(default_factory=list)
    log: list[LogFile] = field(default_factory=list)
    """Files may overlap if backups ran concurrently."""
    gaps: list[Gap] = field(default_factory=list)
    damage: list[str] = field(default_factory=list)
    """What was found wrong while the target was listed."""

    @property
    def archived_index(self) -> int:
        """The index after which archiving continues. Requires at least one snapshot."""
        return max(
            [self.snapshots[0].index, *(gap.last_index for gap in self.gaps), *(file.last_index for file in self.log)]
        )

    @property
    def last_stamp_ms(self) -> int:
        """The time of the last entry that can be restored; 0 without a snapshot."""
        return self.spans()[-1].last_stamp_ms if self.snapshots else 0

    @property
    def is_set_back(self) -> bool:
        """Whether the names of the files show that the log's time was set back."""
        ends = [(one.index, one.stamp_ms) for one in self.snapshots]
        ends += [(file.last_index, file.last_stamp_ms) for file in self.log]
        return any(after[1] < before[1] - SET_BACK_MS for before, after in pairwise(sorted(ends)))

    def span_of(self, snapshot: Snapshot) -> Span:
        """Return what can be restored from one snapshot."""
        span = Span(snapshot, [])
        for file in self.log:
            if file.first_index <= span.last_index + 1 <= file.last_index:
                span.log.append(file)
        return span

    def spans(self) -> list[Span]:
        """Return everything that can be restored, without the spans that lie inside others."""
        spans: list[Span] = []
        for snapshot in self.snapshots:
            if not spans or snapshot.index > spans[-1].last_index:
                spans.append(self.span_of(snapshot))
        return spans

    def problems(self) -> list[str]:
        """Return the damage that can be detected without reading the snapshots or the log."""
        problems = list(self.damage)
        if self.snapshots:
            index, end = self.snapshots[0].index, (self.recorded_index or 0) + 1
            # An empty range at the recorded end reveals missing last files.
            for first, last in sorted([*self.gaps, *(file[:2] for file in self.log), (end, end - 1)]):
                if first > index + 1:
                    problems.append(f"the log files with {Gap(index + 1, first - 1)} are missing")
                index = max(index, last)
        elif self.recorded_index and not problems:
            problems.append("all snapshots are missing")
        return problems

"""The log as the core sees it: its positions, the term of every index, and the newest entries.

Positions, each inclusive::

    base ≤ applied ≤ committed ≤ last        entries up to base exist only in a snapshot
    durable ≤ handed_out ≤ last              committed may be ahead of durable if other nodes hold the entry
    memory_first .. last                     in memory; entries between base and memory_first are on disk only

Terms are stored as runs (first index, term), one per leader, so the term of every index from ``base_index`` on is known
without reading the disk.

Guarantees: an entry stays in memory until it is durable and applied. After that, at most ``retain_bytes`` of payload
in at most ``RETAINED_ENTRIES_MAX`` entries are kept for lagging peers. A committed entry is never replaced.
Leaves to the caller: replaying committed entries of earlier runs, which are on disk only (``replay_end``).
Reference: Raft thesis, sections 3.5 (log matching) and 5.1 (compaction).
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from typing import Final

from replication.core.messages import CONFIGURATION, Entry

RETAINED_ENTRIES_MAX: Final = 1 << 15
"""An entry takes about 250 bytes beside its payload, so ``retain_bytes`` alone does not limit short or empty ones."""


class RaftLog:
    """Positions, terms and newest entries of one node's log."""

    __slots__ = (
        "applied",
        "applied_bytes",
        "base_index",
        "base_term",
        "committed",
        "configuration_indexes",
        "durable",
        "entries",
        "handed_out",
        "last_index",
        "last_term",
        "memory_first",
        "retain_bytes",
        "run_starts",
        "run_terms",
        "unapplied_bytes",
    )

    def __init__(
        self,
        last_index: int,
        last_term: int,
        applied: int,
        *,
        committed: int | None = None,
        runs: Sequence[tuple[int, int]] = (),
        configuration_indexes: Sequence[int] = (),
    ) -> None:
        # runs: (first index, term) in order, starting at the snapshot's last index or at the oldest entry on disk.
        # Without runs only the last entry's term is known, and a peer that is behind it needs a snapshot.
        # configuration_indexes: the indexes of the membership changes on disk.
        known = list(runs) or [(last_index, last_term)]
        if known[0][0] == 1:
            known.insert(0, (0, 0))
        assert known[0][0] <= applied or not runs
        assert known[-1][0] <= last_index
        assert known[-1][1] == last_term
        self.base_index, self.base_term = known[0]
        """The oldest index whose term is known. The entries after it are available in memory or on disk."""
        self.run_starts = [start for start, _ in known]
        self.run_terms = [term for _, term in known]
        assert self.run_starts == sorted(set(self.run_starts))
        assert self.run_terms == sorted(self.run_terms)
        self.entries: list[Entry] = []
        self.memory_first = last_index + 1
        """Index of ``entries[0]``, or the next index if there are none."""
        self.last_index = last_index
        self.last_term = last_term
        self.handed_out = last_index
        """Entries up to here were given to the driver for the disk."""
        self.durable = last_index
        """Entries up to here are on this node's disk."""
        self.applied = applied
        self.committed = applied if committed is None else committed
        assert self.applied <= self.committed <= last_index
        self.configuration_indexes = [index for index in configuration_indexes if applied < index <= last_index]
        """The indexes of unapplied membership changes, in order."""
        self.unapplied_bytes = 0
        """Payload bytes of the entries in memory that are not applied."""
        self.applied_bytes = 0
        """Payload bytes of the entries in memory that are applied."""
        self.retain_bytes = 0
        """The limit of ``applied_bytes``; 0 if there is no peer to keep entries for."""

    # -- queries -------------------------------------------------------------------------------------------------------

    def term_of(self, index: int) -> int | None:
        """Return the term of the entry at ``index``, or None before the base and after the end."""
        if index == self.last_index:
            return self.last_term
        if not self.base_index <= index <= self.last_index:
            return None
        if index >= self.run_starts[-1]:
            return self.run_terms[-1]
        return self.run_terms[bisect_right(self.run_starts, index) - 1]

    def contradicts(self, index: int, term: int) -> bool:
        """Return whether a log with an entry of ``term`` at ``index`` is known to lack a committed entry."""
        if index < self.base_index:
            return term > self.base_term
        return index <= self.committed and self.term_of(index) != term

    def last_of_term_at_most(self, index: int, term: int) -> tuple[int, int]:
        """Return the last position up to ``index`` whose term is at most ``term``, as (index, term).

        Two logs that differ at ``index`` cannot match after the returned position. The search stops at the base. An
        ``index`` before the base is returned as it is, with term 0.
        """
        if index < self.base_index:
            return index, 0
        index = min(index, self.last_index)
        run = bisect_right(self.run_starts, index) - 1
        while run and self.run_terms[run] > term:
            index = self.run_starts[run] - 1
            run -= 1
        return (index, self.run_terms[run]) if self.run_terms[run] <= term else (self.base_index, self.base_term)

    def is_up_to_date(self, last_index: int, last_term: int) -> bool:
        """Return whether a log with this last entry is at least as up to date as ours (thesis, section 3.6.1)."""
        return last_term > self.last_term or (last_term == self.last_term and last_index >= self.last_index)

    def sliced(self, first: int, bytes_max: int) -> tuple[list[Entry], int]:
        """Return entries in memory from ``first`` on and their payload bytes: at least one, up to ``bytes_max``."""
        assert first >= self.memory_first
        entries = self.entries[first - self.memory_first :]
        size = 0
        for entry in entries:
            size += len(entry.payload)
            if size > bytes_max and entry.index > first:
                return entries[: entry.index - first], size - len(entry.payload)
        return entries, size

    def is_small(self, first: int, bytes_max: int) -> bool:
        """Return whether the entries from ``first`` on are in memory, with less than ``bytes_max`` of payload."""
        start = first - self.memory_first
        if start < 0:
            return False
        size = 0
        for entry in self.entries[start:]:
            size += len(entry.payload)
            if size >= bytes_max:
                return False
        return bytes_max > 0

    @property
    def replay_end(self) -> int:
        """The last committed entry that the driver has to read from disk and apply first; ``applied`` if none."""
        return max(self.applied, min(self.committed, self.memory_first - 1))

    @property
    def has_unapplied_configuration(self) -> bool:
        """Whether a committed membership change is not applied."""
        return bool(self.configuration_indexes) and self.configuration_indexes[0] <= self.committed

    # -- appending and truncating --------------------------------------------------------------------------------------

    def append(self, entry: Entry) -> None:
        """Add an entry at the end."""
        term, index = entry.term, entry.index
        assert index == self.last_index + 1
        if term != self.last_term:
            assert term > self.last_term
            self.run_starts.append(index)
            self.run_terms.append(term)
            self.last_term = term
        self.entries.append(entry)
        self.last_index = index
        self.unapplied_bytes += len(entry.payload)
        if entry.kind == CONFIGURATION:
            self.configuration_indexes.append(index)

    def first_conflict(self, entries: list[Entry]) -> int:
        """Return how many of ``entries`` are in the log already; they follow an entry that is known to match."""
        for count, entry in enumerate(entries):
            if entry.index > self.last_index or self.term_of(entry.index) != entry.term:
                return count
        return len(entries)

    def truncate(self, last_index: int) -> None:
        """Drop the entries after ``last_index``, which conflict with the leader's."""
        assert self.committed <= last_index
        assert self.base_index <= last_index < self.last_index
        if last_index + 1 < self.memory_first:
            self.memory_first = last_index + 1
        kept = last_index + 1 - self.memory_first
        self.unapplied_bytes -= sum(len(entry.payload) for entry in self.entries[kept:])
        del self.entries[kept:]
        while self.run_starts[-1] > last_index:
            self.run_starts.pop()
            self.run_terms.pop()
        while self.configuration_indexes and self.configuration_indexes[-1] > last_index:
            self.configuration_indexes.pop()
        self.last_index = last_index
        self.last_term = self.run_terms[-1]
        self.handed_out = min(self.handed_out, last_index)
        self.durable = min(self.durable, last_index)

    def restore(self, last_index: int, last_term: int) -> None:
        """Restart the log after a durable snapshot that is ahead of the commit index."""
        assert last_index > self.committed
        retain_bytes = self.retain_bytes
        RaftLog.__init__(self, last_index, last_term, last_index)
        self.retain_bytes = retain_bytes

    # -- to the disk, and to the state machine -------------------------------------------------------------------------

    def take_unpersisted(self) -> list[Entry]:
        """Return the entries that the driver has not yet been given, and remember that it has."""
        count = self.last_index - self.handed_out
        self.handed_out = self.last_index
        return self.entries[-count:] if count else []

    def became_durable(self, last_index: int) -> None:
        """Record that the entries up to ``last_index`` are on disk."""
        assert last_index <= self.handed_out
        if last_index > self.durable:
            self.durable = last_index

    def commit(self, index: int) -> bool:
        """Advance the commit index to ``index``; return whether it moved."""
        assert index <= self.last_index
        if index <= self.committed:
            return False
        self.committed = index
        return True

    def take_committed(self) -> list[Entry]:
        """Return the committed entries that are to be applied now, in order, and count them as applied.

        Returns nothing while older ones wait on disk to be replayed (``replay_end``).
        """
        applied = self.applied
        count = self.committed - applied
        start = applied + 1 - self.memory_first
        if count <= 0 or start < 0:
            return []
        self.applied = self.committed
        if not self.retain_bytes and count == len(self.entries) and self.durable == self.last_index:
            # Without peers, nothing needs these entries again.
            taken, self.entries, self.unapplied_bytes = self.entries, [], 0
            self.memory_first += count
            return taken
        taken = self.entries[start : start + count]
        size = 0
        for entry in taken:
            size += len(entry.payload)
        self.unapplied_bytes -= size
        self.applied_bytes += size
        has_too_many = self.applied - self.memory_first >= RETAINED_ENTRIES_MAX
        if self.applied_bytes > self.retain_bytes or has_too_many or not self.retain_bytes:
            self._drop_applied()
        return taken

    def replayed(self, index: int) -> None:
        """Count the next committed entry, which the driver has read from disk, as applied."""
        assert index == self.applied + 1
        assert index <= self.replay_end
        self.applied = index

    def compact(self, index: int) -> None:
        """Record that the entries up to ``index`` were purged, and only a snapshot covers them."""
        assert index <= self.applied
        term = self.term_of(index)
        if index <= self.base_index or term is None:
            return
        run = bisect_right(self.run_starts, index) - 1
        self.run_starts[: run + 1] = [index]
        self.run_terms[: run + 1] = [term]
        self.base_index = index
        self.base_term = term

    def _drop_applied(self) -> None:
        """Drop the oldest applied and durable entries until an eighth of both limits is free.

        Freeing an eighth at a time keeps this rare, since deleting from the front of a list takes linear time.
        """
        droppable = min(self.applied, self.durable) + 1 - self.memory_first
        enough = self.retain_bytes * 7 // 8
        surplus = self.applied + 1 - self.memory_first - RETAINED_ENTRIES_MAX * 7 // 8
        size = self.applied_bytes
        count = 0
        while count < droppable and (size > enough or count < surplus or not self.retain_bytes):
            size -= len(self.entries[count].payload)
            count += 1
        del self.entries[:count]
        self.memory_first += count
        self.applied_bytes = size

"""Decides which holders of a read lease delay commits too much, and for how long they get no new lease.

The leader times one commit at a time, and at most one per tick: from when a majority has an entry until each holder has
it too. A holder is recalled in two cases:

A. It has kept the entry from committing for STALLED_CHECKS checks, which is 20 to 30 ms.
B. It is steadily late: its late acknowledgements outnumber its punctual ones by LATE_SCORE_MAX. An acknowledgement is
   late if it more than doubles the time of the commit, and adds at least LATE_MS_MIN.

A recalled holder is *barred* from a new lease for BARRED_MS_MIN. That time doubles if it is recalled again soon after,
or without having been punctual in between.

Guarantees: nothing here decides whether a read is safe. Memory is bounded by the members.
Leaves to the caller: sending the recalls, and waiting for a holder until it has released its lease.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from msgspec import Struct

from replication.core.raft import Raft
from replication.log_time import LogTime

STALLED_CHECKS: Final = 3
"""Checks count instead of time, because after a stall of the leader the acknowledgement may be waiting in a socket."""
LATE_MS_MIN: Final = 4
"""Equal nodes differ a little under load, and that should not cost a holder its lease."""
LATE_SCORE_MAX: Final = 8
RETRIED_SCORE: Final = LATE_SCORE_MAX - 2
"""A holder that was steadily late begins its next lease with this score, so that trying it again costs few writes."""
BARRED_MS_MIN: Final = 250
BARRED_MS_MAX: Final = 8000
FORGIVEN_MS: Final = 2000


class Record(Struct):
    """How one peer has done as a holder."""

    late_score: int = 0
    is_in_doubt: bool = False
    """Whether it was recalled, and has not brought its score down to 0 since."""
    barred_until_ms: int = 0
    barred_ms: int = 0
    """The length of the last bar."""


class TimedCommit(Struct):
    """An entry that a majority has, and the holders that have not acknowledged it yet."""

    index: int
    late_at_ms: int
    awaited: list[str]
    checks: int = 0


class LeaseRecalls:
    """The recalls of one leader."""

    def __init__(self, raft: Raft, log_time: LogTime, clock_ms: Callable[[], int]) -> None:
        self.count = 0
        """How often this node has recalled a lease."""
        self.is_timing = False
        """Whether ``time_commit`` is to be called whenever a majority has uncommitted entries."""
        self._raft = raft
        self._log_time = log_time
        self._clock_ms = clock_ms
        self._records: dict[str, Record] = {}
        self._timed: TimedCommit | None = None

    def is_barred(self, peer: str, now_ms: int) -> bool:
        """Return whether a peer must not get a lease now."""
        return self._is_stalling(peer) or (peer in self._records and now_ms < self._records[peer].barred_until_ms)

    def _is_stalling(self, peer: str) -> bool:
        timed = self._timed
        return timed is not None and timed.checks >= STALLED_CHECKS and peer in timed.awaited

    def time_commit(self, majority_index: int, holders: Collection[str]) -> None:
        """Begin to time the commit of an entry, or score the holders that have acknowledged it since the last call."""
        raft, now_ms = self._raft, self._clock_ms()
        if self._timed is None:
            if majority_index <= raft.log.committed or majority_index < raft.log.memory_first:
                return
            proposed_ms = raft.log.entries[majority_index - raft.log.memory_first].stamp_ms
            late_ms = max(LATE_MS_MIN, self._log_time.now_ms() - proposed_ms)
            self._timed = TimedCommit(majority_index, now_ms + late_ms, [*holders])
        timed = self._timed
        awaited = [holder for holder in timed.awaited if holder in holders and holder in raft.progress]
        timed.awaited = [holder for holder in awaited if raft.progress[holder].match < timed.index]
        for holder in awaited:
            if holder not in timed.awaited:
                self._score(holder, is_late=now_ms >= timed.late_at_ms)
        if not timed.awaited:
            self.stop_timing()

    def _score(self, holder: str, *, is_late: bool) -> None:
        record = self._record_of(holder)
        if is_late:
            record.late_score += 1
        elif record.late_score:
            record.late_score -= 1
            record.is_in_doubt &= record.late_score > 0

    def stop_timing(self) -> None:
        """Forget the commit that is being timed. The next check begins another."""
        self._timed, self.is_timing = None, False

    def find_late(self, majority_index: int, holders: Collection[str], now_ms: int) -> list[str]:
        """Bar and return the holders that are to be recalled. Call this once per wakeup of the node."""
        # No further acknowledgement may come, so a commit that is held back already has to be timed from here.
        self.time_commit(majority_index, holders)
        self.is_timing = True
        if self._timed is not None:
            self._timed.checks += 1
        for holder in holders:
            record = self._record_of(holder)
            if now_ms >= record.barred_until_ms and (self._is_stalling(holder) or record.late_score >= LATE_SCORE_MAX):
                self._bar(record, now_ms)
        # A recall may be lost, so it is repeated until the holder has released its lease.
        return [holder for holder in holders if self.is_barred(holder, now_ms)]

    def _bar(self, record: Record, now_ms: int) -> None:
        is_repeated = record.is_in_doubt or now_ms < record.barred_until_ms + FORGIVEN_MS
        record.barred_ms = min(max(2 * record.barred_ms if is_repeated else 0, BARRED_MS_MIN), BARRED_MS_MAX)
        record.barred_until_ms = now_ms + record.barred_ms
        record.late_score, record.is_in_doubt = min(record.late_score + 1, RETRIED_SCORE), True
        self.count += 1

    def _record_of(self, peer: str) -> Record:
        if peer not in self._records:
            self._records = {name: record for name, record in self._records.items() if name in self._raft.progress}
            self._records[peer] = Record()
        return self._records[peer]

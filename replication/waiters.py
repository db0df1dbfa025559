"""Tracks local proposals until their outcome is known, and reads until they are confirmed and may be served.

The outcome of a batch that was proposed as the entry (index, term)::

    CURRENT ── this entry is applied here ──────────────────────────► comes back with ``apply``
       │ leadership is lost, or the leader stalls
       ▼
    DISPLACED ─ this entry is applied here ─────────────────────────► comes back with ``apply``
              ─ another entry at its index, or one of a later term
                before it, is applied ──────────────────────────────► NotApplied: certain
              ─ a snapshot covers its index, or it times out ───────► OutcomeUnknown

An earlier entry of a later term is proof, because terms never decrease along a log and applied entries never change.

Guarantees: each batch gets one outcome. Batches with the same outcome get it in proposal order.
Leaves to the caller: the clock (ticks), and notifying the state machine.
Reference: Raft thesis, sections 3.6 and 6.3; hashicorp/raft's ErrLeadershipLost, which is split in two here.
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from replication.core.messages import Entry, ReadReady
from replication.errors import NotApplied, OutcomeUnknown

Proposal = tuple[int, int, int, object]
"""Index, term, payload bytes, batch."""


class Refusal(NamedTuple):
    """A failed proposal: its batch, its payload size and the error."""

    batch: object
    size: int
    error: NotApplied | OutcomeUnknown


class Proposals:
    """Local proposals whose outcome is still open."""

    __slots__ = ("_displaced", "current")

    def __init__(self) -> None:
        self.current: deque[Proposal] = deque()
        """The proposals of the current leadership, by index. The driver appends and pops them directly. Hot path."""
        self._displaced: deque[tuple[int, Proposal]] = deque()
        """(deadline in ticks, proposal) of earlier leaderships, in proposal order, so terms never decrease."""

    def __len__(self) -> int:
        return len(self.current) + len(self._displaced)

    @property
    def are_displaced(self) -> bool:
        """Whether there are batches of an earlier leadership."""
        return bool(self._displaced)

    def displace(self, deadline_ticks: int) -> None:
        """End the current leadership. Its proposals time out at ``deadline_ticks`` unless they are settled."""
        self._displaced.extend([(deadline_ticks, proposal) for proposal in self.current])
        self.current.clear()

    def settle(self, entry: Entry) -> tuple[Proposal | None, list[Refusal]]:
        """Return the displaced proposal that ``entry`` is, if any, and those that can no longer be committed.

        Call this for every entry before it is applied, or ``passed_by_snapshot`` in its place.
        """
        displaced = self._displaced
        first_index, first_term = displaced[0][1][:2]
        if first_term == displaced[-1][1][1] == entry.term:
            # Fast path: all proposals are of this entry's term, so only the first one can match, and none has failed.
            return (displaced.popleft()[1] if first_index == entry.index else None), []
        own: Proposal | None = None
        refused: list[Refusal] = []
        kept: deque[tuple[int, Proposal]] = deque()
        for deadline, proposal in displaced:
            index, term, size, batch = proposal
            if (index, term) == (entry.index, entry.term):
                own = proposal
            elif index <= entry.index or term < entry.term:
                refused.append(Refusal(batch, size, NotApplied(index, term)))
            else:
                kept.append((deadline, proposal))
        self._displaced = kept
        return own, refused

    def passed_by_snapshot(self, last_index: int, last_term: int) -> list[Refusal]:
        """Return the proposals that a snapshot covers (outcome unknown) or rules out (not applied)."""
        refused: list[Refusal] = []
        kept: deque[tuple[int, Proposal]] = deque()
        for deadline, proposal in self._displaced:
            index, term, size, batch = proposal
            if index <= last_index:
                reason = f"a snapshot at {last_index} took the place of the log"
                refused.append(Refusal(batch, size, OutcomeUnknown(index, term, reason)))
            elif term < last_term:
                refused.append(Refusal(batch, size, NotApplied(index, term)))
            else:
                kept.append((deadline, proposal))
        self._displaced = kept
        return refused

    def expired(self, ticks: int) -> list[Refusal]:
        """Return the proposals that have timed out. Deadlines are in order."""
        refused: list[Refusal] = []
        while self._displaced and self._displaced[0][0] <= ticks:
            index, term, size, batch = self._displaced.popleft()[1]
            refused.append(Refusal(batch, size, OutcomeUnknown(index, term, "no leader told in time")))
        return refused


class Reads:
    """Pending reads in request order. The core knows each by its context number."""

    __slots__ = ("_last_context", "_unconfirmed", "confirmed")

    def __init__(self) -> None:
        self._unconfirmed: dict[int, object] = {}
        self.confirmed: deque[tuple[int, object]] = deque()
        """(index that must be applied, batch). Indexes never decrease, because rounds are confirmed in order."""
        self._last_context = 0

    def add(self, batch: object) -> int:
        """Register a batch of reads; return its context number."""
        self._last_context += 1
        self._unconfirmed[self._last_context] = batch
        return self._last_context

    def confirm(self, reads: list[ReadReady]) -> None:
        """Record the read index of each confirmed read, in order."""
        for read in reads:
            self.confirmed.append((read.index, self._unconfirmed.pop(read.context)))

    def lose(self, contexts: list[int]) -> list[object]:
        """Return the batches of reads that will not be confirmed."""
        return [self._unconfirmed.pop(context) for context in contexts]

    def take(self, applied: int) -> list[object]:
        """Return the batches that may be served once ``applied`` is applied."""
        confirmed = self.confirmed
        taken: list[object] = []
        while confirmed and confirmed[0][0] <= applied:
            taken.append(confirmed.popleft()[1])
        return taken

"""How the log's time relates to the voters' clocks, as replicated state (commands/internal/clocks).

While the log's time is far ahead, the leader notes by how much before it proposes a write. A note is valid for VALID_MS
of the log's time, so none has to withdraw it.

Guarantees: every node refuses the same commands, although their clocks differ.
Leaves to the caller: renewing the note (dispatch/leader/log_ahead).
"""

from __future__ import annotations

from typing import Final

from kvservice.state_machine.tables.registry import Record, TableFormat, checksum_of, register

VALID_MS: Final = 10_000


class ClockTable:
    """The leader's last note, and how far the log's time was ever set back."""

    def __init__(self) -> None:
        self._ahead_ms = self._noted_ms = 0
        self.set_back_ms = 0
        """The sum of all steps back. Added to the log's time, it gives a time that never decreases."""

    def note(self, ahead_ms: int, stamp_ms: int) -> None:
        """Record that the log's time is this far ahead of the clocks."""
        self._ahead_ms, self._noted_ms = ahead_ms, stamp_ms

    def ahead_ms(self, now_ms: int) -> int:
        """Return how far the log's time is ahead of the clocks; 0 unless that is far."""
        return self._ahead_ms if now_ms < self._noted_ms + VALID_MS else 0

    def set_back(self, by_ms: int, _to_ms: int) -> None:
        """Record that the log's time has been set to that of the clocks."""
        self._ahead_ms = self._noted_ms = 0
        self.set_back_ms += by_ms

    @property
    def digest(self) -> int:
        """A checksum of the table's content."""
        return sum(map(checksum_of, self.records()))

    def records(self) -> list[Record]:
        """Return one record, or none if the log's time was never far ahead."""
        return [[self._ahead_ms, self._noted_ms, self.set_back_ms]] if self._ahead_ms or self.set_back_ms else []

    def load(self, record: Record) -> None:
        """Load the record of a snapshot."""
        match record:
            case [int(ahead_ms), int(noted_ms), int(set_back_ms)]:
                self._ahead_ms, self._noted_ms, self.set_back_ms = ahead_ms, noted_ms, set_back_ms
            case _:
                raise ValueError("invalid record of the clocks")

    def take(self, other: ClockTable) -> None:
        """Replace the content with that of another table."""
        self._ahead_ms, self._noted_ms, self.set_back_ms = other._ahead_ms, other._noted_ms, other.set_back_ms


register(ClockTable, TableFormat("clocks", 30, level=8))

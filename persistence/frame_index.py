"""A sparse index of log frames, so that a reader can start near the entry that it wants.

A follower that is far behind is sent the log in pieces, each read separately. Without the index, every read would start
at the beginning of its segment: on average 8 MiB, or 50 ms of checksums and decoding.

Guarantees: every live entry from the index on lies after the position that ``place_for`` returns.
Leaves to the caller: locking, and adding positions in log order.
Bound: one position per STEP_BYTES of log, at 32 bytes of memory each: 256 KiB for a log of 1 GiB.
"""

from array import array
from bisect import bisect_left
from typing import NamedTuple

STEP_BYTES = 128 * 1024
"""An eighth of one read for a follower, so a read skips little compared with what it returns."""


class FramePlace(NamedTuple):
    """The start of a frame: its segment, its offset in bytes, and the checksum that it has to continue.

    last_index: of the last entry before it, at the time when it was written.
    """

    sequence: int
    offset: int
    crc: int
    last_index: int


class FrameIndex:
    """Frame positions in log order."""

    def __init__(self) -> None:
        self._columns = [array("Q") for _ in FramePlace._fields]
        """No object for each place: those would lie between the keys, and keep Python from returning their memory."""
        self._next: tuple[int, int] = (0, STEP_BYTES)
        """The (sequence, offset) from which the next position is worth recording."""

    def wants(self, sequence: int, offset: int) -> bool:
        """Return whether this position is far enough from the previous one, and from the start of the segment."""
        noted_sequence, next_offset = self._next
        return offset >= (next_offset if sequence == noted_sequence else STEP_BYTES)

    def note(self, place: FramePlace) -> None:
        """Record a position, which must come after all recorded ones."""
        for column, number in zip(self._columns, place, strict=True):
            column.append(number)
        self._next = place.sequence, place.offset + STEP_BYTES

    def place_for(self, index: int) -> FramePlace | None:
        """Return the last position that precedes every live entry from ``index`` on; None if there is none.

        When a position was recorded, the log ended at its ``last_index``. So any earlier record with a higher index had
        been replaced by then.
        """
        last_indexes = self._columns[-1]
        for at in reversed(range(len(last_indexes))):
            if last_indexes[at] < index:
                return FramePlace(*[column[at] for column in self._columns])
        return None

    def forget_before(self, sequence: int) -> None:
        """Drop the positions in segments before this one, which were purged."""
        count = bisect_left(self._columns[0], sequence)
        self._columns = [column[count:] for column in self._columns]

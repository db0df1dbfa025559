"""The fields of an expiring hash as commands see them: without those whose deadline has passed.

Expired fields stay stored until a log entry removes them (commands/hashes/expired_fields). Until then ``LiveFields``
hides them. It has the reading methods of a plain hash, so the same commands read both.

Guarantees: a field is hidden from its deadline on. As for keys, only the log advances time, so a read that depends on a
field which has expired by the wall clock only raises ``TimestampNeeded``. A copy never raises it.
Leaves to the caller: ``len`` and the positions of ``items`` count hidden fields too, so that a scan misses nothing.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast

from kvservice.keyspace.database import Clock, TimestampNeeded
from kvservice.structures import ExpiringHash, Hash
from kvservice.structures.id_map import ALL


class LiveFields:
    """A view of an expiring hash at one moment."""

    __slots__ = ("_clock", "stored")

    def __init__(self, stored: ExpiringHash, clock: Clock) -> None:
        self.stored = stored
        self._clock = clock.copy()

    def __len__(self) -> int:
        return len(self.stored)

    @property
    def encoding(self) -> int:
        """The encoding of the stored hash."""
        return self.stored.encoding

    @property
    def cost(self) -> int:
        """The memory of the stored hash in bytes."""
        return self.stored.cost

    def has_expired(self, field: bytes) -> bool:
        """Return whether the log has reached a field's deadline. Raise TimestampNeeded."""
        deadline_ms = self.stored.deadline_of(field)
        return deadline_ms is not None and self._clock.is_expired(deadline_ms)

    def count_expired(self) -> int:
        """Return how many fields are hidden. Raise TimestampNeeded."""
        count = self.stored.count_due(self._clock.expired_ms)
        if count != self.stored.count_due(self._clock.due_by(self._clock.now_ms)):
            raise TimestampNeeded
        return count

    def get(self, field: bytes) -> bytes | None:
        """Return a field's value, or None. Raise TimestampNeeded."""
        return None if self.has_expired(field) else self.stored.fields.get(field)

    def get_all(self, args: Sequence[bytes], first: int) -> list[bytes | None]:
        """Return the values of the fields in ``args[first:]``. Raise TimestampNeeded."""
        return list(map(self.get, args[first:]))

    def items(self, first: int = 0, count: int = ALL) -> list[tuple[bytes, bytes]]:
        """Return the live fields among ``count`` positions, with their values. Raise TimestampNeeded."""
        items, is_expired = self.stored.items(first, count), self._clock.is_expired
        return [(field, value) for field, value, time_ms in items if not (time_ms and is_expired(time_ms))]

    def copy(self) -> LiveFields:
        """Return a view of a copy. Raise TimestampNeeded now if any read of it would."""
        self.count_expired()
        return LiveFields(self.stored.copy(), self._clock)

    def free(self, blocks: int) -> bool:
        """Free a part of a copy; return whether more is left."""
        return self.stored.free(blocks)


def live_fields(stored: ExpiringHash, clock: Clock) -> Hash:
    """Return what a command reads in place of an expiring hash: its plain hash, or ``LiveFields`` if some are due."""
    if (earliest_ms := stored.earliest_ms) is None or not clock.is_due(earliest_ms):
        return stored.fields
    return cast("Hash", LiveFields(stored, clock))


def count_live(fields: Hash | LiveFields) -> int:
    """Return the number of fields, as HLEN answers it. Raise TimestampNeeded."""
    return len(fields) - fields.count_expired() if type(fields) is LiveFields else len(fields)

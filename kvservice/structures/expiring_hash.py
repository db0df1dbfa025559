"""A hash whose fields can expire: a plain hash, and a sorted set with the deadline of each field that has one.

It is a class of its own, so that plain hashes and the compiled code for them know nothing of deadlines. It has no
clock: ``len`` and ``items`` cover every stored field, expired or not (keyspace/live_fields hides the expired ones).

Guarantees: the order of the fields and the digest depend only on the calls, and are the same after ``extend`` has
loaded the result of ``items``. No method visits more fields than it is given or asked for.
Leaves to the caller: giving deadlines only to stored fields, between 1 and ``DEADLINE_MAX_MS``.
"""

from __future__ import annotations

from binascii import crc32
from collections.abc import Iterable, Sequence
from sys import getrefcount
from typing import Final

from kvservice.structures.runs import ALL
from kvservice.structures.selected import Hash, SortedSet
from kvservice.structures.untracked import untracked

DEADLINE_MAX_MS: Final = (1 << 46) - 1
"""The latest deadline that Redis accepts, in the year 4199. A score holds it exactly."""
EMPTY_BYTES: Final = 128
"""What the object and its two integers cost."""


def _weight(field: bytes, deadline_ms: int) -> int:
    return crc32(field, crc32(deadline_ms.to_bytes(8, "little")))


class ExpiringHash:
    """Fields with a value, and some with a deadline in ms since the epoch."""

    __slots__ = ("_weights", "deadlines", "earliest_ms", "fields")

    def __init__(self, fields: Hash | None = None) -> None:
        self.fields = Hash() if fields is None else fields
        """Others may add fields and change values here, but not remove any."""
        self.deadlines = SortedSet()
        """Read-only for others. Its positions differ after a snapshot, so only its ranks may be used."""
        self.earliest_ms: int | None = None
        self._weights = 0
        untracked(self)

    def __len__(self) -> int:
        return len(self.fields)

    @property
    def encoding(self) -> int:
        """The encoding of the plain hash."""
        return self.fields.encoding

    @encoding.setter
    def encoding(self, encoding: int) -> None:
        self.fields.encoding = encoding

    @property
    def cost(self) -> int:
        """Memory in bytes."""
        return EMPTY_BYTES + self.fields.cost + self.deadlines.cost

    # -- deadlines ----------------------------------------------------------------------------------------------------

    def deadline_of(self, field: bytes) -> int | None:
        """Return a field's deadline, or None."""
        score = self.deadlines.get(field)
        return None if score is None else int(score)

    def set_deadline(self, field: bytes, deadline_ms: int) -> None:
        """Set or replace the deadline of a stored field."""
        old_ms = self.deadline_of(field)
        if old_ms is not None:
            self._weights -= _weight(field, old_ms)
        self._weights += _weight(field, deadline_ms)
        self.deadlines.put(field, float(deadline_ms))
        if self.earliest_ms is None or deadline_ms <= self.earliest_ms:
            self.earliest_ms = deadline_ms
        elif old_ms == self.earliest_ms:
            self._find_earliest()

    def persist(self, field: bytes) -> bool:
        """Remove a field's deadline; return whether it had one."""
        old_ms = self.deadline_of(field)
        if old_ms is None:
            return False
        self._weights -= _weight(field, old_ms)
        self.deadlines.remove(field)
        if old_ms == self.earliest_ms:
            self._find_earliest()
        return True

    def _find_earliest(self) -> None:
        first = self.deadlines.range(0, 1)
        self.earliest_ms = int(first[0][1]) if first else None

    def count_due(self, until_ms: int) -> int:
        """Return how many fields have a deadline at or before ``until_ms``."""
        return self.deadlines.below(float(until_ms), equal=True)

    def remove_due(self, until_ms: int, limit: int) -> int:
        """Remove up to ``limit`` of those fields, by deadline and then by name; return how many."""
        taken = self.deadlines.take(0, min(limit, self.count_due(until_ms)))
        self._weights -= sum([_weight(field, int(score)) for field, score in taken])
        self._find_earliest()
        return self.fields.remove_all([field for field, _score in taken], 0)

    def due_among(self, names: Iterable[bytes], until_ms: int) -> list[bytes]:
        """Return the named fields that have a deadline at or before ``until_ms``."""
        find = self.deadlines.get
        return [name for name in names if (score := find(name)) is not None and score <= until_ms]

    # -- the writes of a plain hash -----------------------------------------------------------------------------------

    def put_all(self, args: Sequence[bytes], first: int) -> int:
        """Set the alternating fields and values in ``args[first:]``, without deadlines; return how many are new."""
        for field in args[first::2]:
            self.persist(field)
        return self.fields.put_all(args, first)

    def remove(self, field: bytes) -> bool:
        """Remove a field; return whether it was stored."""
        self.persist(field)
        return self.fields.remove(field)

    def remove_all(self, args: Sequence[bytes], first: int) -> int:
        """Remove the fields in ``args[first:]``; return how many were stored."""
        return sum(map(self.remove, args[first:]))

    # -- what every collection has ------------------------------------------------------------------------------------

    def items(self, first: int = 0, count: int = ALL) -> list[tuple[bytes, bytes, int]]:
        """Return field, value and deadline, or 0 for none, from a position on."""
        find = self.deadlines.get
        return [(field, value, int(find(field) or 0)) for field, value in self.fields.items(first, count)]

    def extend(self, items: list[tuple[bytes, bytes, int]]) -> None:
        """Append items as ``items`` returns them. A field that comes again is overwritten."""
        for field, value, deadline_ms in items:
            is_new = self.fields.put(field, value)
            if deadline_ms:
                self.set_deadline(field, deadline_ms)
            elif not is_new:
                self.persist(field)

    def copy(self) -> ExpiringHash:
        """Return an independent copy."""
        new = ExpiringHash(self.fields.copy())
        new.deadlines, new.earliest_ms, new._weights = self.deadlines.copy(), self.earliest_ms, self._weights
        return new

    def digest(self) -> int:
        """Return a checksum of fields, values, positions and deadlines."""
        return (self._weights & ALL) << 32 | self.fields.digest()

    def free(self, blocks: int) -> bool:
        """Free a part of a dropped hash; return whether more is left."""
        # The plain hash was stored on its own before the first deadline, or is so again, and may still be in use.
        return self.deadlines.free(blocks) or (_references_to_fields(self) <= _UNSHARED and self.fields.free(blocks))


def _references_to_fields(value: ExpiringHash) -> int:
    return getrefcount(value.fields)


_UNSHARED: Final = _references_to_fields(ExpiringHash())
"""The count for fields that nothing else refers to. It is measured, because it depends on the version of Python."""

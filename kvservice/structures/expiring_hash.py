# cython: nonecheck=True, annotation_typing=False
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
from typing import Final

import msgspec

from kvservice.structures.id_map import ALL
from kvservice.structures.packed import Hash, SortedSet, remove_member, value_of
from kvservice.structures.sharing import is_last_shared

DEADLINE_MAX_MS: Final = (1 << 46) - 1
"""The latest deadline that Redis accepts, in the year 4199. A score holds it exactly."""
EMPTY_BYTES: Final = 32
"""What the object itself costs."""
UNSUMMED_MAX: Final = 16
"""Up to this many deadlines, the digest reads them all."""


def _weight(field: bytes, deadline_ms: int) -> int:
    return crc32(field, crc32(deadline_ms.to_bytes(8, "little")))


def _weights(deadlines: Iterable[tuple[bytes, float]]) -> int:
    return sum([_weight(field, int(score)) for field, score in deadlines])


class _Summed(msgspec.Struct, gc=False, eq=False):
    """Many deadlines, with the sum of their weights."""

    deadlines: SortedSet
    weights: int


def _deadlines_of(value: ExpiringHash) -> SortedSet:
    stored = value._deadlines
    return stored if isinstance(stored, SortedSet) else stored.deadlines


# There may be millions of these. With two attributes and no header for the garbage collector, each takes 32 bytes.
# Cython cannot leave that header out for a class in a .py file, so this is a Struct.
class ExpiringHash(msgspec.Struct, gc=False, eq=False):
    """Fields with a value, and some with a deadline in ms since the epoch."""

    fields: Hash = msgspec.field(default_factory=Hash)
    """Others may add fields and change values here, but not remove any."""
    _deadlines: SortedSet | _Summed = msgspec.field(default_factory=SortedSet)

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
        return EMPTY_BYTES + self.fields.cost + _deadlines_of(self).cost

    # -- deadlines ----------------------------------------------------------------------------------------------------

    @property
    def deadlines(self) -> SortedSet:
        """Read-only for others. Its positions differ after a snapshot, so only its ranks may be used."""
        return _deadlines_of(self)

    @property
    def earliest_ms(self) -> int | None:
        """The earliest deadline, or None."""
        score = _deadlines_of(self).lowest
        return None if score is None else int(score)

    def deadline_of(self, field: bytes) -> int | None:
        """Return a field's deadline, or None."""
        score = value_of(_deadlines_of(self), field)
        return None if score is None else int(score)

    def set_deadline(self, field: bytes, deadline_ms: int) -> None:
        """Set or replace the deadline of a stored field."""
        stored = self._deadlines
        if not isinstance(stored, SortedSet):
            old_ms = self.deadline_of(field)
            stored.weights += _weight(field, deadline_ms) - (0 if old_ms is None else _weight(field, old_ms))
            stored.deadlines.put(field, float(deadline_ms))
        elif stored.put(field, float(deadline_ms)) and len(stored) > UNSUMMED_MAX:
            self._deadlines = _Summed(stored, _weights(stored.items()))

    def persist(self, field: bytes) -> bool:
        """Remove a field's deadline; return whether it had one."""
        if not isinstance(self._deadlines, SortedSet) and (old_ms := self.deadline_of(field)) is not None:
            self._deadlines.weights -= _weight(field, old_ms)
        return remove_member(_deadlines_of(self), field)

    def count_due(self, until_ms: int) -> int:
        """Return how many fields have a deadline at or before ``until_ms``."""
        return _deadlines_of(self).below(float(until_ms), b"", True)

    def remove_due(self, until_ms: int, limit: int) -> int:
        """Remove up to ``limit`` of those fields, by deadline and then by name; return how many."""
        taken = _deadlines_of(self).take(0, min(limit, self.count_due(until_ms)))
        if not isinstance(self._deadlines, SortedSet):
            self._deadlines.weights -= _weights(taken)
        return self.fields.remove_all([field for field, _score in taken], 0)

    def due_among(self, names: Iterable[bytes], until_ms: int) -> list[bytes]:
        """Return the named fields that have a deadline at or before ``until_ms``."""
        find = _deadlines_of(self).get
        return [name for name in names if (score := find(name)) is not None and score <= until_ms]

    # -- the writes of a plain hash -----------------------------------------------------------------------------------

    def put(self, field: bytes, value: bytes) -> bool:
        """Set a field's value, without a deadline; return whether the field is new."""
        self.persist(field)
        return self.fields.put(field, value)

    def remove(self, field: bytes) -> bool:
        """Remove a field; return whether it was stored."""
        self.persist(field)
        return remove_member(self.fields, field)

    def remove_all(self, args: Sequence[bytes], first: int) -> int:
        """Remove the fields in ``args[first:]``; return how many were stored."""
        return sum(map(self.remove, args[first:]))

    # -- what every collection has ------------------------------------------------------------------------------------

    def items(self, first: int = 0, count: int = ALL) -> list[tuple[bytes, bytes, int]]:
        """Return field, value and deadline, or 0 for none, from a position on."""
        find = _deadlines_of(self).get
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
        stored, copy = self._deadlines, _deadlines_of(self).copy()
        deadlines = copy if isinstance(stored, SortedSet) else _Summed(copy, stored.weights)
        return ExpiringHash(self.fields.copy(), deadlines)

    def digest(self) -> int:
        """Return a checksum of fields, values, positions and deadlines."""
        stored = self._deadlines
        weights = _weights(stored.items()) if isinstance(stored, SortedSet) else stored.weights
        return (weights & ALL) << 32 | self.fields.digest()

    def free(self, blocks: int) -> bool:
        """Free a part of a dropped hash; return whether more is left."""
        # The plain hash was stored on its own before the first deadline, or is so again, and may still be in use.
        if _deadlines_of(self).free(blocks):
            return True
        return not is_last_shared([self.fields], known_owners=1) and self.fields.free(blocks)

# cython: nonecheck=True, annotation_typing=False
"""A hash whose fields can expire: a plain hash, and the deadline of each field that has one.

It is a class of its own, so that plain hashes and the compiled code for them know nothing of deadlines. It has no
clock: ``len`` and ``items`` cover every stored field, expired or not (keyspace/live_fields hides the expired ones).

Guarantees: the order of the fields and the digest depend only on the calls, and are the same after ``extend`` has
loaded the result of ``items``. No method visits more than 128 fields beyond those it is given or asked for.
Leaves to the caller: giving deadlines only to stored fields, between 1 and ``DEADLINE_MAX_MS``.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from kvservice.structures.packed import TimedFields

DEADLINE_MAX_MS: Final = (1 << 46) - 1
"""The latest deadline that Redis accepts, in the year 4199. A score holds it exactly."""


class ExpiringHash(TimedFields):
    """Fields with a value, and some with a deadline in ms since the epoch."""

    @property
    def encoding(self) -> int:
        """The encoding of the plain hash."""
        return self.fields.encoding

    @encoding.setter
    def encoding(self, encoding: int) -> None:
        self.fields.encoding = encoding

    def remove_due(self, until_ms: int, limit: int) -> int:
        """Remove up to ``limit`` fields that are due at ``until_ms``, by deadline and then by name; return how many."""
        return self.remove_all(self.first_due(until_ms, limit), 0)

    def due_among(self, names: Iterable[bytes], until_ms: int) -> list[bytes]:
        """Return the named fields that have a deadline at or before ``until_ms``."""
        find = self.deadline_of
        return [name for name in names if (deadline_ms := find(name)) is not None and deadline_ms <= until_ms]

    def put(self, field: bytes, value: bytes) -> bool:
        """Set a field's value, without a deadline; return whether the field is new."""
        self.persist(field)
        return self.fields.put(field, value)

    def remove_all(self, args: Sequence[bytes], first: int) -> int:
        """Remove the fields in ``args[first:]``; return how many were stored."""
        return sum(map(self.remove, args[first:]))

    def extend(self, items: list[tuple[bytes, bytes, int]]) -> None:
        """Append items as ``items`` returns them. A field that comes again is overwritten."""
        for field, value, deadline_ms in items:
            is_new = self.fields.put(field, value)
            if deadline_ms:
                self.set_deadline(field, deadline_ms)
            elif not is_new:
                self.persist(field)

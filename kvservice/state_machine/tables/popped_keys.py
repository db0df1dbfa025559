# cython: nonecheck=True, annotation_typing=False
"""What has happened to a key since a blocking command popped elements from it that may yet be put back.

Such elements share the fate of their key, also if the pop has emptied it. They have its expiry time, follow it through
RENAME, MOVE and SWAPDB, and are gone once it is deleted, overwritten, flushed or expired. All elements of a key share
one ``Origin``, so a command costs the same however many there are.

A kept reply (state_machine/tables/blocked_clients) refers to its origin. Elements that have left the shard, with their
reply or because their slot has moved, come back by value (REDAN.GIVE.BACK). A *receipt* finds their origin again.

Guarantees: nothing depends on when a node removes an expired key. The table is empty below feature level 9.
Leaves to the caller: one ``release`` for each ``hold`` and ``load``.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Container
from dataclasses import dataclass
from typing import Any, Final

import google_crc32c

from kvservice.keyspace.slots import slot_of
from kvservice.protocol.reply import Reply
from kvservice.state_machine.tables.registry import Record, checksum_of
from replication.wiring import unconnected

RECEIPT_MS: Final = 60_000
"""Twice as long as a shard waits for a silent node of another shard."""
RECEIPTS_MAX: Final = 10_000
"""A few MB. Elements usually come back within one commit, in which far fewer are sent."""

Mark = tuple[int, bytes, int]
"""Identifies the reply to a pop: database, key, and the checksum of the first element."""


def mark_of(db: int, reply: Reply) -> Mark:
    """Return the mark of a reply that has a key, and then elements."""
    words: Any = reply
    first = words[1]
    while isinstance(first, (list, tuple)):
        first = first[0]
    return db, bytes(words[0]), int(google_crc32c.value(bytes(first)))


@dataclass(slots=True, eq=False)
class Origin:
    """The key to which some popped elements would return."""

    db: int
    key: bytes
    expiry_ms: int | None
    is_deleted: bool = False
    holders: int = 0

    def is_gone(self, expired_ms: int) -> bool:
        """Return whether the elements have been deleted or have expired."""
        return self.is_deleted or (self.expiry_ms is not None and self.expiry_ms <= expired_ms)

    def record(self) -> Record:
        """Return the form for snapshots and parcels."""
        return [self.db, self.key, self.expiry_ms, int(self.is_deleted)]


class PoppedKeys:
    """The origins and receipts of one state."""

    def __init__(self) -> None:
        self.on_use: Callable[[], None] = unconnected()
        """Called when ``origins`` becomes empty or non-empty."""
        self.origins: Final[dict[bytes, dict[int, Origin]]] = {}
        """Those that are not deleted, by key and database."""
        self.receipts: OrderedDict[Mark, tuple[int, Origin]] = OrderedDict()
        """Each with the time at which it is dropped, the earliest first."""

    @property
    def digest(self) -> int:
        """A checksum of the origins, and of the number of receipts."""
        return len(self.receipts) + sum([checksum_of(origin.record()) for origin in self._all()])

    def _all(self) -> list[Origin]:
        return [origin for by_db in self.origins.values() for origin in by_db.values()]

    def find(self, db: int, key: bytes) -> Origin | None:
        """Return the origin of a key, which may have expired."""
        by_db = self.origins.get(key)
        return None if by_db is None else by_db.get(db)

    def hold(self, db: int, key: bytes, expiry_ms: int | None, expired_ms: int) -> Origin:
        """Return the origin for a pop from a key that had this expiry time. Hot path."""
        origin = self.find(db, key)
        if origin is not None and origin.expiry_ms != expiry_ms:
            self.expires(db, key, expiry_ms, expired_ms)
        if origin is None or origin.is_deleted:
            self._add(origin := Origin(db, bytes(key), expiry_ms))
        origin.holders += 1
        return origin

    def release(self, origin: Origin | None) -> None:
        """Give up one reference. The origin stays readable. Hot path."""
        if origin is not None:
            origin.holders -= 1
            if not origin.holders and not origin.is_deleted:
                self._remove(origin)

    def _add(self, origin: Origin) -> None:
        was_empty = not self.origins
        self.origins.setdefault(origin.key, {})[origin.db] = origin
        if was_empty:
            self.on_use()

    def _remove(self, origin: Origin) -> None:
        by_db = self.origins[origin.key]
        del by_db[origin.db]
        if not by_db:
            del self.origins[origin.key]
            if not self.origins:
                self.on_use()

    # -- what happens to keys -----------------------------------------------------------------------------------------

    def delete(self, db: int, key: bytes) -> None:
        """Drop the elements that were popped from a key."""
        if (origin := self.find(db, key)) is not None:
            origin.is_deleted = True
            self._remove(origin)

    def delete_if(self, is_deleted: Callable[[Origin], bool]) -> None:
        """Drop the elements of some keys."""
        for origin in filter(is_deleted, self._all()):
            self.delete(origin.db, origin.key)

    def expires(self, db: int, key: bytes, expiry_ms: int | None, expired_ms: int) -> None:
        """Set the expiry time of a key's elements, unless they have expired."""
        if (origin := self.find(db, key)) is None:
            return
        if origin.is_gone(expired_ms):
            self.delete(db, key)
        else:
            origin.expiry_ms = expiry_ms

    def rename(self, db: int, key: bytes, new_db: int, new_key: bytes) -> None:
        """Let the elements of a key follow it."""
        self.delete(new_db, new_key)
        if (origin := self.find(db, key)) is not None:
            self._remove(origin)
            origin.db, origin.key = new_db, bytes(new_key)
            self._add(origin)

    def swap(self, left: int, right: int) -> None:
        """Let the elements of two databases follow their keys."""
        for key, by_db in self.origins.items():
            for origin in by_db.values():
                origin.db = {left: right, right: left}.get(origin.db, origin.db)
            self.origins[key] = {origin.db: origin for origin in by_db.values()}

    def set_back(self, by_ms: int, to_ms: int) -> None:
        """Keep expired elements from returning, although the log's time goes back."""
        self.delete_if(lambda origin: origin.is_gone(to_ms + by_ms))
        self.receipts = OrderedDict((mark, (due_ms - by_ms, of)) for mark, (due_ms, of) in self.receipts.items())

    # -- receipts -----------------------------------------------------------------------------------------------------

    def add_receipt(self, mark: Mark, origin: Origin, due_ms: int) -> None:
        """Take over a reference to an origin until a time. Of equal replies, the newest counts."""
        self._drop_receipt(mark)
        self.receipts[mark] = due_ms, origin
        if len(self.receipts) > RECEIPTS_MAX:
            self._drop_receipt(next(iter(self.receipts)))

    def origin_of(self, mark: Mark) -> Origin | None:
        """Return the origin of a receipt, if there is one."""
        return self.receipts[mark][1] if mark in self.receipts else None

    def _drop_receipt(self, mark: Mark) -> None:
        if mark in self.receipts:
            self.release(self.receipts.pop(mark)[1])

    def drop_old_receipts(self, stamp_ms: int) -> None:
        """Drop the receipts whose time has come."""
        while self.receipts and self.receipts[(mark := next(iter(self.receipts)))][0] <= stamp_ms:
            self._drop_receipt(mark)

    def receipts_in(self, slots: Container[int]) -> dict[Mark, Origin]:
        """Return the receipts whose keys are in some slots."""
        return {mark: origin for mark, (_ms, origin) in self.receipts.items() if slot_of(origin.key) in slots}

    def drop_receipts_in(self, slots: Container[int]) -> None:
        """Drop those receipts."""
        for mark in self.receipts_in(slots):
            self._drop_receipt(mark)

    # -- snapshots ----------------------------------------------------------------------------------------------------

    def load(self, record: Record) -> Origin:
        """Return a reference to the origin that a record describes. Raise ValueError."""
        match record:
            case [int(db), bytes(key), int() | None as expiry_ms, 1]:
                return Origin(db, key, expiry_ms, is_deleted=True, holders=1)
            case [int(db), bytes(key), int() | None as expiry_ms, 0]:
                if (origin := self.find(db, key)) is None:
                    self._add(origin := Origin(db, key, expiry_ms))
                origin.holders += 1
                return origin
        raise ValueError("no origin of popped elements")

    def take(self, other: PoppedKeys) -> None:
        """Replace the content with that of another instance, or of this one."""
        origins, self.receipts = dict(other.origins), other.receipts
        self.origins.clear()
        self.origins.update(origins)

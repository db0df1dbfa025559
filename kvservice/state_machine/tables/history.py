"""Recent key changes for the change feed (gRPC Watch), each with its entry's index and its position in that entry.

The history starts with the entry that starts the cluster's first Watch, and is kept until there has been no watcher for
an hour (``NotificationTable.watched_ms``). Every node derives it from the log, so a change has the same position
everywhere, and a watcher can resume on any node.

A change carries the key's string value before and after. For other types, and for strings above ``TEXT_BYTES_MAX``, it
carries only the type name.

Guarantees: no gap between ``first`` and the last applied entry. Bounded by ``bytes_max``.
Leaves to the caller: delivering the changes to watchers (grpc/change_feed).
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias, cast

from kvservice.keyspace.events import STRING, WHOLE
from kvservice.keyspace.paged_string import PagedString
from kvservice.keyspace.slots import slot_of
from kvservice.keyspace.value_types import type_of
from kvservice.keyspace.values import STRING_TYPES, Value
from persistence.compiled import load
from replication.wiring import unconnected

if TYPE_CHECKING:
    from kvservice.keyspace.database import Database
    from kvservice.state_machine.context import Context

TEXT_BYTES_MAX: Final = 1024 * 1024
"""Longer strings are not kept, because a bitmap would be copied on every SETBIT."""
CHANGE_BYTES: Final = 300
"""The size of a change without its key and values."""
SPARE_MIN: Final = 1024
"""The list is not compacted until more than this many dropped changes lead it."""

Position: TypeAlias = tuple[int, int]
"""Index of an entry, and place of a change in it."""


Keys: TypeAlias = tuple[int, bytes, bytes | None]
"""A key range: database, first key, and exclusive end key or None."""


class Other(NamedTuple):
    """Stands for a value of which only the type name is kept."""

    type_name: bytes


Seen: TypeAlias = int | bytes | Other | None
"""A key's value in the history: a string as it is stored, another type, or None for no key."""


class Change(NamedTuple):
    """One change of a key, or of a whole database."""

    position: Position
    db: int
    kind: bytes
    """Class of the event (keyspace/events)."""
    name: bytes
    key: bytes
    """Empty if all keys of the database are concerned."""
    now: Seen
    before: Seen

    @property
    def behind(self) -> Position:
        """The position that follows it."""
        return self.position[0], self.position[1] + 1

    def concerns(self, keys: Keys) -> bool:
        """Return whether the change affects a key range."""
        db, first, end = keys
        return self.db == db and (self.kind == WHOLE or (first <= self.key and (end is None or self.key < end)))

    @property
    def cost(self) -> int:
        """The size in bytes that counts against the limit."""
        texts = [text for text in (self.now, self.before) if type(text) is bytes]
        return CHANGE_BYTES + len(self.key) + sum(map(len, texts))


def seen(value: Value | None) -> Seen:
    """Return what the history keeps of a value."""
    if value is None or type(value) is int:
        return value
    if type(value) in STRING_TYPES:
        assert isinstance(value, (bytes, bytearray, PagedString))
        return bytes(value) if len(value) <= TEXT_BYTES_MAX else Other(b"string")
    return Other(type_of(value).type_name)


class RecorderInPython:
    """Records changes; the Python fallback of history_compiled. ``History`` initializes the fields."""

    bytes_max: int
    bytes_used: int
    first: Position
    """The history is complete from this position on."""
    on_change: Callable[[], None] | None
    """Called once, at the next change, while its entry is being applied."""
    _index: int
    """The entry that is being applied."""
    _place: int
    _changes: list[Change | None]
    _start: int
    """List index of the oldest kept change. The items before it are None."""
    _before: dict[int, dict[bytes, Seen]]
    """The previous values for the next events of the current entry, by database and key."""

    def __init__(self, context: Context) -> None:
        self._context = context

    def __len__(self) -> int:
        return len(self._changes) - self._start

    def _previous_values(self, db: Database) -> dict[bytes, Seen]:
        if self._context.index != self._index:
            self._index, self._place = self._context.index, 0
            self._before = {}
        return self._before.setdefault(db.index, {})

    def capture(self, db: Database, key: bytes) -> None:
        """Capture a key's value before it changes. Only collections have changed already, and no content is kept of
        them."""
        previous = self._previous_values(db)
        if key not in previous:
            previous[key] = seen(db.values[slot_of(key)].get(key))

    def uncapture(self, db: Database, key: bytes) -> None:
        """Forget the value of a key that was removed without an event, so that the next event does not show it."""
        self._previous_values(db).pop(key, None)

    def add(self, db: Database, kind: bytes, name: bytes, key: bytes) -> None:
        """Record an event, after the key has changed."""
        previous = self._previous_values(db)
        if kind != WHOLE:
            now = seen(db.values[slot_of(key)].get(key))
            before = previous.get(key, now)
            previous[key] = now
        else:
            now = before = None
            self._before = {}
        self._append(Change((self._index, self._place), db.index, kind, name, key, now, before))

    def add_set(self, db_index: int, key: bytes, value: Value, old: Value | None) -> None:
        """Do what ``capture`` and ``add`` do for a SET, whose caller has both values at hand."""
        previous = self._previous_values(self._context.databases[db_index])
        before, previous[key] = previous.get(key, seen(old)), seen(value)
        self._append(Change((self._index, self._place), db_index, STRING, b"set", key, previous[key], before))

    def _append(self, change: Change) -> None:
        self._place += 1
        self._changes.append(change)
        self.bytes_used += change.cost
        if self.bytes_used > self.bytes_max:
            self._shorten()
        if self.on_change is not None:
            on_change, self.on_change = self.on_change, None
            on_change()

    def _shorten(self) -> None:
        """Drop the oldest changes."""
        changes = self._changes
        while self.bytes_used > self.bytes_max and self._start < len(changes):
            dropped, changes[self._start] = changes[self._start], None
            assert dropped is not None
            self.bytes_used -= dropped.cost
            self.first = dropped.behind
            self._start += 1
        if self._start > max(SPARE_MIN, len(changes) // 2):
            del changes[: self._start]
            self._start = 0

    def _forget(self) -> None:
        """Drop all changes."""
        self._changes, self._start, self.bytes_used = [], 0, 0

    def _position_of(self, number: int) -> Position:
        """Return the position of a change; the oldest is number 0."""
        return cast("Change", self._changes[self._start + number]).position

    def _changes_of(self, first: int, end: int, scopes: list[Keys] | None) -> list[Change]:
        """Return the changes numbered ``first`` to ``end``, filtered by ``scopes`` unless that is None."""
        changes = cast("list[Change]", self._changes[self._start + first : self._start + end])
        return changes if scopes is None else [each for each in changes if any(map(each.concerns, scopes))]


Recorder = RecorderInPython
if not TYPE_CHECKING and (compiled := load("kvservice.state_machine.tables.history_compiled")):
    compiled.take_terms(Change, seen, TEXT_BYTES_MAX, CHANGE_BYTES)
    Recorder = compiled.Recorder


class History(Recorder):
    """The recent changes of one machine."""

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self.is_on = False
        self.bytes_max = 64 * 1024 * 1024
        self.on_change = None
        self.on_restart: Callable[[], None] = unconnected()
        """Called when all changes were forgotten."""
        self.restart(0)

    def keep(self, index: int, *, is_on: bool) -> None:
        """Turn the history on or off after entry ``index``. Do nothing if it is in that state already."""
        if is_on != self.is_on:
            self.is_on = is_on
            self.restart(index)

    def restart(self, index: int) -> None:
        """Drop all changes and continue after entry ``index``, which the state has now reached."""
        self._forget()
        self.first = (index + 1, 0)
        self._index, self._place = index, 0
        self._before = {}
        self.on_restart()

    @property
    def first_index(self) -> int:
        """The first entry whose changes are all kept."""
        index, place = self.first
        return index + 1 if place else index

    def next_in(self, index: int) -> Position:
        """Return the position of the next change of an entry that is half applied."""
        return max(self.first, (index, self._place if index == self._index else 0))

    def since(self, position: Position, count: int) -> list[Change]:
        """Return up to ``count`` changes from a position on, which is not before ``first``."""
        first = self._number_of(position)
        return self._changes_of(first, first + count, None)

    def among(self, position: Position, count: int, scopes: list[Keys] | None) -> tuple[list[Change], Position | None]:
        """Do what ``since`` does, filtered by key ranges; also return the position of the next change, if any."""
        first = self._number_of(position)
        end = first + count
        return self._changes_of(first, end, scopes), self._position_of(end) if end < len(self) else None

    def between(self, position: Position, end: Position) -> list[Change]:
        """Return the changes from ``position``, which is not before ``first``, up to but excluding ``end``."""
        return self._changes_of(self._number_of(position), self._number_of(end), None)

    def _number_of(self, position: Position) -> int:
        assert position >= self.first
        return bisect_left(range(len(self)), position, key=self._position_of)

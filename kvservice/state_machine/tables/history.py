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
from typing import TYPE_CHECKING, Final, NamedTuple

from kvservice.keyspace.paged_string import PagedString
from kvservice.keyspace.value_types import type_of
from kvservice.keyspace.values import STRING_TYPES, Value
from kvservice.state_machine.tables.history_compiled import Recorder, take_terms
from replication.wiring import unconnected

if TYPE_CHECKING:
    from kvservice.state_machine.context import Context

TEXT_BYTES_MAX: Final = 1024 * 1024
"""Longer strings are not kept, because a bitmap would be copied on every SETBIT."""
CHANGE_BYTES: Final = 300
"""The size of a change without its key and values."""

type Position = tuple[int, int]
"""Index of an entry, and place of a change in it."""


type Keys = tuple[int, bytes, bytes | None]
"""A key range: database, first key, and exclusive end key or None."""


class Other(NamedTuple):
    """Stands for a value of which only the type name is kept."""

    type_name: bytes


type Seen = int | bytes | Other | None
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


def seen(value: Value | None) -> Seen:
    """Return what the history keeps of a value."""
    if value is None or type(value) is int:
        return value
    if type(value) in STRING_TYPES:
        assert isinstance(value, (bytes, bytearray, PagedString))
        return bytes(value) if len(value) <= TEXT_BYTES_MAX else Other(b"string")
    return Other(type_of(value).type_name)


take_terms(Change, seen, TEXT_BYTES_MAX, CHANGE_BYTES)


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

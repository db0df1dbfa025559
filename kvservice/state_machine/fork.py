"""A copy-on-write view of the keyspace: commands change the fork, and the underlying databases stay as they are.

Scripts run on a fork. Their writes are then proposed as an entry and applied (dispatch/scripts/runs). A fork shares the
dict of each slot with its database, and copies it before the first change. Slots are small: a million keys make about
60 in each of the 16,384.

Guarantees: a command gets the same result on a fork as it would on the databases after the same commands. Nothing done
on a fork is visible outside it, not to snapshots, digests or the LRU and LFU data.
Leaves to the caller: the databases must not change while the fork is in use.
Cost: changing a key copies its slot, which takes 1 ms per 100,000 keys with the same hash tag.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, Generic, TypeVar

from kvservice.keyspace.database import EMPTY_SLOT, Clock, Database
from kvservice.keyspace.expiry_index import ExpiryIndex
from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.keyspace.value_types import type_of
from kvservice.keyspace.values import Value
from kvservice.protocol.reply import Reply
from kvservice.state_machine.context import Context, RandomSource
from kvservice.state_machine.tables.registry import FeatureLevel, StateTable, StateTables, Table
from kvservice.state_machine.tables.request_ids import RequestIdTable
from kvservice.state_machine.tables.watched_keys import WatchTable

Slot = TypeVar("Slot")


class ForkedSlots(dict[int, Slot], Generic[Slot]):
    """Replaces a database's list of slots. It holds the fork's own slots, and looks up all others in that list."""

    __slots__ = ("shared",)

    def __init__(self, shared: Any) -> None:
        self.shared: list[Slot] = shared

    def __missing__(self, slot: int) -> Slot:
        return self.shared[slot]

    def __iter__(self) -> Iterator[Any]:
        return (self[slot] for slot in range(SLOTS))

    def __len__(self) -> int:
        return SLOTS


def to_read(slots: list[Slot]) -> list[Slot]:
    """Return the slots for many lookups: the database's list, which is faster, if the fork has copied no slot."""
    forked: object = slots
    return forked.shared if isinstance(forked, ForkedSlots) and not forked.keys() else slots


class NoIndex(ExpiryIndex):
    """An expiry index that stores nothing, because active expiry does not run on a fork."""

    __slots__ = ()

    def add(self, key: bytes, expiry_ms: int) -> None:
        """Do nothing."""

    def discard(self, key: bytes, expiry_ms: int) -> None:
        """Do nothing."""


NO_INDEX: Final = NoIndex()


class ForkedDatabase(Database):
    """One database of a fork."""

    __slots__ = ("_copies", "_own")

    def __init__(self, base: Database, clock: Clock) -> None:
        self.index = base.index
        self.clock = clock
        self.values = ForkedSlots(base.values)  # type: ignore[assignment]  # it stands in for the list
        self.expires = ForkedSlots(base.expires)  # type: ignore[assignment]
        self.expiry = NO_INDEX
        self.access = self.order = None
        self.range_ms = self.range_logged_ms = 0
        self.retired = []
        self.dropped = []
        self.retired_key_bytes = 0
        self.large_slots = dict(base.large_slots)
        self.changes = 0
        self.key_count, self.expiry_count = base.key_count, base.expiry_count
        self.bytes_used, self.flushed_keys = base.bytes_used, base.flushed_keys
        self.saver = self
        self.watches = self.blocked_clients = self.notifications = None
        self._own: set[int] = set()
        """The slots that the fork has copied."""
        self._copies: dict[int, Value] = {}
        """The values that may be changed in place, by id."""

    def save_before(self, slot: int) -> None:
        """Take a copy of a slot that is about to change."""
        if slot in self._own:
            return
        self._own.add(slot)
        if (values := self.values[slot]) is not EMPTY_SLOT:
            self.values[slot] = dict(values)
        if (expiries := self.expires[slot]) is not None:
            self.expires[slot] = dict(expiries)
        # The index of a large slot stays with the database; SCAN sorts the slot instead.
        self.large_slots.pop(slot, None)

    def index_large_slot(self, slot: int, key: bytes) -> None:
        """Build no index for a large slot."""

    def swap(self, other: Database) -> None:
        """Exchange the keys of two databases of one fork."""
        assert isinstance(other, ForkedDatabase)
        super().swap(other)
        self._own, other._own = other._own, self._own

    def opened(self, key: bytes) -> Value:
        """Return a copy of the value at a key, once for each value, so that it may be changed in place."""
        value = super().opened(key)
        if id(value) not in self._copies:
            value = self.values[slot_of(key)][key] = type_of(value).copied(value)
            self._copies[id(value)] = value
        return value


class ForkedRequestIds(RequestIdTable):
    """The request-id replies that a fork adds, on top of those of the state."""

    def __init__(self, base: RequestIdTable) -> None:
        super().__init__()
        self._base = base

    def first_reply(self, request_id: bytes, arguments: bytes) -> tuple[Reply] | None:
        """Return the first reply to a request, from the fork or from the state."""
        return super().first_reply(request_id, arguments) or self._base.first_reply(request_id, arguments)


class ForkedTables(StateTables):
    """The tables of a fork. A table is copied when a write first asks for it; the others are shared."""

    def __init__(self, base: StateTables, databases: Sequence[Database]) -> None:
        self._tables = dict(base._tables)
        self._level = base._level
        self._databases = databases
        self._own: set[type] = set()
        self.is_writing = False
        """Whether the running command may change the tables that it asks for."""

    def of(self, table_class: type[Table]) -> Table:
        """Return the table of a class; hot."""
        if self.is_writing and table_class not in self._own:
            self.take_copy(table_class)
        return self._tables[table_class]  # type: ignore[return-value]  # each stands under its class

    def take_copy(self, table_class: type) -> None:
        """Give the fork its own copy of a table. A copied WATCH table is notified of changes to the fork's keys."""
        if table_class in self._own:
            return
        self._own.add(table_class)
        table: StateTable = table_class()
        for record in self._tables[table_class].records():
            table.load(record)
        self._tables[table_class] = table
        if isinstance(table, FeatureLevel):
            self._level = table
        elif isinstance(table, WatchTable):
            for database in self._databases:
                database.watches = table


def clock_at(stamp_ms: int) -> Clock:
    """Return a clock that is frozen at a timestamp."""
    clock = Clock()
    clock.stamp_ms = clock.now_ms = stamp_ms
    return clock


def fork(
    databases: Sequence[Database], index: int, stamp_ms: int, random_source_for: Callable[[int], RandomSource]
) -> Context:
    """Return a context with forks of ``databases``, at log position ``index`` and with a frozen clock."""
    clock = clock_at(stamp_ms)
    forked = Context(clock, [ForkedDatabase(database, clock) for database in databases], random_source_for)
    forked.index = index
    return forked

"""The keyspace as it would be: commands change a fork, and the databases that it was made of stay as they are.

Scripts run so: their writes are tried on a fork, then proposed as an entry, then applied (dispatch/scripts/runs). A
fork shares the dicts of all slots with its database, and takes a copy of a slot before it changes it; 16,384 slots are
small: some 60 keys each where there are a million.

Guarantees: commands find the same on a fork as on the databases after the same commands. Nothing that a fork does is
seen outside it: not by snapshots, digests, or the use of keys.
Leaves to the caller: the databases must not change while the fork is in use.
Cost: a key that is changed costs a copy of its slot, a millisecond for each 100,000 keys of one hash tag.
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
    """The slots that the fork has for itself, by number; all others are those of the database.

    It stands where a database has a list of all slots.
    """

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
    """Return slots for many looks: while a fork has none of its own, the list of its database is quicker."""
    forked: object = slots
    return forked.shared if isinstance(forked, ForkedSlots) and not forked.keys() else slots


class NoIndex(ExpiryIndex):
    """Stands in for the index behind active expiry: nobody removes what is due from a fork."""

    __slots__ = ()

    def add(self, key: bytes, deadline_ms: int) -> None:
        """Do nothing."""

    def discard(self, key: bytes, deadline_ms: int) -> None:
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
        """Slots whose dicts are the fork's."""
        self._copies: dict[int, Value] = {}
        """The values that may be changed in place, by id."""

    def save_before(self, slot: int) -> None:
        """Take a copy of a slot that is about to change."""
        if slot in self._own:
            return
        self._own.add(slot)
        if (values := self.values[slot]) is not EMPTY_SLOT:
            self.values[slot] = dict(values)
        if (deadlines := self.expires[slot]) is not None:
            self.expires[slot] = dict(deadlines)
        # The index of a crowded slot stays with the database; SCAN sorts the slot instead.
        self.large_slots.pop(slot, None)

    def index_large_slot(self, slot: int, key: bytes) -> None:
        """Do without an index."""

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
    """The answers to request ids that a fork adds, before those of the state."""

    def __init__(self, base: RequestIdTable) -> None:
        super().__init__()
        self._base = base

    def first_reply(self, request_id: bytes, arguments: bytes) -> tuple[Reply] | None:
        """Return the reply that a request got first, here or in the state."""
        return super().first_reply(request_id, arguments) or self._base.first_reply(request_id, arguments)


class ForkedTables(StateTables):
    """What is beside the keys. A table is copied when a write first asks for it, and the others cost nothing."""

    def __init__(self, base: StateTables, databases: Sequence[Database]) -> None:
        self._tables = dict(base._tables)
        self._level = base._level
        self._databases = databases
        self._own: set[type] = set()
        self.is_writing = False
        """Whether the command that runs may change what it asks for."""

    def of(self, table_class: type[Table]) -> Table:
        """Return the table of a class; hot."""
        if self.is_writing and table_class not in self._own:
            self.take_copy(table_class)
        return self._tables[table_class]  # type: ignore[return-value]  # each stands under its class

    def take_copy(self, table_class: type) -> None:
        """Let a table change on the fork alone. Watches hear of the fork's keys from then on."""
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
    """Return a clock that stands still."""
    clock = Clock()
    clock.stamp_ms = clock.now_ms = stamp_ms
    return clock


def fork(
    databases: Sequence[Database], index: int, stamp_ms: int, random_source_for: Callable[[int], RandomSource]
) -> Context:
    """Return the world of commands that change nothing, behind an entry and at a time that stands still."""
    clock = clock_at(stamp_ms)
    forked = Context(clock, [ForkedDatabase(database, clock) for database in databases], random_source_for)
    forked.index = index
    return forked

"""Replicated state other than keys: one table for each kind, such as watched keys or settings.

A table is a class with the methods of ``StateTable`` and one ``register`` call. That includes it in snapshots, the
digest, DEBUG RELOAD and state transfers. Commands get it with ``context.tables.of(TheClass)``, and change it only while
an entry is applied, so it is the same on every node. A table that stores a time also has ``set_back(by_ms, to_ms)``.

Snapshot codes in use, which must never be reused: 1 feature level (below), 2 watched_keys, 3 scripts,
4 cluster_settings, 5 libraries, 6 blocked_clients, 7 subscriptions, 8 notifications, 9 leases, 10 users, 12 backups,
13 versions, 14 shards, 15 databases, 17 imports, 18 indexes, 30 clocks, 32 voter_memory, 33 retries.

Guarantees: while all tables are empty, the snapshot and the digest equal those of versions without tables.
Leaves to the caller: registering before the first Machine is created (``node/commands/registry`` imports all commands).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple, Protocol, Self

import google_crc32c

from replication.feature_level import NEWEST_LEVEL, OLDEST_LEVEL

Record = Any
"""Part of a table as plain lists, ints, floats, strings, bytes and None, sharing nothing mutable with the table. A
record of megabytes would stall the event loop, so split it."""


class StateTable(Protocol):
    """What the machine must know of a table."""

    @property
    def digest(self) -> int:
        """A checksum of the content; 0 while the table is empty. Read once a second."""

    def records(self) -> Iterable[Record]:
        """Return the current content; no records while the table is empty.

        The result is consumed incrementally while entries change the table, so it may refer only to immutable data.
        """

    def load(self, record: Record) -> None:
        """Load the next of the records into a table that started empty. Raise ValueError if it is invalid."""

    def take(self, other: Self) -> None:
        """Replace the content with that of another table, and notify all listeners.

        Loading a snapshot always ends with this call, and ``other`` may be this table itself.
        """


class TableFormat(NamedTuple):
    """How a table is identified in snapshots."""

    name: str
    code: int
    """Identifies the table in a snapshot; never reused for another one."""
    level: int
    """The lowest feature level at which the table can have content: that of the commands which change it."""


TABLE_FORMATS: Final[dict[type, TableFormat]] = {}
CLASSES_BY_CODE: Final[dict[int, type]] = {}


def checksum_of(record: object) -> int:
    """Return a record's part of a digest. It covers the repr, so renaming a class or a field changes the digest."""
    return int(google_crc32c.value(repr(record).encode()))


def register(table_class: type, table_format: TableFormat) -> None:
    """Register a table class. Each machine instantiates it once, without arguments."""
    assert table_class not in TABLE_FORMATS, f"{table_class.__name__} is registered already"
    assert table_format.code not in CLASSES_BY_CODE, f"two tables have the code {table_format.code}"
    assert OLDEST_LEVEL < table_format.level <= NEWEST_LEVEL, f"members of level {OLDEST_LEVEL} know no tables"
    TABLE_FORMATS[table_class] = table_format
    CLASSES_BY_CODE[table_format.code] = table_class


def unaudited(_args: Sequence[bytes], _reply: Any, _db: int, _writes: list[Sequence[bytes]]) -> None:
    """Ignore an audited command, where no client can have sent it."""


class StateTables:
    """The tables of one machine."""

    on_audited: Callable[[Sequence[bytes], Any, int, list[Sequence[bytes]]], None] = staticmethod(unaudited)
    """Takes an audited command that has run, its reply and database, and the writes that the log has for it."""

    def __init__(self) -> None:
        self._tables: dict[type, StateTable] = {each: each() for each in TABLE_FORMATS}
        self.feature_level = self.of(FeatureLevel)

    @property
    def level(self) -> int:
        """The cluster's feature level, which every member supports."""
        return self.feature_level.value

    def of[Table](self, table_class: type[Table]) -> Table:
        """Return the table of a class."""
        return self._tables[table_class]  # type: ignore[return-value]  # each is stored under its class

    @property
    def level_needed(self) -> int:
        """The feature level that a program needs to read a snapshot of this state."""
        return max(
            [self.level, *(TABLE_FORMATS[its_class].level for its_class, table in self._tables.items() if table.digest)]
        )

    @property
    def digest(self) -> int:
        """A checksum of all tables; 0 while all are empty."""
        return sum(
            [table.digest * (2 * TABLE_FORMATS[its_class].code + 1) for its_class, table in self._tables.items()]
        )

    def set_back(self, by_ms: int, to_ms: int) -> None:
        """Tell the tables that store a time that the log's time goes back (commands/internal/clocks)."""
        for table in self._tables.values():
            if hasattr(table, "set_back"):
                table.set_back(by_ms, to_ms)

    def records(self) -> list[tuple[int, Iterable[Record]]]:
        """Return the content as it is now: the code of each table, and its records."""
        return [(TABLE_FORMATS[its_class].code, table.records()) for its_class, table in self._tables.items()]

    def load(self, code: int, record: Record) -> None:
        """Load a record into the table with a registered code. Raise ValueError if the record is invalid."""
        self._tables[CLASSES_BY_CODE[code]].load(record)

    def take(self, other: StateTables) -> None:
        """Replace the content of every table with that of ``other``."""
        for its_class, table in self._tables.items():
            table.take(other._tables[its_class])


class FeatureLevel:
    """The cluster's feature level (replication/feature_level). It only rises, and has no record until it has risen."""

    def __init__(self) -> None:
        self.value = OLDEST_LEVEL

    def raise_to(self, level: int) -> None:
        """Enable the features of a level."""
        self.value = max(self.value, level)

    @property
    def digest(self) -> int:
        """The level's checksum."""
        return 0 if self.value == OLDEST_LEVEL else int(google_crc32c.value(b"%d" % self.value))

    def records(self) -> list[Record]:
        """Return the level."""
        return [] if self.value == OLDEST_LEVEL else [self.value]

    def load(self, record: Record) -> None:
        """Take the level of a snapshot."""
        if type(record) is not int or not OLDEST_LEVEL < record <= NEWEST_LEVEL:
            raise ValueError(f"feature level {record!r}")
        self.value = record

    def take(self, other: FeatureLevel) -> None:
        """Take the level of another state."""
        self.value = other.value


register(FeatureLevel, TableFormat("feature level", 1, level=2))

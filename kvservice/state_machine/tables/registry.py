"""State of the cluster that is kept beside keys: one table for each kind of it, such as watched keys or settings.

A table is a class with the methods of ``StateTable`` and one ``register`` call. Snapshots, the digest, DEBUG RELOAD and
nodes that get the state of others then take it along by themselves. Commands find it as ``context.tables.of(TheClass)``
and change it only while an entry is applied, so every node has the same.

Codes in use, never given to another table: 1 feature level (below), 2 watched keys (state_machine/tables/watched_keys),
3 scripts (state_machine/tables/scripts), 4 settings of the cluster (state_machine/tables/cluster_settings), 5 libraries
of functions (state_machine/tables/libraries), 6 waiting clients (state_machine/tables/blocked_clients), 7 subscriptions
(state_machine/tables/subscriptions), 8 who listens to keys (state_machine/tables/notifications), 9 leases
(state_machine/tables/leases), 10 users (state_machine/tables/users), 12 last backups (state_machine/tables/backups), 13
versions of keys (state_machine/tables/versions).

Guarantees: with all tables empty, snapshot and digest are those of the versions before there were tables.
Leaves to the caller: registering before the first Machine is made (``node/commands/registry`` imports all commands).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, NamedTuple, Protocol, Self, TypeVar, cast

import google_crc32c

from replication.feature_level import NEWEST_LEVEL, OLDEST_LEVEL

Record = Any
"""A part of a table as plain lists, ints, floats, texts, bytes and None, which share nothing that can change with it.
One that has megabytes holds up the event loop: make several of it."""


class StateTable(Protocol):
    """What the machine must know of a table."""

    @property
    def digest(self) -> int:
        """A number that differs when the content differs; 0 while the table is empty. Asked once a second."""

    def records(self) -> Iterable[Record]:
        """Return the content as it is now; none while the table is empty.

        They are read in slices while entries change the table, so this takes references to what never changes.
        """

    def load(self, record: Record) -> None:
        """Add what ``records`` gave, in its order, to a table that was empty. Raise ValueError if it cannot be that."""

    def take(self, other: Self) -> None:
        """Hold what another table holds, instead of what this one held, and tell every listener.

        Every load of a snapshot ends with this call, where ``other`` may be this table itself.
        """


class Form(NamedTuple):
    """How a table is known outside."""

    name: str
    code: int
    """Names the table in a snapshot; never reused for another one."""
    level: int
    """The feature level from which on it may have content: that of the rows which change it."""


FORMS: Final[dict[type, Form]] = {}
CLASSES_BY_CODE: Final[dict[int, type]] = {}

Table = TypeVar("Table")


def register(table_class: type, form: Form) -> None:
    """Make a class of tables known; it is called without arguments, once for each machine."""
    assert table_class not in FORMS, f"{table_class.__name__} is registered already"
    assert form.code not in CLASSES_BY_CODE, f"two tables have the code {form.code}"
    assert OLDEST_LEVEL < form.level <= NEWEST_LEVEL, f"members of level {OLDEST_LEVEL} know no tables"
    FORMS[table_class] = form
    CLASSES_BY_CODE[form.code] = table_class


class StateTables:
    """The tables of one machine."""

    def __init__(self) -> None:
        self._tables: dict[type, StateTable] = {each: each() for each in FORMS}
        self._level = self.of(FeatureLevel)

    @property
    def level(self) -> int:
        """What every member of the cluster can read."""
        return self._level.value

    def of(self, table_class: type[Table]) -> Table:
        """Return the table of a class."""
        return cast("Table", self._tables[table_class])

    @property
    def level_needed(self) -> int:
        """The feature level that a program needs to read a snapshot of this state."""
        return max([self.level, *(FORMS[its_class].level for its_class, table in self._tables.items() if table.digest)])

    @property
    def digest(self) -> int:
        """A number that differs when any table differs; 0 while all are empty."""
        return sum([table.digest * (2 * FORMS[its_class].code + 1) for its_class, table in self._tables.items()])

    def records(self) -> list[tuple[int, Iterable[Record]]]:
        """Return the content as it is now: the code of each table, and its records."""
        return [(FORMS[its_class].code, table.records()) for its_class, table in self._tables.items()]

    def load(self, code: int, record: Record) -> None:
        """Add a record to the table with a code, which is known. Raises ValueError if it cannot be one of it."""
        self._tables[CLASSES_BY_CODE[code]].load(record)

    def take(self, other: StateTables) -> None:
        """Hold what other tables hold, instead of what these held."""
        for its_class, table in self._tables.items():
            table.take(other._tables[its_class])


class FeatureLevel:
    """What every member can read (replication/feature_level): it only rises, and has no record before it has risen."""

    def __init__(self) -> None:
        self.value = OLDEST_LEVEL

    def raise_to(self, level: int) -> None:
        """Let the cluster use what members of this level can read."""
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


register(FeatureLevel, Form("feature level", 1, level=2))

"""The keys of Redis WATCH.

Only the leader has a watch, in ``Machine.leader_watches``. The replicated table has those that began below feature
level 8 (dispatch/clients/watch).

A watch is intact until one of its keys changes, and broken from then on. It is removed by EXEC, or when its client no
longer needs it. Its name identifies the client's node and that node's incarnation (one start of its process), so that
everything a dead process left behind can be removed together.

Databases report changes only while some watch is intact (``Database.watches``). Removing an expired key is not a
change, because nodes do that at different times. Instead EXEC checks that a key which existed at WATCH still exists.
Removing an expired hash field is a change, and EXEC fails too if such a removal is still to come.

Guarantees: an unknown watch counts as broken, so removing one is always safe. Bounded by ``BYTES_MAX``.
Leaves to the caller: choosing a unique name for each watch.
Reference: Redis ``multi.c``, ``touchWatchedKey`` and ``isWatchedKeyExpired``.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Sequence
from typing import TYPE_CHECKING, Final

from kvservice.errors import Overloaded
from kvservice.keyspace.listeners import Interest
from kvservice.keyspace.slots import slot_of
from kvservice.state_machine.tables.registry import Record, TableFormat, checksum_of, register
from replication.wiring import unconnected

if TYPE_CHECKING:
    from kvservice.keyspace.database import Database

BYTES_MAX: Final = 16 * 1024 * 1024
"""About 50,000 keys across all clients."""
KEY_BYTES: Final = 300
"""The overhead of a watched key: three dict entries."""
SEPARATOR: Final = b"/"
"""Separates the parts of a name: node, incarnation number, watch number."""

Place = tuple[int, bytes]
"""Database and key."""


class Watch:
    """The watched keys of one client."""

    __slots__ = ("is_broken", "keys")

    def __init__(self) -> None:
        self.keys: dict[Place, bool] = {}
        """Whether each key existed at WATCH; empty once the watch is broken."""
        self.is_broken = False


class WatchTable:
    """All watches."""

    def __init__(self) -> None:
        self._watches: dict[bytes, Watch] = {}
        self._names: dict[bytes, dict[tuple[int, bytes], None]] = {}
        """The intact watches by key, each as database and name."""
        self.interest = Interest((self._names,))
        self.bytes_used = 0
        self.on_use: Callable[[], None] = unconnected()
        """Called when ``is_needed`` has changed."""

    def __len__(self) -> int:
        return len(self._watches)

    def __contains__(self, name: bytes) -> bool:
        return name in self._watches

    @property
    def is_needed(self) -> bool:
        """Whether any watch is intact, so that key changes must be reported."""
        return bool(self._names)

    def is_broken(self, name: bytes, databases: Sequence[Database]) -> bool:
        """Return whether there is such a watch, and one of its keys was changed or has expired by the log's time."""
        watch = self._watches.get(name)
        if watch is None:
            return False
        existed = [(databases[index], key) for (index, key), was_there in watch.keys.items() if was_there]
        return watch.is_broken or any(db.peek(key, db.clock.expired_ms) is None for db, key in existed)

    def is_intact(self, name: bytes, databases: Sequence[Database]) -> bool:
        """Return whether there is such a watch, and none of its keys has changed. Raise TimestampNeeded. Hot path."""
        watch = self._watches.get(name)
        if watch is None or watch.is_broken:
            return False
        for (index, key), was_there in watch.keys.items():
            if was_there and (databases[index].get(key) is None or databases[index].has_expired_fields(key)):
                return False
        return True

    def may_be_intact(self, name: bytes) -> bool:
        """Like ``is_intact``, without looking for keys that have expired."""
        return name in self._watches and not self._watches[name].is_broken

    def places_of(self, name: bytes) -> Iterable[Place]:
        """Return the keys of an intact watch."""
        return self._watches[name].keys

    def has_noted_change(self, name: bytes) -> bool:
        """Like ``is_broken``, without looking at each key for one that has expired but is still stored."""
        return name in self._watches and self._watches[name].is_broken

    def save_before(self, slot: int, key: bytes) -> None:
        """Do nothing. The table acts as a saver only so that a write needs one check for all listeners."""

    # -- watching -----------------------------------------------------------------------------------------------------

    def watch(self, name: bytes, db: Database, keys: Sequence[bytes]) -> None:
        """Add keys to a watch, and create the watch if it is new. Raise Overloaded or TimestampNeeded."""
        if self.bytes_used + sum(map(len, keys)) + KEY_BYTES * (len(keys) + 1) > BYTES_MAX:
            raise Overloaded("too many keys are watched in the cluster")
        # A read that has to wait for an entry runs again, and must not have left anything behind.
        found = [db.get(key) is not None for key in keys]
        was_needed = bool(self._names)
        watch = self._watches.get(name)
        if watch is None:
            watch = self._watches[name] = Watch()
            self.bytes_used += KEY_BYTES + len(name)
        for key, is_there in zip(keys, found, strict=True):
            place = (db.index, key)
            if not watch.is_broken and place not in watch.keys:
                watch.keys[place] = is_there
                self._names.setdefault(key, {})[db.index, name] = None
                self.bytes_used += KEY_BYTES + len(key)
        if not was_needed:
            self.on_use()

    def end(self, name: bytes, databases: Sequence[Database]) -> bool:
        """Remove a watch; return whether it was intact."""
        is_intact = self.is_intact(name, databases)
        self.forget([name])
        return is_intact

    def forget(self, names: Iterable[bytes]) -> None:
        """Remove watches, ignoring unknown names."""
        self._forget([*filter(self._watches.__contains__, names)])

    def break_slots(self, slots: Container[int]) -> None:
        """Break the watches of all keys of some slots, whether the keys exist or not."""
        for place in [
            (index, key) for key, names in self._names.items() if slot_of(key) in slots for index, _ in names
        ]:
            self.changed(*place)

    def forget_others(self, start: bytes, kept: bytes) -> None:
        """Remove the watches whose names start with ``start``, except those that start with a non-empty ``kept``."""
        self._forget(self._others(start, kept))

    def forget_earlier_runs(self, incarnation: bytes) -> None:
        """Remove the watches of a node's other processes, given the prefix of the names of its current one."""
        if SEPARATOR in incarnation:
            self.forget_others(incarnation[: incarnation.index(SEPARATOR) + 1], incarnation)

    def has_others(self, start: bytes, kept: bytes) -> bool:
        """Return whether ``forget_others`` would forget any."""
        return bool(self._others(start, kept))

    def _others(self, start: bytes, kept: bytes) -> list[bytes]:
        return [name for name in self._watches if name.startswith(start) and not (kept and name.startswith(kept))]

    def nodes(self) -> set[bytes]:
        """Return the names of the nodes that have watches, each followed by the separator."""
        return {name[: name.index(SEPARATOR) + 1] for name in self._watches}

    def _forget(self, names: Iterable[bytes]) -> None:
        was_needed = bool(self._names)
        for name in names:
            watch = self._watches[name]
            self._drop_keys(name, watch)
            del self._watches[name]
            self.bytes_used -= KEY_BYTES + len(name)
        if was_needed and not self._names:
            self.on_use()

    def _drop_keys(self, name: bytes, watch: Watch) -> None:
        for index, key in watch.keys:
            names = self._names[key]
            del names[index, name]
            if not names:
                del self._names[key]
            self.bytes_used -= KEY_BYTES + len(key)
        watch.keys = {}

    # -- called by the databases --------------------------------------------------------------------------------------

    def changed(self, index: int, key: bytes) -> None:
        """Break the watches of a key that is created or changed."""
        names = self._names.get(key)
        if names is None:
            return
        for name in [name for its_index, name in names if its_index == index]:
            watch = self._watches[name]
            watch.is_broken = True
            self._drop_keys(name, watch)
        if not self._names:
            self.on_use()

    def expired_removed(self, index: int, key: bytes) -> None:
        """Do nothing: EXEC checks whether the key still exists."""

    def emptied(self, db: Database) -> None:
        """Break the watches of all keys that a database has."""
        for key in list(self._names):
            if db.get(key) is not None:
                self.changed(db.index, key)

    def swapped(self, left: Database, right: Database) -> None:
        """Break the watches of keys that exist in either database, before SWAPDB exchanges them."""
        for key in list(self._names):
            if not (left.get(key) is None and right.get(key) is None):
                self.changed(left.index, key)
                self.changed(right.index, key)

    # -- snapshots and digest -----------------------------------------------------------------------------------------

    @property
    def digest(self) -> int:
        """A checksum of the table's content."""
        return sum(map(checksum_of, self.records()))

    def records(self) -> list[Record]:
        """Return one record for each watch."""
        return [
            [name, watch.is_broken, [[index, key, was_there] for (index, key), was_there in watch.keys.items()]]
            for name, watch in self._watches.items()
        ]

    def load(self, record: Record) -> None:
        """Add a watch of a snapshot."""
        match record:
            case [bytes(name), bool(is_broken), list(keys)] if name not in self._watches:
                watch = self._watches[name] = Watch()
                watch.is_broken = is_broken
                self.bytes_used += KEY_BYTES + len(name)
            case _:
                raise ValueError("no watch")
        for each in keys:
            match each:
                case [int(index), bytes(key), bool(was_there)]:
                    watch.keys[index, key] = was_there
                    self._names.setdefault(key, {})[index, name] = None
                    self.bytes_used += KEY_BYTES + len(key)
                case _:
                    raise ValueError("invalid watched key record")

    def take(self, other: WatchTable) -> None:
        """Replace the content with that of another table."""
        self._watches, self._names, self.bytes_used = other._watches, other._names, other.bytes_used
        self.interest = other.interest
        self.on_use()


register(WatchTable, TableFormat("watched keys", 2, level=2))

"""Key versions, as replicated state. Only keys whose version a client has asked for have one.

A key gets a version on request and loses it with its next change. Its next version is greater than every earlier
version of any key. A version therefore shows whether a key has changed, but not when.

A version is at least the log's time in microseconds, plus all by which that was set back. A cluster restored from a
backup therefore does not reuse the numbers that the old cluster issued after the backup.

Removing an expired key changes nothing here, because nodes do that at different times. Instead the caller checks
whether the key exists, and creating it again is an ordinary change.

Guarantees: dropping a version is always safe: comparisons with it fail, and the key gets a greater one. A version is
kept for ``KEPT_MS`` after its last read. Beyond ``BYTES_MAX``, the least recently read is dropped first.
Leaves to the caller: checking whether a key exists (commands/internal/versions); calling ``forget_old`` for every entry
(state_machine/machine); tracking the changes of a draft (state_machine/journal).
Reference: etcd's ``mod_revision``.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Container, Iterable
from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple

import google_crc32c

from kvservice.keyspace.listeners import Interest
from kvservice.keyspace.pausing import each_of
from kvservice.keyspace.slots import slot_of
from kvservice.state_machine.tables.registry import Record, TableFormat, register
from kvservice.structures.untracked import untracked
from replication.wiring import unconnected

if TYPE_CHECKING:
    from kvservice.keyspace.database import Database

BYTES_MAX: Final = 16 * 1024 * 1024
"""About 50,000 keys."""
KEY_BYTES: Final = 300
"""The size of a version without its key."""
KEPT_MS: Final = 24 * 3_600_000
"""While any version exists, every write looks up its key here. So versions that are not read must expire."""
RENEWED_MS: Final = 10 * 60_000
"""A read logs that a version is still in use at most this often."""
FORGOTTEN_MAX: Final = 200
"""Old versions dropped per entry, which takes under a millisecond."""
NEVER_MS: Final = 1 << 62


class KeyVersion(NamedTuple):
    """The version of one key."""

    db: int
    key: bytes
    version: int
    noted_ms: int
    """When a read of the version was last logged."""

    @property
    def digest(self) -> int:
        """A checksum of all fields."""
        return int(google_crc32c.value(b"%d %b %d %d" % self))


class _OfDatabase:
    """The versions of one database, with their sums, so that FLUSHDB drops them in one step."""

    __slots__ = ("bytes_used", "digest", "keys")

    def __init__(self) -> None:
        self.keys: OrderedDict[bytes, KeyVersion] = untracked(OrderedDict())
        """Least recently read first."""
        self.bytes_used = self.digest = 0

    def put(self, noted: KeyVersion) -> None:
        """Store a version, without changing the sums."""
        self.keys[noted.key] = untracked(noted)


class VersionTable:
    """All versions."""

    def __init__(self) -> None:
        self._databases: dict[int, _OfDatabase] = {}
        """Only the databases in which some key has a version."""
        self._last = 0
        """The greatest version so far."""
        self._set_back_ms = 0
        self.due_ms = NEVER_MS
        """Before this time ``forget_old`` has nothing to do."""
        self.interest = Interest(())
        """The keys that have a version. Compiled code does not report changes of other keys."""
        self.on_use: Callable[[], None] = unconnected()
        """Called when ``is_needed`` or ``interest`` may have changed."""

    def __len__(self) -> int:
        return sum([len(each.keys) for each in self._databases.values()])

    @property
    def is_needed(self) -> bool:
        """Whether changes of keys matter."""
        return bool(self._databases)

    @property
    def bytes_used(self) -> int:
        """What all versions cost."""
        return sum([each.bytes_used for each in self._databases.values()])

    def keys_in(self, index: int) -> dict[bytes, KeyVersion]:
        """Return the keys of a database that have a version. The caller must not change the dict."""
        found = self._databases.get(index)
        return {} if found is None else found.keys

    # -- giving and forgetting ----------------------------------------------------------------------------------------

    def give(self, index: int, key: bytes, stamp_ms: int) -> int:
        """Return the version of an existing key, issuing one if necessary, and mark it as just read."""
        known = self.keys_in(index).get(key)
        if known is None:
            version = self._last = max(self._last + 1, (stamp_ms + self._set_back_ms) * 1000)
        else:
            version = known.version
            self._drop(known)
        while self._databases and self.bytes_used + KEY_BYTES + len(key) > BYTES_MAX:
            self._drop(self._oldest())
        self._add(KeyVersion(index, key, version, stamp_ms))
        return version

    def forget_old(self, stamp_ms: int) -> None:
        """Drop a bounded number of versions that have long been unread."""
        for _ in range(FORGOTTEN_MAX):
            if not self._databases:
                self.due_ms = NEVER_MS
                return
            oldest = self._oldest()
            self.due_ms = _due_ms(oldest)
            if self.due_ms > stamp_ms:
                return
            self._drop(oldest)

    def set_back(self, by_ms: int, to_ms: int) -> None:
        """Let versions go on from the old time, and count all later reads as made at ``to_ms``."""
        self._set_back_ms += by_ms
        for of_database in [*self._databases.values()]:
            for noted in each_of([noted for noted in of_database.keys.values() if noted.noted_ms > to_ms]):
                earlier = noted._replace(noted_ms=to_ms)
                of_database.put(earlier)
                of_database.digest += earlier.digest - noted.digest
                self.due_ms = min(self.due_ms, _due_ms(earlier))

    def forget_slots(self, slots: Container[int]) -> None:
        """Drop the versions of the keys of some slots."""
        for of_database in [*self._databases.values()]:
            for noted in [noted for key, noted in of_database.keys.items() if slot_of(key) in slots]:
                self._drop(noted)

    @property
    def last(self) -> int:
        """The greatest version so far."""
        return self._last

    def continue_after(self, version: int) -> None:
        """Issue only greater versions than one of another shard, from which keys have come."""
        self._last = max(self._last, version)

    def forget_all(self) -> None:
        """Drop all versions. Future versions are still greater."""
        self._databases = {}
        self._databases_changed()

    def _databases_changed(self) -> None:
        self.interest = Interest(tuple(each.keys for each in self._databases.values()))
        self.on_use()

    def _oldest(self) -> KeyVersion:
        # The order of the databases differs between a node that has loaded a snapshot and one that has not.
        firsts = [next(iter(each.keys.values())) for each in self._databases.values()]
        return min(firsts, key=lambda noted: (noted.noted_ms, noted.db))

    def _add(self, noted: KeyVersion) -> None:
        if noted.db not in self._databases:
            self._databases[noted.db] = _OfDatabase()
            self._databases_changed()
        of_database = self._databases[noted.db]
        of_database.put(noted)
        of_database.bytes_used += KEY_BYTES + len(noted.key)
        of_database.digest += noted.digest
        self.due_ms = min(self.due_ms, _due_ms(noted))

    def _drop(self, noted: KeyVersion) -> None:
        of_database = self._databases[noted.db]
        del of_database.keys[noted.key]
        of_database.bytes_used -= KEY_BYTES + len(noted.key)
        of_database.digest -= noted.digest
        if not of_database.keys:
            del self._databases[noted.db]
            self._databases_changed()

    # -- called by the databases --------------------------------------------------------------------------------------

    def save_before(self, slot: int, key: bytes) -> None:
        """Do nothing. The table acts as a saver only because a database reports changes only while it has one."""

    def changed(self, index: int, key: bytes) -> None:
        """Forget the version of a key that changes. Hot path."""
        of_database = self._databases.get(index)
        if of_database is not None and key in of_database.keys:
            self._drop(of_database.keys[key])

    def expired_removed(self, index: int, key: bytes) -> None:
        """Do nothing: other nodes remove the key at another time."""

    def emptied(self, db: Database) -> None:
        """Forget the versions of a database."""
        if self._databases.pop(db.index, None) is not None:
            self._databases_changed()

    def swapped(self, left: Database, right: Database) -> None:
        """Forget the versions of two databases."""
        self.emptied(left)
        self.emptied(right)

    # -- snapshots and digest -----------------------------------------------------------------------------------------

    @property
    def digest(self) -> int:
        """A checksum of the table's content."""
        return self._last + self._set_back_ms + sum([each.digest for each in self._databases.values()])

    def records(self) -> Iterable[Record]:
        """Return the greatest version so far, how far the time was set back, and one record for each key."""
        set_back = [[self._set_back_ms]] if self._set_back_ms else []
        if not self._last:
            return set_back
        noted = [list(self._databases[index].keys.values()) for index in sorted(self._databases)]
        return chain([self._last], set_back, map(list, chain.from_iterable(noted)))

    def load(self, record: Record) -> None:
        """Add a record of a snapshot."""
        match record:
            case int(last) if not self._last:
                self._last = last
            case [int(set_back_ms)]:
                self._set_back_ms = set_back_ms
            case [int(index), bytes(key), int(version), int(noted_ms)] if (
                0 < version <= self._last and key not in self.keys_in(index)
            ):
                self._add(KeyVersion(index, key, version, noted_ms))
            case _:
                raise ValueError("invalid key version record")

    def take(self, other: VersionTable) -> None:
        """Replace the content with that of another table."""
        self._databases, self._last, self.due_ms = other._databases, other._last, other.due_ms
        self._set_back_ms = other._set_back_ms
        self._databases_changed()


def _due_ms(noted: KeyVersion) -> int:
    # The last read may have come up to RENEWED_MS after the last logged one.
    return noted.noted_ms + RENEWED_MS + KEPT_MS


register(VersionTable, TableFormat("versions of keys", 13, level=2))

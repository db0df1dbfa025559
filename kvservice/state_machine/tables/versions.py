"""Versions of keys: part of the replicated state, and kept only for keys whose version somebody has asked for.

A key gets a version when it is asked for one, and loses it with its next change. The next version that it gets is
greater than every version that any key had before. So a version says whether a key has changed, but not when.

A version is at least the log's time in microseconds. A cluster that was restored from a backup therefore does not give
out the numbers that the old cluster gave out after the backup.

Removing a key whose deadline has passed changes nothing here, because nodes do that at different times. Instead the
caller looks whether the key is there, and a key that comes back is a change like any other.

Guarantees: forgetting a version is always safe: comparisons with it fail, and the key gets a greater one. A version is
kept for ``KEPT_MS`` after it was last read, within ``BYTES_MAX``; beyond that bound the longest unread goes first.
Leaves to the caller: looking whether a key is there (commands/internal/versions); ``forget_old`` with every entry
(state_machine/machine); what has changed on a fork (state_machine/noting_fork).
Reference: etcd's ``mod_revision``.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable
from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple

import google_crc32c

from kvservice.keyspace.listeners import Interest
from kvservice.state_machine.tables.registry import Form, Record, register

if TYPE_CHECKING:
    from kvservice.keyspace.database import Database

BYTES_MAX: Final = 16 * 1024 * 1024
"""About 50,000 keys."""
KEY_BYTES: Final = 300
"""What a version costs besides the text of its key."""
KEPT_MS: Final = 24 * 3_600_000
"""While any version is kept, every write looks its key up here. So versions that nobody reads do not stay for ever."""
RENEWED_MS: Final = 10 * 60_000
"""A read tells the log that a version is still in use only if the log was last told so longer ago than this."""
FORGOTTEN_MAX: Final = 200
"""So many old versions are forgotten with one entry, which takes under a millisecond."""
NEVER_MS: Final = 1 << 62


class Noted(NamedTuple):
    """The version of one key."""

    db: int
    key: bytes
    version: int
    noted_ms: int
    """When the log was last told that somebody reads it."""

    @property
    def digest(self) -> int:
        """A number that differs when any field differs."""
        return int(google_crc32c.value(b"%d %b %d %d" % self))


class _OfDatabase:
    """The versions of one database, with their sums, so that FLUSHDB drops them in one step."""

    __slots__ = ("bytes_used", "digest", "keys")

    def __init__(self) -> None:
        self.keys: OrderedDict[bytes, Noted] = OrderedDict()
        """The longest unread comes first."""
        self.bytes_used = self.digest = 0


class VersionTable:
    """All versions."""

    def __init__(self) -> None:
        self._databases: dict[int, _OfDatabase] = {}
        """Only those that have a version."""
        self._last = 0
        """The greatest version so far."""
        self.due_ms = NEVER_MS
        """Before this time ``forget_old`` has nothing to do."""
        self.interest = Interest(())
        """The keys that have a version: compiled code tells of no others."""
        self.on_use: Callable[[], None] = lambda: None
        """Told when ``is_needed`` or ``interest`` may have changed."""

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

    def keys_in(self, index: int) -> dict[bytes, Noted]:
        """Return the keys of a database that have a version. The caller must not change the dict."""
        found = self._databases.get(index)
        return {} if found is None else found.keys

    # -- giving and forgetting ----------------------------------------------------------------------------------------

    def give(self, index: int, key: bytes, stamp_ms: int) -> int:
        """Return the version of a key that is there, a new one if it has none, and keep it from now on."""
        known = self.keys_in(index).get(key)
        if known is None:
            version = self._last = max(self._last + 1, stamp_ms * 1000)
        else:
            version = known.version
            self._drop(known)
        while self._databases and self.bytes_used + KEY_BYTES + len(key) > BYTES_MAX:
            self._drop(self._oldest())
        self._add(Noted(index, key, version, stamp_ms))
        return version

    def forget_old(self, stamp_ms: int) -> None:
        """Forget some of the versions that nobody has read for long."""
        for _ in range(FORGOTTEN_MAX):
            if not self._databases:
                self.due_ms = NEVER_MS
                return
            oldest = self._oldest()
            self.due_ms = _due_ms(oldest)
            if self.due_ms > stamp_ms:
                return
            self._drop(oldest)

    def forget_all(self) -> None:
        """Forget every version. Those to come are still greater."""
        self._databases = {}
        self._databases_changed()

    def _databases_changed(self) -> None:
        self.interest = Interest(tuple(each.keys for each in self._databases.values()))
        self.on_use()

    def _oldest(self) -> Noted:
        # The order of the databases differs between a node that has loaded a snapshot and one that has not.
        firsts = [next(iter(each.keys.values())) for each in self._databases.values()]
        return min(firsts, key=lambda noted: (noted.noted_ms, noted.db))

    def _add(self, noted: Noted) -> None:
        if noted.db not in self._databases:
            self._databases[noted.db] = _OfDatabase()
            self._databases_changed()
        of_database = self._databases[noted.db]
        of_database.keys[noted.key] = noted
        of_database.bytes_used += KEY_BYTES + len(noted.key)
        of_database.digest += noted.digest
        self.due_ms = min(self.due_ms, _due_ms(noted))

    def _drop(self, noted: Noted) -> None:
        of_database = self._databases[noted.db]
        del of_database.keys[noted.key]
        of_database.bytes_used -= KEY_BYTES + len(noted.key)
        of_database.digest -= noted.digest
        if not of_database.keys:
            del self._databases[noted.db]
            self._databases_changed()

    # -- what databases tell ------------------------------------------------------------------------------------------

    def save_before(self, slot: int) -> None:
        """Do nothing: the table is a saver only because databases tell of changes while they have one."""

    def changed(self, index: int, key: bytes) -> None:
        """Forget the version of a key that changes; hot."""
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

    # -- as a part of the state ---------------------------------------------------------------------------------------

    @property
    def digest(self) -> int:
        """A number that differs when the content differs."""
        return self._last + sum([each.digest for each in self._databases.values()])

    def records(self) -> Iterable[Record]:
        """Return the greatest version so far, and one record for each key."""
        if not self._last:
            return []
        noted = [list(self._databases[index].keys.values()) for index in sorted(self._databases)]
        return chain([self._last], map(list, chain.from_iterable(noted)))

    def load(self, record: Record) -> None:
        """Add a record of a snapshot."""
        match record:
            case int(last) if not self._last:
                self._last = last
            case [int(index), bytes(key), int(version), int(noted_ms)] if (
                0 < version <= self._last and key not in self.keys_in(index)
            ):
                self._add(Noted(index, key, version, noted_ms))
            case _:
                raise ValueError("no version of a key")

    def take(self, other: VersionTable) -> None:
        """Hold what another table holds."""
        self._databases, self._last, self.due_ms = other._databases, other._last, other.due_ms
        self._databases_changed()


def _due_ms(noted: Noted) -> int:
    # The last read may have come up to RENEWED_MS after the one that the log was told of.
    return noted.noted_ms + RENEWED_MS + KEPT_MS


register(VersionTable, Form("versions of keys", 13, level=2))

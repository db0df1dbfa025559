"""What happens to the keys of a machine, told to whoever listens.

Commands and databases tell it here (``Context.on_event``, ``Database.notifications``), and from here it goes on: to
subscribers of the channels ``__keyspace@N__`` and ``__keyevent@N__``, and into the history of changes that Watch reads
(state_machine/tables/history). Every node applies the log, so every node hears the same, in the order of the log.

Who listens is replicated state. From the entry on with which the first one begins, keys whose deadline has passed are
removed by the log alone (commands/internal/notifications), or by a write that meets one: so ``expired`` is told once,
at the same place on every node. What had expired before that is told to nobody.

Guarantees: while nobody listens, commands pay one look.
Leaves to the caller: putting expired keys into the log (dispatch/leader/expired_keys); delivering messages
(``Context.publish``).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import google_crc32c

from kvservice.keyspace.events import BY_EVENT, BY_KEY, EXPIRED, MISSED, NEW, STRING, WHOLE, classes_of
from kvservice.state_machine.tables.history import History
from kvservice.state_machine.tables.registry import Form, Record, register
from kvservice.state_machine.tables.subscriptions import CHANNEL

if TYPE_CHECKING:
    from kvservice.keyspace.database import Database
    from kvservice.state_machine.context import Context

NEVER_MS: Final = 1 << 62
OF_KEY: Final = b"__keyspace@%d__:%b"
OF_EVENT: Final = b"__keyevent@%d__:%b"
"""The channels of a database."""
EVERY_KEY: Final = (b"",)
"""Prefixes."""


class ListenTable:
    """Who listens, as every node knows it."""

    def __init__(self) -> None:
        self.letters = ""
        """Which events are published: the setting ``notify-keyspace-events``."""
        self.watched_ms = 0
        """Time of the entry that last said that somebody watches by gRPC; 0 while no changes are kept for them."""
        self.since_ms = NEVER_MS
        """Time of the entry with which the first of those began who listen now."""
        self.on_use: Callable[[], None] = lambda: None
        """Told when any of these may have changed."""

    @property
    def is_needed(self) -> bool:
        """Whether anybody listens."""
        return self.since_ms != NEVER_MS

    def notify(self, letters: str, stamp_ms: int) -> None:
        """Publish other events from the entry with this stamp on."""
        self.letters = letters
        self._settle(stamp_ms)

    def watch(self, watched_ms: int, stamp_ms: int) -> None:
        """Keep changes from the entry with this stamp on, or no more."""
        self.watched_ms = watched_ms
        self._settle(stamp_ms)

    def _settle(self, stamp_ms: int) -> None:
        if not self.letters and not self.watched_ms:
            self.since_ms = NEVER_MS
        elif not self.is_needed:
            self.since_ms = stamp_ms
        self.on_use()

    @property
    def digest(self) -> int:
        """A number that differs when the content differs."""
        return sum([int(google_crc32c.value(repr(record).encode())) for record in self.records()])

    def records(self) -> list[Record]:
        """Return the content if anybody listens."""
        return [[self.letters, self.watched_ms, self.since_ms]] if self.is_needed else []

    def load(self, record: Record) -> None:
        """Take what a snapshot has."""
        match record:
            case [str(letters), int(watched_ms), int(since_ms)]:
                self.letters, self.watched_ms, self.since_ms = letters, watched_ms, since_ms
            case _:
                raise ValueError("nobody who listens")
        self.on_use()

    def take(self, other: ListenTable) -> None:
        """Hold what another table holds."""
        self.letters, self.watched_ms, self.since_ms = other.letters, other.watched_ms, other.since_ms
        self.on_use()


register(ListenTable, Form("who listens to keys", 8, level=2))


def _ignore(_db: Database, _key: bytes) -> None:
    """Do nothing: nobody listens to this."""


class Notifications:
    """What happens to the keys of one machine."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.table = context.tables.of(ListenTable)
        self.history = History(context)
        self.changing: Callable[[Database, bytes], None] = _ignore
        """Learns that a key is about to change, or has changed in place."""
        self.came: Callable[[Database, bytes], None] = _ignore
        """Learns that a key is new."""
        self.happened: Callable[[Database, bytes, bytes, bytes], None] = self._happened
        """Learns of an event of a class (keyspace/events)."""
        self._told: frozenset[bytes] = frozenset()
        """Classes of events that are published."""
        self._by_key = self._by_event = False
        """By which kinds of channels."""
        self._expired_keys = 0
        self.on_miss: Callable[[int, bytes], None] = lambda _db, _key: None
        """Told the database and the key that a command of this node's callers did not find."""
        self.heard_keys: Callable[[bytes | None, list[bytes]], tuple[bytes, ...]] = lambda _head, _channels: EVERY_KEY
        """Returns the prefixes of the keys whose events a subscriber of this node may get: by the channel of a key,
        which begins with a head, or by one of some channels of events."""

    def follow(self) -> None:
        """Take over who listens."""
        letters = self.table.letters
        self._by_key, self._by_event = BY_KEY in letters, BY_EVENT in letters
        self._told = classes_of(letters) if self._by_key or self._by_event else frozenset()
        self.history.keep(self._context.index, is_on=self.table.watched_ms > 0)
        # Every write calls these three, so each leads straight to those who listen now.
        self.changing = self.history.look if self.history.is_on else _ignore
        self.came = self._came if NEW in self._told else _ignore
        self.happened = self.history.add if self.history.is_on and not self._told else self._happened
        context = self._context
        context.on_event = self.tell if self.table.is_needed else None
        context.on_miss = self._missed if MISSED in self._told else None

    def of_sets(self, db: Database) -> tuple[Callable[..., None] | None, tuple[bytes, ...]]:
        """Return what notes a plain SET in the history, and the prefixes of the keys whose SET has to be told here."""
        names = [name for kind, name in ((STRING, b"set"), (NEW, b"new")) if kind in self._told]
        channels = [OF_EVENT % (db.index, name) for name in names if self._by_event]
        told = self.heard_keys(OF_KEY % (db.index, b"") if self._by_key else None, channels) if names else ()
        return self.history.add_set if self.history.is_on else None, told

    def tell(self, kind: bytes, name: bytes, key: bytes) -> None:
        """Learn what a command did to a key of its database; see ``Context.on_event``."""
        self.happened(self._context.db, kind, name, key)

    def _happened(self, db: Database, kind: bytes, name: bytes, key: bytes) -> None:
        if self.history.is_on:
            self.history.add(db, kind, name, key)
        if kind in self._told:
            self._publish(db.index, name, key)

    def _came(self, db: Database, key: bytes) -> None:
        self._publish(db.index, b"new", key)

    def _publish(self, db: int, name: bytes, key: bytes) -> None:
        """Publish what ``messages`` returns; hot."""
        if self._by_key:
            self._context.publish(CHANNEL, OF_KEY % (db, key), name)
        if self._by_event:
            self._context.publish(CHANNEL, OF_EVENT % (db, name), key)

    def messages(self, db: int, name: bytes, key: bytes) -> list[tuple[bytes, bytes]]:
        """Return the channels on which an event is told, each with its message."""
        messages = [(OF_KEY % (db, key), name)] if self._by_key else []
        return [*messages, (OF_EVENT % (db, name), key)] if self._by_event else messages

    def remove_expired(self, db: Database, slot: int, key: bytes) -> None:
        """Remove a key whose deadline has passed, and say so."""
        deadline_ms = db.expiry_times(slot)[key]
        self.changing(db, key)
        db.remove(slot, key)
        if db.watches is not None:
            db.watches.expired_removed(db.index, key)
        self._expired_keys += 1
        # Nodes remove by themselves what had expired before anybody listened, each at its time.
        if deadline_ms > self.table.since_ms:
            self.happened(db, EXPIRED, b"expired", key)

    @property
    def removed_alone_until_ms(self) -> int:
        """Up to this deadline each node removes expired keys by itself: those beyond it are the log's to remove."""
        return min(self._context.clock.stamp_ms, self.table.since_ms)

    def take_expired(self) -> int:
        """Return how many keys the log has removed since the last call because their deadline had passed."""
        count, self._expired_keys = self._expired_keys, 0
        return count

    def emptied(self, db: Database) -> None:
        """Learn that a database has lost all keys."""
        self.happened(db, WHOLE, b"flushdb", b"")

    def _missed(self, key: bytes) -> None:
        self.on_miss(self._context.db.index, key)

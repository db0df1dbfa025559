"""Keyspace notifications: routes the events of a machine's keys to subscribers and to the change feed.

Commands report events through ``Context.on_event``, and databases through ``Database.notifications``. The events go to
the subscribers of ``__keyspace@N__`` and ``__keyevent@N__``, and into the history that gRPC Watch reads
(state_machine/tables/history). Every node applies the log, so every node sees the same events in the same order.

Whether events are enabled is replicated state. From the entry that enables them, an expired key is removed only by a
log entry (commands/internal/notifications) or by a write that finds it. ``expired`` is therefore emitted once, at the
same position on every node. Keys that had expired earlier produce no event.

Guarantees: while events are disabled, they cost one check per command.
Leaves to the caller: proposing the removal of expired keys (dispatch/expiry/expired_keys); delivering messages
(``Context.publish``).
"""

from __future__ import annotations

from collections.abc import Callable, Sized
from operator import is_
from typing import TYPE_CHECKING, Final, cast

from kvservice.keyspace.events import BY_EVENT, BY_KEY, EXPIRED, MISSED, NEW, WHOLE, classes_of
from kvservice.state_machine.tables.history import History
from kvservice.state_machine.tables.registry import Record, TableFormat, checksum_of, register
from kvservice.state_machine.tables.subscriptions import CHANNEL
from replication.wiring import unconnected

if TYPE_CHECKING:
    from kvservice.keyspace.database import Database
    from kvservice.state_machine.context import Context

NEVER_MS: Final = 1 << 62
OF_KEY: Final = b"__keyspace@%d__:%b"
OF_EVENT: Final = b"__keyevent@%d__:%b"
"""The channels of a database."""


class NotificationTable:
    """The replicated switches for keyspace notifications and the change feed."""

    def __init__(self) -> None:
        self.letters = ""
        """Which events are published: the setting ``notify-keyspace-events``."""
        self.watched_ms = 0
        """Timestamp of the last entry that reported an open gRPC Watch; 0 while the history is off."""
        self.since_ms = NEVER_MS
        """Timestamp of the entry since which events have been enabled; NEVER_MS while they are disabled."""
        self.on_use: Callable[[], None] = unconnected()
        """Called when any of these may have changed."""
        self.on_letters: list[Callable[[], None]] = []
        """Called when an entry has set ``letters``."""

    @property
    def channel_starts(self) -> list[bytes]:
        """How the channels begin on which events are published now."""
        forms = ((BY_KEY, OF_KEY), (BY_EVENT, OF_EVENT)) if classes_of(self.letters) else ()
        return [form.partition(b"%")[0] for letter, form in forms if letter in self.letters]

    @property
    def is_needed(self) -> bool:
        """Whether events are enabled."""
        return self.since_ms != NEVER_MS

    def notify(self, letters: str, stamp_ms: int) -> None:
        """Set ``notify-keyspace-events``, from the entry with this timestamp on."""
        self.letters = letters
        self._settle(stamp_ms)
        for listener in self.on_letters:
            listener()

    def watch(self, watched_ms: int, stamp_ms: int) -> None:
        """Turn the history on or renew it, or turn it off with 0, from the entry with this timestamp on."""
        self.watched_ms = watched_ms
        self._settle(stamp_ms)

    def set_back(self, _by_ms: int, to_ms: int) -> None:
        """Count later times as ``to_ms``. No expired key is stored at that point."""
        self.watched_ms = min(self.watched_ms, to_ms)
        if self.is_needed:
            self.since_ms = min(self.since_ms, to_ms)

    def _settle(self, stamp_ms: int) -> None:
        if not self.letters and not self.watched_ms:
            self.since_ms = NEVER_MS
        elif not self.is_needed:
            self.since_ms = stamp_ms
        self.on_use()

    @property
    def digest(self) -> int:
        """A checksum of the table's content."""
        return sum(map(checksum_of, self.records()))

    def records(self) -> list[Record]:
        """Return one record, or none while events are disabled."""
        return [[self.letters, self.watched_ms, self.since_ms]] if self.is_needed else []

    def load(self, record: Record) -> None:
        """Load one record of a snapshot."""
        match record:
            case [str(letters), int(watched_ms), int(since_ms)]:
                self.letters, self.watched_ms, self.since_ms = letters, watched_ms, since_ms
            case _:
                raise ValueError("invalid subscriber record")
        self.on_use()

    def take(self, other: NotificationTable) -> None:
        """Replace the content with that of another table."""
        self.letters, self.watched_ms, self.since_ms = other.letters, other.watched_ms, other.since_ms
        self.on_use()


register(NotificationTable, TableFormat("who listens to keys", 8, level=2))


_IGNORE: Final = cast("Callable[[Database, bytes], None]", is_)
"""Stands in for a handler that no consumer needs. Any built-in function of two arguments costs less than ours would."""


class Notifications:
    """Routes the keyspace events of one machine."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.table = context.tables.of(NotificationTable)
        self.history = History(context)
        self.changing: Callable[[Database, bytes], None] = _IGNORE
        """Handles a key that is about to change, or has changed in place."""
        self.created: Callable[[Database, bytes], None] = _IGNORE
        """Handles a new key."""
        self._published: frozenset[bytes] = frozenset()
        """Classes of events that are published."""
        self._by_key = self._by_event = False
        """Whether to publish on the keyspace channels and on the keyevent channels."""
        self._expired_keys = 0
        self.on_miss: Callable[[int, bytes], None] = unconnected()
        """Called with the database and key when a command of this node's clients misses a key."""
        self.subscribed: Sized | None = None
        """The names to which this node's clients subscribe, if they are known. Without any, nothing is published."""

    def follow(self) -> None:
        """Apply the switches of the table."""
        letters = self.table.letters
        self._by_key, self._by_event = BY_KEY in letters, BY_EVENT in letters
        self._published = classes_of(letters) if self._by_key or self._by_event else frozenset()
        self.history.keep(self._context.index, is_on=self.table.watched_ms > 0)
        # Every write calls these two, so each is bound directly to its current consumer.
        self.changing = self.history.capture if self.history.is_on else _IGNORE
        self.created = self._created if NEW in self._published else _IGNORE
        context = self._context
        context.on_event = self.notify if self.table.is_needed else None
        context.on_miss = self._missed if MISSED in self._published else None

    def notify(self, kind: bytes, name: bytes, key: bytes, db: Database | None = None) -> None:
        """Handle an event of a class (keyspace/events), by default in the current database. Hot path."""
        if self.history.is_on:
            self.history.add(self._context.db if db is None else db, kind, name, key)
        if kind in self._published:
            self._publish((self._context.db if db is None else db).index, name, key)

    def happened(self, db: Database, kind: bytes, name: bytes, key: bytes) -> None:
        """Handle an event in a database."""
        self.notify(kind, name, key, db)

    def _created(self, db: Database, key: bytes) -> None:
        self._publish(db.index, b"new", key)

    def _publish(self, db: int, name: bytes, key: bytes) -> None:
        """Publish what ``messages`` returns. Hot path."""
        if self.subscribed is not None and not self.subscribed:
            return
        if self._by_key:
            self._context.publish(CHANNEL, OF_KEY % (db, key), name)
        if self._by_event:
            self._context.publish(CHANNEL, OF_EVENT % (db, name), key)

    def messages(self, db: int, name: bytes, key: bytes) -> list[tuple[bytes, bytes]]:
        """Return the channels on which an event is published, each with its message."""
        messages = [(OF_KEY % (db, key), name)] if self._by_key else []
        return [*messages, (OF_EVENT % (db, name), key)] if self._by_event else messages

    def remove_expired(self, db: Database, key: bytes) -> None:
        """Remove an expired key and emit the ``expired`` event."""
        expiry_ms = db.table.time_of(key)
        self.changing(db, key)
        db.remove(key)
        if db.watches is not None:
            db.watches.expired_removed(db.index, key)
        self._expired_keys += 1
        # Each node removes keys that expired before ``since_ms`` at its own pace, so those must emit no event.
        if expiry_ms > self.table.since_ms:
            self.happened(db, EXPIRED, b"expired", key)
        elif self.history.is_on:
            self.history.uncapture(db, key)

    @property
    def local_expiry_until_ms(self) -> int:
        """Each node removes keys that expire up to this time on its own. Later keys are removed through the log."""
        return min(self._context.clock.expired_ms, self.table.since_ms)

    def take_expired(self) -> int:
        """Return how many expired keys the log has removed since the last call."""
        count, self._expired_keys = self._expired_keys, 0
        return count

    def emptied(self, db: Database) -> None:
        """Handle a flush."""
        self.happened(db, WHOLE, b"flushdb", b"")

    def _missed(self, key: bytes) -> None:
        self.on_miss(self._context.db.index, key)

"""Who may want to know what commands do to the keys of a database. While nobody does, it costs them one look.

Leaves to the caller: taking away who listens no more (state_machine/machine, state_machine/ready_keys).
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Generic, NamedTuple, Protocol, TypeVar

Db = TypeVar("Db", contravariant=True)
"""Always ``Database``. It is a type parameter because keyspace/database imports this module."""


class SlotSaver(Protocol):
    """A running snapshot (state_machine/snapshot)."""

    def save_before(self, slot: int) -> None:
        """Save a slot's image now unless it is saved already."""


class Interest(NamedTuple):
    """The keys, of whatever database, whose changes somebody has to be told. Compiled code tells of no others."""

    keys: tuple[Collection[bytes], ...]
    """Dicts that their owner keeps up to date."""
    prefixes: tuple[bytes, ...] = ()


class KeyWatches(SlotSaver, Protocol[Db]):
    """Those who watch keys (tables/watched_keys, clients/tracking). Their ``save_before`` does nothing."""

    interest: Interest
    """Whoever replaces it lets the machine join its watchers anew."""

    def changed(self, index: int, key: bytes) -> None:
        """Learn that a key of the database ``index`` is there and changes, or comes to be."""

    def expired_removed(self, index: int, key: bytes) -> None:
        """Learn that this node has removed a key because its deadline had passed."""

    def emptied(self, db: Db) -> None:
        """Learn that a database is about to lose all keys."""

    def swapped(self, left: Db, right: Db) -> None:
        """Learn that two databases are about to exchange their keys."""


class BlockedClientListener(Protocol[Db]):
    """Those who wait for keys to be filled (state_machine/tables/blocked_clients)."""

    def filled(self, index: int, key: bytes) -> None:
        """Learn that a key of the database ``index`` came to be, or holds another value than before."""

    def lost(self, index: int, key: bytes) -> None:
        """Learn that a key of the database ``index`` is gone, or holds another type than before."""

    def emptied(self, index: int) -> None:
        """Learn that a database has lost all keys."""

    def swapped(self, left: Db, right: Db) -> None:
        """Learn that two databases have exchanged their keys."""


class Savers:
    """Several walks at one time."""

    def __init__(self, *savers: SlotSaver) -> None:
        self._savers = savers

    def save_before(self, slot: int) -> None:
        """Let each save the slot."""
        for saver in self._savers:
            saver.save_before(slot)


class Watchers(Generic[Db]):
    """Several who hear of changes at one time."""

    def __init__(self, *watchers: KeyWatches[Db]) -> None:
        self._watchers = watchers
        self.interest = Interest(
            tuple(keys for each in watchers for keys in each.interest.keys),
            tuple(prefix for each in watchers for prefix in each.interest.prefixes),
        )

    def save_before(self, slot: int) -> None:
        """Do nothing, as each of them does."""

    def changed(self, index: int, key: bytes) -> None:
        """Tell each."""
        for watcher in self._watchers:
            watcher.changed(index, key)

    def expired_removed(self, index: int, key: bytes) -> None:
        """Tell each."""
        for watcher in self._watchers:
            watcher.expired_removed(index, key)

    def emptied(self, db: Db) -> None:
        """Tell each."""
        for watcher in self._watchers:
            watcher.emptied(db)

    def swapped(self, left: Db, right: Db) -> None:
        """Tell each."""
        for watcher in self._watchers:
            watcher.swapped(left, right)


class KeyEventListener(Protocol[Db]):
    """Those who listen to what happens to keys (state_machine/tables/notifications)."""

    def changing(self, db: Db, key: bytes) -> None:
        """Learn that a key is about to change, or has changed in place."""

    def came(self, db: Db, key: bytes) -> None:
        """Learn that a key is new."""

    def remove_expired(self, db: Db, slot: int, key: bytes) -> None:
        """Remove a key whose deadline has passed, and say so."""

    def happened(self, db: Db, kind: bytes, name: bytes, key: bytes) -> None:
        """Learn of an event of a class (keyspace/events)."""

    def emptied(self, db: Db) -> None:
        """Learn that a database has lost all keys."""

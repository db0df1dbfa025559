"""The keys without which clients of this node cannot wait: the streams of XREADGROUP.

An entry that takes such a key away ends their waits (state_machine/tables/blocked_clients). A key that expires goes
without an entry, on each node at its own time. So the node that has the clients looks for their keys, and tells the log
of those that are gone.

Guarantees: a node that applies no entries looks at no key.
Leaves to the caller: ``look`` ten times a second. The leader moves the log's time when a deadline has passed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from kvservice.commands.internal.blocked_clients import EXPIRED
from kvservice.keyspace.slots import slot_of
from kvservice.protocol.reply import Reply
from kvservice.protocol.session import Session
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable, Place

if TYPE_CHECKING:
    from kvservice.dispatch.service import Service

KEYS_MAX: Final = 500
"""In one entry; the others are told when it has been applied."""


class NeededKeys:
    """Those of one node."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._of_session: dict[Session, list[Place]] = {}
        self._clients: Counter[Place] = Counter()
        """How many clients need each key."""
        self._looked_index = 0
        """The entry behind which all keys were there."""
        self._is_asked = False

    def add(self, session: Session, keys: Sequence[bytes]) -> None:
        """Learn that a client begins to wait for keys."""
        places = self._of_session[session] = [(session.db, key) for key in keys]
        self._clients.update(places)

    def remove(self, session: Session) -> None:
        """Learn that a client waits no more, whatever it waited for."""
        for place in self._of_session.pop(session, ()):
            self._clients[place] -= 1
            if not self._clients[place]:
                del self._clients[place]

    def look(self) -> None:
        """Tell the log of keys that somebody waits for and that are gone by its time."""
        machine = self._service.machine
        if self._is_asked or machine.index == self._looked_index:
            return
        waits = machine.tables.of(BlockedClientTable)
        gone = [place for place in self._clients if self._is_gone(*place) and waits.is_awaited(place)]
        if not gone:
            self._looked_index = machine.index
            return
        self._is_asked = True
        db = gone[0][0]
        keys = [key for its_db, key in gone if its_db == db]
        self._service.ask(db, [[EXPIRED, *keys[:KEYS_MAX]]], self._answered)

    def _is_gone(self, db: int, key: bytes) -> bool:
        database, slot = self._service.machine.databases[db], slot_of(key)
        deadline_ms = (database.expires[slot] or {}).get(key)
        return key not in database.values[slot] or (deadline_ms is not None and deadline_ms <= database.clock.stamp_ms)

    def _answered(self, _replies: list[Reply]) -> None:
        """Look again at the next tick, whether the log took it or not."""
        self._is_asked = False

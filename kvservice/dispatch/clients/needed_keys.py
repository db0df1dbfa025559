"""Detects that a stream has expired while a client of this node is blocked on it in XREADGROUP.

An entry that deletes the stream ends those waits (state_machine/tables/blocked_clients). But each node removes expired
keys on its own, without an entry. So the node that has the clients checks their keys, and reports the expired ones
through the log.

Guarantees: no key is checked unless an entry has been applied since the last check.
Leaves to the caller: calling ``check`` ten times a second. The leader advances the log's time when a key is due.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from kvservice.commands.internal.blocked_clients import EXPIRED
from kvservice.dispatch.internal_client import InternalClient
from kvservice.protocol.reply import Reply
from kvservice.protocol.session import Session
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable, Place

KEYS_MAX: Final = 500
"""Keys per entry. The others are reported after that entry has been applied."""


class NeededKeys:
    """The keys that must exist for this node's blocked clients to go on waiting."""

    def __init__(self, machine: Machine, internal: InternalClient) -> None:
        self._machine = machine
        self._internal = internal
        self._of_session: dict[Session, list[Place]] = {}
        self._clients: Counter[Place] = Counter()
        """How many clients need each key."""
        self._checked_index = 0
        """The applied index at which all keys were last found to exist."""
        self._is_in_flight = False

    def __len__(self) -> int:
        return len(self._clients)

    def add(self, session: Session, keys: Sequence[bytes]) -> None:
        """Note the keys of a client that begins to wait."""
        places = self._of_session[session] = [(session.db, key) for key in keys]
        self._clients.update(places)

    def remove(self, session: Session) -> None:
        """Forget the keys of a client, if it had any."""
        for place in self._of_session.pop(session, ()):
            self._clients[place] -= 1
            if not self._clients[place]:
                del self._clients[place]

    def check(self) -> None:
        """Report the awaited keys that no longer exist at the log's time."""
        machine = self._machine
        if self._is_in_flight or machine.index == self._checked_index:
            return
        waits = machine.tables.of(BlockedClientTable)
        gone = [place for place in self._clients if self._is_gone(*place) and waits.is_awaited(place)]
        if not gone:
            self._checked_index = machine.index
            return
        self._is_in_flight = True
        db = gone[0][0]
        keys = [key for its_db, key in gone if its_db == db]
        self._internal.ask(db, [[EXPIRED, *keys[:KEYS_MAX]]], self._answered)

    def _is_gone(self, db: int, key: bytes) -> bool:
        database = self._machine.databases[db]
        return database.peek(key, database.clock.expired_ms) is None

    def _answered(self, _replies: list[Reply]) -> None:
        """Allow the next check, whether the command succeeded or not."""
        self._is_in_flight = False

"""Wakes the clients of this node that wait for time to pass: XREADGROUP with CLAIM, for an entry to become idle.

No entry marks the moment at which that happens. So the node that has the clients checks their keys, and reports through
the log those that are due. The blocked commands then run again, on every node and by the log's time. To decide what
is due, this node adds the time that has passed here to the last timestamp, so its wall clock may be wrong.

Guarantees: a client is woken within two checks. Checking changes no state, and waits for the last report.
Leaves to the caller: calling ``check`` ten times a second.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from kvservice.commands.internal.blocked_clients import DUE
from kvservice.dispatch.internal_client import InternalClient
from kvservice.protocol.reply import Reply
from kvservice.protocol.session import Session
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable

KEYS_MAX: Final = 500
"""Keys per database and entry. The others are reported by the next check."""


class DueKeys:
    """The keys of this node's blocked clients that time alone can make ready."""

    def __init__(self, machine: Machine, internal: InternalClient) -> None:
        self._machine = machine
        self._internal = internal
        self._of_session: dict[Session, tuple[Sequence[bytes], Callable[[object, int], bool]]] = {}
        self._in_flight = 0
        self._stamp_ms = 0
        self._stamp_seen_s = 0.0
        """The log's time at the last check, and when a check first saw it."""

    def add(self, session: Session, keys: Sequence[bytes], is_due: Callable[[object, int], bool]) -> None:
        """Note the keys of a client that begins to wait, and its test of a value at a time."""
        self._of_session[session] = keys, is_due

    def remove(self, session: Session) -> None:
        """Forget the keys of a client, if it had any."""
        self._of_session.pop(session, None)

    def check(self, now_s: float) -> None:
        """Report the awaited keys that are due. ``now_s`` is the time of a monotonic clock."""
        if self._in_flight or not self._of_session:
            return
        machine = self._machine
        stamp_ms = machine.clock.stamp_ms
        if stamp_ms != self._stamp_ms:
            self._stamp_ms = stamp_ms
            self._stamp_seen_s = now_s
        now_ms = stamp_ms + int(1000 * (now_s - self._stamp_seen_s))
        waits = machine.tables.of(BlockedClientTable)
        due: dict[int, dict[bytes, None]] = {}
        for session, (keys, is_due) in self._of_session.items():
            for key in keys:
                value = machine.databases[session.db].peek(key, machine.clock.expired_ms)
                if waits.is_awaited((session.db, key)) and is_due(value, now_ms):
                    due.setdefault(session.db, {})[key] = None
        self._in_flight = len(due)
        for db, its_keys in due.items():
            self._internal.ask(db, [[DUE, *[*its_keys][:KEYS_MAX]]], self._answered)

    def _answered(self, _replies: list[Reply]) -> None:
        """Allow the next check, whether the command succeeded or not."""
        self._in_flight -= 1

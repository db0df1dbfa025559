"""Puts expired keys and key misses into the log, while keyspace notifications or a change feed need them.

Otherwise each node removes expired keys on its own schedule (process/housekeeping). But a subscriber must get each
event once, promptly, and at the same log position on every node (state_machine/tables/notifications).

Guarantees: a million keys that expire together do not block the node: each entry removes at most KEYS_MAX.
Entries are larger while clients add expiry times faster than they are removed (keyspace/work_factor).
Leaves to the caller: calling ``tick`` ten times a second.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.internal.notifications import EXPIRE, UNWATCH, is_unwatched
from kvservice.dispatch.internal_client import InternalClient, as_many_as_fit
from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.keyspace.work_factor import WorkFactor
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.machine import Machine

KEYS_MAX: Final = 500
"""Keys per entry. Applying such an entry takes about 2 ms."""
FACTOR_MAX: Final = 16
"""By how much that can grow, unless clients write even more."""


class ActiveExpiry:
    """Proposes the removal of expired keys while this node is the leader, and publishes its key misses."""

    def __init__(self, machine: Machine, status: ReplicaStatus, timers: Timers, internal: InternalClient) -> None:
        self._machine = machine
        self._status = status
        self._timers = timers
        self._internal = internal
        self._is_in_flight = False
        self._factor = WorkFactor(FACTOR_MAX, KEYS_MAX)
        self._missed: list[tuple[int, bytes]] = []
        self._machine.notifications.on_miss = self._note_miss

    def tick(self) -> None:
        """Propose the removal of some expired keys, and continue until there are none."""
        if self._is_in_flight or not self._status.node.is_leader or self._status.refusal is not None:
            return
        now_ms = self._timers.wall_clock_ms()
        if is_unwatched(self._machine.notifications.table, now_ms):
            self._is_in_flight = True
            self._internal.ask(0, [[UNWATCH]], self._answered)
            return
        if self._machine.clock.holds_expiry:
            return
        expiring = sum([db.expiry_count for db in self._machine.databases])
        limit = KEYS_MAX * self._factor.for_backlog(expiring, self._machine.key_changes)
        for database in self._machine.databases:
            if not database.expiry_count:
                continue
            if keys := sorted(database.table.due(now_ms, limit), key=database.table.time_of):
                if len(keys) < limit // 2:
                    self._factor.reset()
                self._is_in_flight = True
                self._internal.ask(database.index, [[EXPIRE, *as_many_as_fit(keys)]], self._answered)
                return
            if (database.table.earliest_ms() or now_ms + 1) <= now_ms:
                # The search has spent its limit on correcting outdated bounds in the table.
                self._timers.after(0, self.tick)
                return
        self._factor.reset()

    def _answered(self, replies: list[Reply]) -> None:
        self._is_in_flight = False
        if not isinstance(replies[0], ErrorReply):
            self._timers.after(0, self.tick)

    def _note_miss(self, db: int, key: bytes) -> None:
        """Note a key that a command did not find. A read runs on one node, so the event is sent through the log."""
        if self._machine.context.applying and not self._status.node.is_leader:
            # Every node applies this entry, and only the leader publishes its misses.
            return
        if not self._missed:
            self._timers.after(0, self._publish_misses)
        self._missed.append((db, key))

    def _publish_misses(self) -> None:
        missed, self._missed = self._missed, []
        messages = self._machine.notifications.messages
        commands: list[Args] = [
            [b"PUBLISH", channel, message] for db, key in missed for channel, message in messages(db, b"keymiss", key)
        ]
        if commands:
            self._internal.ask(0, commands, lambda _replies: None)

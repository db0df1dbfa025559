"""The leader puts the removal of expired hash fields into the log (commands/hashes/expired_fields).

Guarantees: an expired field is in the log some milliseconds later. A million fields that expire together do not block
the node: one entry is in flight at a time, and it removes at most FIELDS_MAX fields from at most KEYS_MAX hashes.
Entries are larger while clients add memory faster than they remove it (keyspace/work_factor).
Leaves to the caller: calling ``tick`` at least once a second. That covers a new leader, a failed proposal and the end
of a pause.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, cast

from kvservice.commands.hashes.expired_fields import EXPIRE_FIELDS
from kvservice.dispatch.internal_client import InternalClient, as_many_as_fit
from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.keyspace.database import Database
from kvservice.keyspace.work_factor import WorkFactor
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.blocked_clients import NEVER_MS
from kvservice.structures import ExpiringHash

FIELDS_MAX: Final = 250
KEYS_MAX: Final = 50
"""Applying an entry at either limit takes about a millisecond."""
HUGE_BYTES: Final = 16 * 1024 * 1024
HUGE_FIELDS_MAX: Final = 50
"""The limit for a hash that costs more. After a snapshot or a script has copied it, removing a field copies up to four
parts of its indexes: with a million fields, 250 removals then take 18 ms."""
FACTOR_MAX: Final = 512
"""By how much these limits can grow, unless clients write even more. Such an entry is applied in slices."""
EXAMINED_MAX: Final = 800
"""Hashes that are looked at before a proposal: 1 ms."""
PAUSE_MS: Final = 10
"""The shortest time between two entries, unless the first left expired fields behind."""
AHEAD_MS: Final = 2000
"""No timer is set for a later deadline, because timers are not cancelled. A tick comes before it."""


class FieldExpiry:
    """Expires hash fields while this node is the leader."""

    def __init__(
        self,
        machine: Machine,
        status: ReplicaStatus,
        timers: Timers,
        internal: InternalClient,
        is_enabled: Callable[[], bool],
    ) -> None:
        self._machine = machine
        self._databases = machine.databases
        self._status = status
        self._timers = timers
        self._internal = internal
        self._is_enabled = is_enabled
        self._is_in_flight = False
        self._armed_ms = NEVER_MS
        """When the next timer is due."""
        self._rests_until_ms = 0
        self._factor = WorkFactor(FACTOR_MAX, KEYS_MAX)
        self._last_db = 0
        """The database of the last entry. Databases take turns."""
        for database in machine.databases:
            database.on_field_deadline = self._arm

    def tick(self) -> None:
        """Propose the removal of some expired fields, or set the timer for the next deadline."""
        status = self._status
        if self._is_in_flight or not status.node.is_leader or status.refusal is not None or not self._is_enabled():
            return
        if self._machine.clock.holds_expiry:
            return
        turn = self._last_db + 1
        for database in self._databases[turn:] + self._databases[:turn]:
            if not len(database.expiring_hashes):
                continue
            now_ms = self._timers.wall_clock_ms()
            [(_key, earliest_ms)] = database.expiring_hashes.range(0, 1)
            if earliest_ms <= now_ms:
                self._propose(database, now_ms)
                return
            self._arm(int(earliest_ms))

    def _propose(self, database: Database, now_ms: int) -> None:
        factor = self._factor.for_backlog(sum([db.bytes_used for db in self._databases]), self._machine.key_changes)
        earliest = database.expiring_hashes.range(0, KEYS_MAX * factor)
        keys = as_many_as_fit([key for key, earliest_ms in earliest if earliest_ms <= now_ms])
        hashes = {key: cast("ExpiringHash", database.peek(key)) for key in keys[:EXAMINED_MAX]}
        counts = {key: fields.count_due(now_ms) for key, fields in hashes.items()}
        limit = HUGE_FIELDS_MAX if any(fields.cost > HUGE_BYTES for fields in hashes.values()) else FIELDS_MAX
        limit *= factor
        # Small hashes come first, so that they need not wait until a large one is done.
        keys[:EXAMINED_MAX] = sorted(counts, key=counts.__getitem__)
        is_full = len(keys) >= min(KEYS_MAX * factor, EXAMINED_MAX) or sum(counts.values()) > limit
        self._rests_until_ms = 0 if is_full else now_ms + PAUSE_MS
        if not is_full and not any(self._is_behind(db, now_ms) for db in self._databases if db is not database):
            self._factor.reset()
        self._is_in_flight = True
        self._last_db = database.index
        self._internal.ask(database.index, [[EXPIRE_FIELDS, b"%d" % limit, *keys]], self._answered)

    @staticmethod
    def _is_behind(database: Database, now_ms: int) -> bool:
        """Return whether a field has expired so long ago that an earlier entry must have left it behind."""
        return database.expiring_hashes.below(float(now_ms - 2 * PAUSE_MS)) > 0

    def _answered(self, replies: list[Reply]) -> None:
        self._is_in_flight = False
        if not isinstance(replies[0], ErrorReply):
            self._arm(0)

    def _arm(self, deadline_ms: int) -> None:
        """Set the timer for a deadline, unless an earlier timer is set."""
        if deadline_ms >= self._armed_ms or self._is_in_flight or not self._status.node.is_leader:
            return
        now_ms = self._timers.wall_clock_ms()
        due_ms = max(deadline_ms, now_ms, min(self._rests_until_ms, now_ms + PAUSE_MS))
        if due_ms < self._armed_ms and due_ms <= now_ms + AHEAD_MS:
            self._armed_ms = due_ms
            self._timers.after((due_ms - now_ms) / 1000, partial(self._check, due_ms))

    def _check(self, due_ms: int) -> None:
        if due_ms == self._armed_ms:
            self._armed_ms = NEVER_MS
            self.tick()

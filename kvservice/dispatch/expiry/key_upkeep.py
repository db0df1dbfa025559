"""The periodic work that changes a node's keys outside the log: it removes expired keys.

Guarantees: nothing is changed while an entry is paused. Each call does bounded work, which grows while clients add
expiry times faster than they are removed. No command but DBSIZE can observe when expired keys are removed.
Leaves to the caller: calling ``expire`` ten times a second (process/housekeeping).
"""

from __future__ import annotations

from collections.abc import Callable
from time import perf_counter_ns
from typing import Final

from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.expiry.expired_fields import FieldExpiry
from kvservice.dispatch.expiry.expired_keys import ActiveExpiry
from kvservice.dispatch.router import Router
from kvservice.dispatch.status import Timers
from kvservice.keyspace.expiry import expire_slice
from kvservice.keyspace.work_factor import WorkFactor
from kvservice.observability.logs import Event, Log
from kvservice.observability.stats import Stats
from kvservice.settings.config import Config
from kvservice.state_machine.machine import Machine

EXPIRE_KEYS: Final = 200
"""Maximum keys removed between two reads of the clock: about 0.2 ms, unless their values are large."""
EXPIRE_SLICE_NS: Final = 500_000
"""If a slice takes longer than this, the following slices remove fewer keys."""
EXPIRE_SECONDS: Final = 0.002
"""Time for removal in one turn; more follows in the next turns of the loop until all is done."""
FACTOR_MAX: Final = 16
"""By how much that time can grow, unless clients write even more (keyspace/work_factor)."""
USUAL_KEYS: Final = 1000
"""About as many keys are removed in the usual time."""

log = Log("expiry")


class KeyUpkeep:
    """Does this work on one node."""

    def __init__(
        self,
        config: Config,
        machine: Machine,
        stats: Stats,
        timers: Timers,
        runner: Runner,
        router: Router,
        active_expiry: ActiveExpiry,
        field_expiry: FieldExpiry,
        may_expire: Callable[[], bool],
    ) -> None:
        self.now_ns: Callable[[], int] = perf_counter_ns
        self.continue_later = timers.soon
        """The simulator sets these two, so that no run depends on a real clock."""
        self._config = config
        self._machine = machine
        self._stats = stats
        self._runner = runner
        self._router = router
        self._active_expiry = active_expiry
        self._field_expiry = field_expiry
        self._may_expire = may_expire
        self._expire_keys = EXPIRE_KEYS
        """Keys to remove per slice, adapted to the duration of the last slice."""
        self._factor = WorkFactor(FACTOR_MAX, USUAL_KEYS)
        self._is_continuing = False
        self._logged: tuple[int, int] | None = None
        """The counts of expired keys and fields that the debug log has reported; None while it is off."""

    def expire(self) -> None:
        """Advance the log's time if a key or field is due, and remove the keys that have expired by that time."""
        if not self._may_expire():
            return
        self._logged = self._log_expired() if self._config.log_level == "debug" else None
        self._stats.expired_keys += self._machine.notifications.take_expired()
        has_expiring_keys = sum([db.expiry_count for db in self._machine.databases]) > 0
        if self._machine.notifications.table.is_needed:
            self._active_expiry.tick()
        elif has_expiring_keys:
            self._move_time_if_due()
        if has_expiring_keys and not self._is_continuing:
            self._remove_expired()
        self._field_expiry.tick()

    def _log_expired(self) -> tuple[int, int]:
        counts = self._stats.expired_keys, self._machine.context.expired_fields
        keys, fields = (max(0, now - before) for now, before in zip(counts, self._logged or counts, strict=True))
        if keys or fields:
            log.debug(Event.KEYS_EXPIRED, keys=keys, fields=fields)
        return counts

    def _move_time_if_due(self) -> None:
        """Propose an empty entry once an expiry time has passed by the wall clock, since only the log advances time."""
        machine = self._machine
        now_ms = machine.clock.due_by(self._runner.wall_clock_ms())
        for database in machine.databases:
            due_ms = database.table.earliest_ms() if database.expiry_count else None
            if due_ms is not None and machine.clock.stamp_ms < due_ms <= now_ms:
                self._router.move_time()
                return

    def _remove_expired(self) -> None:
        """Remove keys that have expired by log time, in slices. What does not fit continues in the next turn."""
        self._is_continuing = False
        # An entry may have paused since the last turn. A later tick then removes the rest.
        if not self._may_expire():
            return
        machine = self._machine
        factor = self._factor.for_backlog(sum([db.expiry_count for db in machine.databases]), machine.key_changes)
        started_ns = self.now_ns()
        spent_ns = 0
        while True:
            until_ms = machine.notifications.local_expiry_until_ms
            removed, has_more = expire_slice(machine.databases, until_ms, self._expire_keys)
            self._stats.expired_keys += removed + machine.notifications.take_expired()
            before_ns, spent_ns = spent_ns, self.now_ns() - started_ns
            slices = EXPIRE_SLICE_NS / (spent_ns - before_ns + 1)
            self._expire_keys = max(1, min(EXPIRE_KEYS, int(self._expire_keys * min(2, slices)) + 1))
            if not has_more:
                self._factor.reset()
                self._stats.expire_nanoseconds += spent_ns
                return
            if spent_ns > factor * EXPIRE_SECONDS * 1e9:
                self._stats.expire_nanoseconds += spent_ns
                self._stats.expire_cuts += 1
                self._stats.latency.note("expire-cycle", spent_ns / 1e6)
                self._is_continuing = True
                self.continue_later(self._remove_expired)
                return

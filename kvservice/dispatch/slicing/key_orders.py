"""Builds the sorted index of a database's keys (keyspace/key_order) in slices, when a range read first needs it.

A read that needs the index waits for it, and then sees the state at the time when the index is complete.

Guarantees: one task builds the indexes, however many reads wait.
Leaves to the caller: counting the calls as pending, and calling ``tidy`` periodically.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.commands.internal.key_ranges import AT_ONCE_KEYS
from kvservice.dispatch.batch import Call
from kvservice.dispatch.slicing.scheduler import POLL_SECONDS, SliceScheduler, Task
from kvservice.keyspace.database import Database
from kvservice.keyspace.key_order import KeyOrderBuilder
from kvservice.state_machine.machine import Machine

SLICE_KEYS: Final = 200
"""Keys per step: about 0.5 ms."""
KEPT_MS: Final = 3_600_000
"""An index that has not been used for an hour is dropped."""


class KeyOrders:
    """The indexes under construction on one node, and the reads that wait for them."""

    def __init__(self, machine: Machine, run: Callable[[Call], None], scheduler: SliceScheduler) -> None:
        # run: runs and answers a pending call that consists of one read.
        self._machine = machine
        self._run = run
        self._scheduler = scheduler
        self._waiting: list[Call] = []
        self._is_reader = False
        self._is_building = False

    def save_before(self, _slot: int, _key: bytes) -> None:
        """Save nothing: the index follows the current keys."""

    def let_wait(self, call: Call) -> bool:
        """Queue a range read if its index is not complete; return False if it can run now. Raise TimestampNeeded."""
        if self._is_ready(call):
            return False
        self._machine.databases[call.db].require_logged_expiries()
        self._waiting.append(call)
        self._update_reader()
        self._start_building()
        return True

    def _is_ready(self, call: Call) -> bool:
        """Return whether the index is complete or quick to build. Otherwise ``in_order`` has started a new one."""
        db = self._machine.databases[call.db]
        return db.key_count <= AT_ONCE_KEYS or db.in_order() is not None

    def tidy(self, now_ms: int) -> None:
        """Drop unused indexes, and finish those that a range deletion in the log has started."""
        for db in self._machine.databases:
            if db.order is not None and db.range_ms < now_ms - KEPT_MS:
                db.drop_order()
        if self._unfinished():
            self._start_building()

    def _unfinished(self) -> list[Database]:
        return [db for db in self._machine.databases if isinstance(db.order, KeyOrderBuilder)]

    def _update_reader(self) -> None:
        """Register as a long read while calls wait, so that the state is not replaced under them."""
        if self._is_reader != bool(self._waiting):
            self._is_reader = not self._is_reader
            (self._machine.add_reader if self._is_reader else self._machine.remove_reader)(self)

    def _start_building(self) -> None:
        if not self._is_building:
            self._is_building = True
            self._scheduler.add(self, self._build())

    def _build(self) -> Task:
        try:
            while self._waiting or self._unfinished():
                self._machine.between_entries(self._step)
                yield POLL_SECONDS if self._machine.is_paused else None
        finally:
            self._is_building = False

    def _step(self) -> None:
        for db in self._unfinished():
            db.in_order(SLICE_KEYS)
        self._finish_one_call()
        self._update_reader()

    def _finish_one_call(self) -> None:
        """Drop or run the first call that need not wait any longer."""
        for position, call in enumerate(self._waiting):
            if call.session.is_closed or self._is_ready(call):
                del self._waiting[position]
                if call.session.is_closed:
                    call.session.remove_pending()
                else:
                    self._run(call)
                return

"""Builds the sorted index of a database's keys (keyspace/key_order) in slices, when a range read first needs it.

A read that needs the index waits for it, and then sees the state at the time when the index is complete. If the
node has no room for the index, or drops it meanwhile (keyspace/read_caches), the read waits for a pass of its own over
all keys instead, and sees the state at the end of that.

Guarantees: one task builds the indexes, however many reads wait. One pass runs at a time, in the order of the reads.
Leaves to the caller: counting the calls as pending, and calling ``tidy`` periodically.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.commands.internal.key_ranges import AT_ONCE_KEYS, ORDERED, ORDERED_SHARE, query_of
from kvservice.dispatch.batch import Call
from kvservice.dispatch.slicing.scheduler import POLL_SECONDS, SliceScheduler, Task
from kvservice.keyspace.database import Database
from kvservice.keyspace.key_order import KeyOrder, KeyOrderBuilder, RangePass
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
        self._pass: tuple[Call, RangePass] | None = None

    def save_before(self, _slot: int, key: bytes) -> None:
        """Tell the running pass of a key, whose place it may have left behind. An index follows the keys by itself."""
        if self._pass is not None:
            self._pass[1].note(key)

    def let_wait(self, call: Call) -> bool:
        """Queue a range read if its index is not complete; return False if it can run now. Raise TimestampNeeded."""
        db = self._machine.databases[call.db]
        if db.key_count > AT_ONCE_KEYS:
            # Only a new read begins an index. One that waits would do so for ever if each were dropped unfinished.
            self._machine.context.index_limits.caches.order_of(db)
        if self._is_ready(call):
            return False
        db.require_logged_expiries()
        self._waiting.append(call)
        self._update_reader()
        self._start_building()
        return True

    def _is_ready(self, call: Call) -> bool:
        """Return whether a call has neither an index nor a pass to wait for."""
        db = self._machine.databases[call.db]
        if db.key_count <= AT_ONCE_KEYS or isinstance(db.order, KeyOrder):
            return True
        return db.order is None and call.commands[0][0].upper() == ORDERED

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
        self._continue_pass()
        self._update_reader()

    def _continue_pass(self) -> None:
        """Read some keys for the first call that no index is being built for, and run the call after the last."""
        databases = self._machine.databases
        # A pass goes on if an index is begun meanwhile, because that one may be dropped too.
        passing = None if self._pass is None else self._pass[0]
        call = next((call for call in self._waiting if call is passing or databases[call.db].order is None), None)
        if call is None or call.session.is_closed or self._is_ready(call):
            self._pass = None
            return
        table = databases[call.db].table
        # A flush, a snapshot or SWAPDB replaces the table without telling of its keys.
        if self._pass is None or passing is not call or self._pass[1].table is not table:
            self._pass = call, RangePass(table, query_of(call.commands[0]))
        if self._pass[1].go_on(SLICE_KEYS * ORDERED_SHARE):
            caches = self._machine.context.index_limits.caches
            caches.finished_pass, self._pass = self._pass[1], None
            self._waiting = [each for each in self._waiting if each is not call]
            try:
                self._run(call)
            finally:
                caches.finished_pass = None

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

"""Keys are put in order where a range is asked for: in slices, with turns of the event loop between them for others.

A read that needs the order waits for it. It is answered by the state of the moment at which the order is whole.

Guarantees: however many wait, one slice is run at a time, and none takes much longer than SLICE_NS.
Leaves to the caller: that the calls are counted as pending, and calling ``tidy`` now and then.
"""

from __future__ import annotations

from collections.abc import Callable
from time import perf_counter_ns
from typing import Final

from kvservice.commands.internal.key_ranges import AT_ONCE_KEYS
from kvservice.dispatch.batch import Call
from kvservice.keyspace.database import Database
from kvservice.keyspace.key_order import OrderInMaking
from kvservice.state_machine.machine import Machine

SLICE_NS: Final = 2_000_000
SLICE_KEYS: Final = 200
"""Keys between looks at the clock: some 0.5 ms."""
PAUSE_SECONDS: Final = 0.001
KEPT_MS: Final = 3_600_000
"""An order that nobody has used for an hour is dropped."""


class KeyOrders:
    """Those of one node."""

    def __init__(
        self,
        machine: Machine,
        run: Callable[[Call], None],
        call_later: Callable[[float, Callable[[], None]], object],
    ) -> None:
        # run: runs and answers a call of one read that is counted as pending.
        self._machine = machine
        self._run = run
        self._call_later = call_later
        self._waiting: list[Call] = []
        self._is_reader = False
        """Whether the machine knows of a long read: no other state may be put in place while calls wait."""
        self._is_due = False
        """Whether the next slice is."""

    def save_before(self, _slot: int) -> None:
        """Keep nothing: an order is that of the keys as they are."""

    def let_wait(self, call: Call) -> bool:
        """Let a call wait if it needs an order that is not whole; False if it may run."""
        if call.spec is None or not call.spec.needs_order or len(call.commands) != 1 or self._is_ready(call):
            return False
        self._waiting.append(call)
        self._go_on()
        return True

    def _is_ready(self, call: Call) -> bool:
        """Tell whether the order is whole, or made in no time."""
        db = self._machine.databases[call.db]
        return db.key_count <= AT_ONCE_KEYS or db.in_order() is not None

    def tidy(self, now_ms: int) -> None:
        """Finish what a removed range has begun, and drop what nobody uses."""
        for db in self._machine.databases:
            if db.order is not None and db.range_ms < now_ms - KEPT_MS:
                db.drop_order()
        if not self._is_due:
            self._go_on()

    def _unfinished(self) -> list[Database]:
        return [db for db in self._machine.databases if isinstance(db.order, OrderInMaking)]

    def _go_on(self) -> None:
        """Let the next slice come if there is something to do."""
        if self._is_reader != bool(self._waiting):
            self._is_reader = not self._is_reader
            (self._machine.add_reader if self._is_reader else self._machine.remove_reader)(self)
        if not self._is_due and (self._waiting or self._unfinished()):
            self._is_due = True
            self._call_later(PAUSE_SECONDS, self._step)

    def _step(self) -> None:
        """Put some keys in order, and let calls run whose order is whole."""
        self._is_due = False
        if self._machine.is_paused:
            self._go_on()
            return
        ends_ns = perf_counter_ns() + SLICE_NS
        for db in self._unfinished():
            while db.in_order(SLICE_KEYS) is None and perf_counter_ns() < ends_ns:
                pass
        waiting, self._waiting = self._waiting, []
        has_run = False
        for call in waiting:
            if call.session.is_closed:
                call.session.pending -= 1
            elif (not has_run or perf_counter_ns() < ends_ns) and self._is_ready(call):
                has_run = True
                self._run(call)
            else:
                self._waiting.append(call)
        self._go_on()

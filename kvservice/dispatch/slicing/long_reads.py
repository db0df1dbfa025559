"""Reads that go over very many keys: in slices, with turns of the event loop between them for everybody else.

Guarantees: the reply is that of the moment at which the read was due, as far as its walk promises that
(commands/generic/scan). No slice takes much longer than SLICE_SECONDS. A read ends with its caller.
Leaves to the caller: that the call is counted as pending, and that nothing of its caller runs before it is answered.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from time import perf_counter_ns
from typing import Final

from kvservice.dispatch.batch import Call
from kvservice.dispatch.slicing.key_orders import KeyOrders
from kvservice.errors import RedanError
from kvservice.keyspace.database import TimestampNeeded
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.table import Walk
from kvservice.state_machine.defects import InternalError
from kvservice.state_machine.machine import Machine

SLICE_NS: Final = 2_000_000
SLICE_KEYS: Final = 500
"""Keys between looks at the clock: some 0.2 ms."""
PAUSE_SECONDS: Final = 0.001


class LongReads:
    """Those of one node."""

    def __init__(
        self,
        machine: Machine,
        answer: Callable[[Call, Reply, int], None],
        touch: Callable[[Call], None],
        call_later: Callable[[float, Callable[[], None]], object],
    ) -> None:
        # answer: takes a call, its reply, and how many ns it has run; touch: one whose keys were used.
        self._machine = machine
        self._answer = answer
        self._touch = touch
        self._call_later = call_later
        self.orders = KeyOrders(machine, self._run, call_later)

    def begin(self, call: Call, wall_clock_ms: int) -> bool:
        """Begin a call if it is one long read, or has to wait for the order of keys; tell whether it was one."""
        if self.orders.let_wait(call):
            return True
        spec = call.spec
        if spec is None or spec.begin is None or len(call.commands) != 1 or not spec.may_be_long(call.commands[0]):
            return False
        machine = self._machine
        machine.begin_read(wall_clock_ms)
        machine.context.db = machine.databases[call.db]
        try:
            walk = spec.begin(machine.context, call.commands[0])
        except (RedanError, TimestampNeeded):
            return False  # running it at once says so
        if walk is None:
            return False
        machine.add_reader(walk)
        self._step(call, walk, 0)
        return True

    def _run(self, call: Call) -> None:
        """Run a call at once that has waited."""
        started_ns = perf_counter_ns()
        self._machine.begin_read(0)
        [reply] = self._machine.execute(call.db, call.specs, call.commands)
        self._answer(call, reply, perf_counter_ns() - started_ns)

    def _step(self, call: Call, walk: Walk, spent_ns: int) -> None:
        if call.session.is_closed:
            self._machine.remove_reader(walk)
            call.session.pending -= 1
            return
        started_ns = perf_counter_ns()
        # Time that has not passed in the log would be asked for in the middle of the walk.
        self._machine.begin_read(0)
        try:
            while not self._is_done(call, walk):
                if perf_counter_ns() - started_ns >= SLICE_NS:
                    spent_ns += perf_counter_ns() - started_ns
                    self._call_later(PAUSE_SECONDS, partial(self._step, call, walk, spent_ns))
                    return
            reply = walk.reply()
        except Exception as error:
            self._machine.on_defect(call.specs[0], error)
            reply = ErrorReply(InternalError.of(call.specs[0], error))
        self._machine.remove_reader(walk)
        self._answer(call, reply, spent_ns + perf_counter_ns() - started_ns)

    def _is_done(self, call: Call, walk: Walk) -> bool:
        is_done = walk.step(SLICE_KEYS)
        if walk.used:
            self._touch(call._replace(commands=[[call.commands[0][0], *walk.used]]))
        return is_done

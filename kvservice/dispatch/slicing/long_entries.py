"""Entries that take long are applied in slices, with a turn of the event loop between two of them.

Between the slices the keys are half changed. Heartbeats, acknowledgements, probes and commands about the node go on.
So does whatever this node sends on to a leader. Commands that would run on these keys are held (dispatch/pauses), the
node applies no later entry, and whoever begins a walk over the keys asks ``Machine.is_paused`` first.

Only a command of many elements pauses (keyspace/pausing). Where it cannot, it says so before it changes anything
(``Context.expect``) and runs again in a place where it can: a read rides with an entry, and a command of a group runs
by its own function.

Guarantees: an entry ends with the state and the replies that it has in one piece. One that takes less than
FIRST_SLICE_NS holds nobody.
Leaves to the caller: ``on_paused`` and ``on_ended`` (dispatch/service).
"""

from __future__ import annotations

from collections.abc import Callable
from time import perf_counter_ns
from typing import Final

from kvservice.keyspace.database import TimestampNeeded
from kvservice.keyspace.pausing import Sliced
from kvservice.state_machine.machine import Machine

FIRST_SLICE_NS: Final = 10_000_000
"""A pause takes all clients off the fast path, so an entry of a busy node must not need one."""
SLICE_NS: Final = 1_000_000
"""A follower needs several turns for an acknowledgement, and the leader's clients wait for it."""


class LongEntries:
    """Applies the entries of one node."""

    def __init__(self, machine: Machine, call_later: Callable[[float, Callable[[], None]], object]) -> None:
        self.on_paused: Callable[[], None] = lambda: None
        """Told when the first slice of an entry has ended, and more are to come."""
        self.on_ended: Callable[[], None] = lambda: None
        """Told when such an entry is applied."""
        self.is_in_group = False
        """Whether compiled code runs the commands of a group. Its state does not bear a turn of the event loop."""
        self.is_long = False
        """Whether a command of the entry has said that it is long: its reply may be long too."""
        self.first_slice_ns, self.slice_ns, self.pause_seconds = FIRST_SLICE_NS, SLICE_NS, 0.0
        """The simulator sets its own, because no run may depend on a real clock."""
        self._machine = machine
        self._call_later = call_later
        self._slices = Sliced(self._is_over)
        self._until_ns = 0
        machine.context.on_long = self._check_place

    def apply(self, work: Callable[[], None]) -> bool:
        """Begin the work of an entry; tell whether it goes on in later turns. Hot."""
        self._until_ns = perf_counter_ns() + self.first_slice_ns
        self.is_long = False
        if not self._slices.begin(work):
            return False
        self._pause()
        self.on_paused()
        return True

    def abandon(self) -> None:
        """Apply no more of the entry: the machine is not used again."""
        self._slices.abandon()

    @property
    def _may_pause(self) -> bool:
        return self._machine.context.applying and not self.is_in_group

    def _is_over(self) -> bool:
        return self._may_pause and perf_counter_ns() >= self._until_ns

    def _check_place(self) -> None:
        """Raise TimestampNeeded for a long command that cannot pause here, unless it serves a blocked client."""
        if not self._may_pause and not self._machine.serving.is_serving:
            raise TimestampNeeded
        self.is_long = True

    def _pause(self) -> None:
        """Let the machine look as it does between entries, for long reads that began before."""
        machine = self._machine
        context, db, reply_bytes_left = machine.context, machine.context.db, machine.replies.left
        machine.is_paused, context.applying = True, False

        def go_on() -> None:
            machine.is_paused, context.applying = False, True
            machine.begin_read(0)
            context.db, machine.replies.left = db, reply_bytes_left
            self._until_ns = perf_counter_ns() + self.slice_ns
            if self._slices.go_on():
                self._pause()
            else:
                self.on_ended()

        self._call_later(self.pause_seconds, go_on)

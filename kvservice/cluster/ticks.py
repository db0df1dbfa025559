"""Drives the Raft core with a tick every 10 ms. An idle node sleeps through ticks and counts them afterwards.

After a tick, the node reports how many ticks remain until one has an effect, and the timer sleeps that long. If an
event reaches the node earlier (``Node.on_event``), the elapsed ticks are counted first. A busy node goes back to a
timer for every tick for a while, so it pays for one check every 10 ms instead of one per event.

Guarantees: ticks that were missed while the event loop was briefly busy are made up, so timeouts keep their length.
After a stall of LATE_SECONDS or more, which is logged, only one tick is counted: the peers kept sending meanwhile, and
their messages are still unread. A stall that ends within a sleep goes unnoticed, so a follower stays awake for the last
LISTENING_TICKS before its election timeout. A leader's sleep ends with a heartbeat that followers wait for, so its
slept ticks count even if the timer was late.
With read leases no ticks are made up, because that would shorten the promise that a follower makes on a heartbeat it
has only just read. The leader measures its side of the lease with a clock.
Leaves to the caller: any other periodic work.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from kvservice.observability.logs import Event, Log
from replication.core.raft import Role
from replication.node import Node

TICK_SECONDS: Final = 0.01
LATE_SECONDS: Final = 0.1
"""One heartbeat interval. A shorter stall causes no election, so its ticks may be made up."""
STALL_SECONDS: Final = 0.05
"""Half of the period for which Linux suspends a container that has used up its processor time."""
EARLY_SECONDS: Final = 0.002
"""The event loop's timers have a resolution of 1 ms, and may fire this much early."""
SAME_SECONDS: Final = 1e-6
"""Two times that are closer differ only by rounding."""
LISTENING_TICKS: Final = 20
"""Two heartbeats, and the difference between the shortest and the longest election timeout."""
EVENTS_A_TICK: Final = 4
"""A node that is woken more often within one tick is busy. The replies to one heartbeat stay below this."""
BUSY_TICKS: Final = 20
"""For how long a busy node does not try to sleep. Each try costs it a new timer for each of EVENTS_A_TICK events."""

LEADER: Final = Role.LEADER

log = Log("cluster")


class Ticks:
    """Ticks a Raft node. ``passed`` is called with the elapsed ticks, and returns after how many to call it again."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, passed: Callable[[int], int], *, has_leases: bool = False
    ) -> None:
        self.late_seconds = 0.0
        """The total of the stalls of at least STALL_SECONDS."""
        self._loop = loop
        self._passed = passed
        self._has_leases = has_leases
        self._node: Node | None = None
        self._counted_to = 0.0
        """The moment up to which ticks are counted."""
        self.due_s = 0.0
        self._unreported = 0
        """Ticks that the node has counted but that were not yet reported to ``passed``."""
        self._events = 0
        """How often it was woken since the last tick that it counted."""
        self._busy_ticks = 0
        """For how many more ticks the node counts as busy."""
        self._wanted = 1
        """After how many ticks to call ``passed`` again."""
        self._leader: str | None = None
        """The leader at the last call of ``passed``. A change is reported at the next tick."""
        self._timer: asyncio.TimerHandle | None = None

    def start(self, node: Node) -> None:
        """Begin, with the first tick in TICK_SECONDS."""
        self._node = node
        self._counted_to = self._loop.time()
        self._wait(1)

    def stop(self) -> None:
        """End; may be called twice, and without a start."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._node is not None:
            self._node.on_event = None
            self._node = None

    def _wait(self, ticks: int) -> None:
        due = self._counted_to + ticks * TICK_SECONDS
        if self._timer is not None:
            # Most events leave the next tick where it was.
            if abs(due - self.due_s) < SAME_SECONDS:
                return
            self._timer.cancel()
        self.due_s = due
        self._timer = self._loop.call_later(max(0.0, self.due_s - self._loop.time()), self._turn)

    def _turn(self) -> None:
        """Count the elapsed ticks, report them to ``passed``, and sleep until the next tick is due."""
        node = self._node
        if node is None:
            return
        self._timer = node.on_event = None
        self._events = 0
        try:
            self._count(node)
            unreported, self._unreported = self._unreported, 0
            self._wanted = self._passed(unreported)
            self._leader = node.raft.leader
        finally:
            if self._busy_ticks > 0 and self._node is not None:
                self._busy_ticks -= 1
                self._wait(1)
            else:
                self._sleep()

    def _sleep(self) -> None:
        node = self._node
        if node is None:
            return
        ticks = node.ticks_until_due()
        raft = node.raft
        if raft.role is not LEADER:
            ticks -= LISTENING_TICKS
        if ticks > self._wanted - self._unreported:
            ticks = self._wanted - self._unreported
        if ticks <= 1 or raft.leader != self._leader:
            self._wait(1)
            return
        self._wait(ticks)
        node.on_event = self._woken

    def _woken(self) -> None:
        """Count the elapsed ticks before the node handles an event, and recompute the sleep afterwards."""
        node = self._node
        assert node is not None
        node.on_event = None
        if self._count(node):
            self._events = 0
        self._events += 1
        if self._has_leases and self._node is not None and not node.is_leader:
            # Further events of this turn are not reported. If the process is stopped before one that is a heartbeat, a
            # sleep would count the stop as time after that heartbeat.
            self._wait(1)
        elif self._events <= EVENTS_A_TICK:
            self._loop.call_soon(self._sleep)
        elif self._node is not None:
            self._busy_ticks = BUSY_TICKS
            self._wait(1)

    def _count(self, node: Node) -> int:
        """Let the node count the ticks that went by; return how many."""
        count = self._gone_by(node)
        if count:
            self._unreported += count
            node.pass_ticks(count)
        return count

    def _gone_by(self, node: Node) -> int:
        now, due = self._loop.time(), self.due_s
        late = now - due
        if late >= STALL_SECONDS:
            self.late_seconds += now - max(due, self._counted_to)
        if late >= LATE_SECONDS or (late > 0 and self._has_leases):
            slept = round((due - self._counted_to) / TICK_SECONDS)
            # An event may have got here before the overdue timer, which must not count the same time again.
            self._counted_to = self.due_s = now
            if late < LATE_SECONDS:
                return slept
            log.warning(Event.TICKS_LATE, seconds=round(late, 3))
            return slept if node.is_leader else 1
        count = int((now - self._counted_to + EARLY_SECONDS) / TICK_SECONDS)
        self._counted_to += count * TICK_SECONDS
        return count

"""Measures the resident memory, and keeps a running snapshot within the node's memory budget.

A snapshot keeps the old value of every key that changes before it is saved, which can double the data. A follower
cannot slow the writers down, so it is the log entries that wait: while memory is short, each new peak makes the next
entry wait until the snapshot has saved several times as many bytes. Clients then feel that as a slow log.

Guarantees: an entry waits for WAIT_SECONDS_MAX at most. If the limit comes near nevertheless, because the disk is slow
or a single entry makes the snapshot copy most collections, the snapshot is given up. The log still has everything.
Leaves to the caller: calling ``tick`` ten times a second.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final
from weakref import ref

from kvservice.node.client_buffers import ClientBuffers
from kvservice.node.memory_budget import MemoryBudget
from kvservice.node.reply_memory import ReplyMemory
from kvservice.observability import allocator
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.snapshot import SnapshotWalk

SAVED_PER_GROWN: Final = 8
"""Once memory is short, it grows by at most an eighth of what the snapshot has left to save."""
WAIT_SECONDS_MAX: Final = 0.5
GIVE_BACK_SECONDS: Final = 1.0
GIVE_BACK_FACTOR: Final = 50
"""However large the heap is, returning its pages takes at most a fiftieth of the time."""
SHORT_GIVE_BACK_FACTOR: Final = 10
"""While memory is short, that is done at every tick, and may take a tenth of the time."""


class MemoryWatch:
    """Watches the memory of one process."""

    def __init__(
        self,
        budget: MemoryBudget,
        buffers: ClientBuffers,
        replies: ReplyMemory,
        machine: Machine,
        now: Callable[[], float],
    ) -> None:
        self._budget = budget
        self._buffers = buffers
        self._replies = replies
        self._machine = machine
        self._now = now
        self._walk: Callable[[], SnapshotWalk | None] = lambda: None
        """A weak reference, because the walk of a failed snapshot holds the old values."""
        self._first_bytes = self._peak_bytes = 0
        """The resident memory at the first entry during that walk, and its peak since."""
        self._goal_bytes = 0
        """How much the walk has to have encoded before the next entry."""
        self._wait_until_s = 0.0
        self._gave_back = -inf, 0.0
        """When free pages were last returned, and the seconds that this took."""

    def tick(self) -> None:
        """Measure, and return free pages to the system before memory is short: large blocks cannot reuse them."""
        budget = self._budget
        budget.measure()
        is_near = budget.resident_bytes > budget.nearly_short_bytes
        last_s, seconds = self._gave_back
        interval_s = max(GIVE_BACK_SECONDS, GIVE_BACK_FACTOR * seconds)
        if is_near and self._now() >= last_s + (SHORT_GIVE_BACK_FACTOR * seconds if budget.is_short else interval_s):
            started_s = self._now()
            allocator.give_back()
            self._gave_back = started_s, self._now() - started_s
        # The share of the client buffers shrinks as the process grows, also if no client's buffer does.
        self._buffers.make_room()
        self._replies.tick()

    def delays_entry(self) -> bool:
        """Return whether the next entry has to wait for the running snapshot. Ask again until it does not."""
        walk, budget = self._machine.snapshot, self._budget
        if not isinstance(walk, SnapshotWalk) or walk.is_abandoned:
            return False
        if self._goal_bytes and walk is self._walk():
            if walk.encoded_bytes >= self._goal_bytes or self._now() >= self._wait_until_s:
                self._goal_bytes = 0
            return self._goal_bytes > 0
        budget.measure()
        resident_bytes = budget.resident_bytes
        if walk is not self._walk():
            self._walk, self._goal_bytes = ref(walk), 0
            walk.on_many_copied = self._abandon_at_limit
            self._first_bytes = self._peak_bytes = resident_bytes
        growth, self._peak_bytes = resident_bytes - self._peak_bytes, max(self._peak_bytes, resident_bytes)
        if growth <= 0 or not budget.is_short:
            return False
        self._abandon_at_limit()
        budget.note_limited()
        self._goal_bytes = walk.encoded_bytes + SAVED_PER_GROWN * growth
        self._wait_until_s = self._now() + WAIT_SECONDS_MAX
        return not walk.is_abandoned

    def _abandon_at_limit(self) -> None:
        walk, budget = self._walk(), self._budget
        budget.measure()
        free_bytes, last_bytes = budget.free_bytes, budget.last_free_bytes
        # A node that is always near its limit, or beyond one that nothing enforces, must still take snapshots.
        growth_max = free_bytes // 2 if free_bytes > 0 else last_bytes
        if walk is not None and free_bytes < last_bytes and budget.resident_bytes - self._first_bytes > growth_max:
            walk.abandon()

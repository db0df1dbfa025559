"""Decides whether a new member gets a snapshot, although the leader still has the entries that it lacks.

Applying entries costs what the writes cost, which a few bytes of log can make minutes. Loading a snapshot costs what
the data costs. So a peer with an empty log gets a snapshot if there is one, and so does a learner that has missed slow
writes. If slow writes have followed the newest snapshot too, an early one (snapshots/taking) is taken first.

The core does not ask for a voter that has data: commits may be waiting for it, and it stores entries sooner than a
snapshot.

Guarantees: a peer waits only for a snapshot that can be written. While snapshots fail, it gets entries.
Leaves to the caller: calling ``measure`` about once a second, and taking the snapshot that is wanted.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Callable
from operator import itemgetter
from typing import Final, Protocol

from kvservice.snapshots.taking import REPLAY_BYTES_PER_SECOND, REPLAY_SECONDS_MIN
from kvservice.state_machine.machine import Machine

SLOW_SECONDS: Final = 1.0
"""Writes that have run for less than this are not worth a new snapshot, however little data there is."""
SAMPLES_MAX: Final = 10_000
"""Each stands for SLOW_SECONDS of writes or more, so together they outweigh a snapshot of 80 GB."""


class SnapshotSource(Protocol):
    """Takes this node's snapshots (snapshots/taking)."""

    last_index: int
    last_ok: bool
    keeps_one: bool
    is_wanted_by_peer: bool

    @property
    def in_progress(self) -> bool:
        """Whether one is being written."""


class SnapshotsForPeers:
    """Compares the time that writes have taken on this node with the cost of a snapshot."""

    def __init__(self, snapshots: SnapshotSource, machine: Machine, write_seconds: Callable[[], float]) -> None:
        # write_seconds: for how long writes have run in this process.
        self._snapshots = snapshots
        self._machine = machine
        self._write_seconds = write_seconds
        self._samples = deque([(machine.index, write_seconds())], maxlen=SAMPLES_MAX)
        """Applied indexes, each with ``write_seconds`` at that time."""
        self._newest = snapshots.last_index, write_seconds()
        """The newest snapshot, and ``write_seconds`` when it was complete.

        The writes during a snapshot do not count. Under load they would make each new one too old at once.
        """

    def measure(self) -> None:
        """Note how long the writes so far have taken."""
        seconds = self._write_seconds()
        if seconds - self._samples[-1][1] >= SLOW_SECONDS:
            self._samples.append((self._machine.index, seconds))
        if self._snapshots.last_index != self._newest[0]:
            self._newest = self._snapshots.last_index, seconds

    def offer(self, next_index: int) -> int | None:
        """Implement ``RaftState.offer_snapshot``, and request a new snapshot if the peer is to wait for one."""
        self.measure()
        snapshots = self._snapshots
        load_seconds = self._machine.memory.used_bytes / REPLAY_BYTES_PER_SECOND
        # A learner that has data may be serving stale reads, which a snapshot interrupts.
        is_slow = self._seconds_from(next_index) >= REPLAY_SECONDS_MIN + load_seconds
        if not snapshots.last_ok or (next_index > 1 and not is_slow):
            return 0
        is_outdated = self._write_seconds() - self._newest[1] >= SLOW_SECONDS + load_seconds
        if is_outdated and self._machine.index > snapshots.last_index and not snapshots.keeps_one:
            snapshots.is_wanted_by_peer = not snapshots.in_progress
            return None
        return snapshots.last_index if snapshots.last_index >= next_index else 0

    def _seconds_from(self, index: int) -> float:
        """Return a lower bound of the time that the entries from ``index`` on have taken."""
        at = bisect_left(self._samples, index - 1, key=itemgetter(0))
        return self._write_seconds() - self._samples[at][1] if at < len(self._samples) else 0.0

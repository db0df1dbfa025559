"""Slows the leader's writes to the speed at which a majority applies them, so that a failover stays short.

Entries differ too much to be counted. Instead, each node remembers how much work it had done at each index. From the
applied indexes that followers report, the leader so learns how much of its own work a majority gets through in a
second. It admits less than that while the majority's backlog is above TARGET_MS, and more while it is below.

While writes are slowed, the work is what dispatch/limits/throttle has estimated. The measured speed is then in the
same unit as the rate, so that wrong estimates, and writes that are never slowed, cancel out.

Guarantees: the rate is never 0. Learners, and voters that the majority does not need, slow nothing. Neither does a
backlog that the leader has too, nor a follower that works on one long entry and then catches up by itself.
Nothing is slowed while the leader's setting ``flow_control`` is off.
Leaves to the caller: calling ``note_work`` at each tick, and ``update`` whenever a report may have changed.
Reference: the flow control of MongoDB, and of MySQL's group replication.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Mapping
from math import inf
from typing import Final

from kvservice.dispatch.execution.lag import MEASURE_MS, NO_LAG, NOT_READY_MS, REPORT_MS, SLOW_WRITES_MS, Lag, LagReport
from kvservice.dispatch.limits.throttle import BURST_SECONDS, Throttle
from kvservice.dispatch.status import Timers
from kvservice.observability.logs import Event, Log
from kvservice.settings.config import Config
from kvservice.state_machine.machine import Machine
from replication.core.quorum import is_granted
from replication.node import Node

TARGET_MS: Final = 400
"""With less, a follower would at times have nothing to do."""
CORRECTION_MS: Final = 2000
"""The time in which a deviation from the target is made up. It is several times the delay of the measurement."""
SHARE_MIN: Final = 0.5
"""A majority that is far behind spends half of its time on catching up."""
SPEED_SECONDS: Final = 1.0
"""The speed is the average of at least this time."""
UNKNOWN_SPEED: Final = 0.25
"""For a follower that is applying entries from before the remembered ones."""
HALVING_SECONDS: Final = 1.0
"""A lower speed than that is believed only gradually, because a single long entry can fake it."""
SPEED_UP_SECONDS: Final = 0.7
"""The time constant with which the rate grows while the majority keeps up: it doubles about twice a second."""
FULL_RATE: Final = 1.0
"""All of the leader's time. Slowing ends here."""
RISING_REPORTS: Final = 2
SPEED_MIN: Final = 0.004
"""The lowest rate is then about a hundred SETs a second."""
SAMPLE_SECONDS: Final = 0.005
SAMPLES_MAX: Final = 20_000
"""At least 50 s of work stay, which is more than the log holds between two snapshots by default."""

# Slowing begins above the backlog that it aims for, and ends the backlog well before a node stops being ready.
assert REPORT_MS < TARGET_MS < SLOW_WRITES_MS < NOT_READY_MS
# The rate is corrected more slowly than it is measured, or it would oscillate.
assert MEASURE_MS < 1000 * SPEED_SECONDS < CORRECTION_MS
assert 0 < SPEED_MIN < UNKNOWN_SPEED < FULL_RATE
assert 0 < SHARE_MIN < 1
# A follower that is not ready yet is within the remembered work.
assert 1000 * SAMPLE_SECONDS * SAMPLES_MAX / 2 > NOT_READY_MS
# A full bucket does not by itself exceed the backlog that is aimed for.
assert 1000 * BURST_SECONDS < TARGET_MS

log = Log("cluster")


class WorkHistory:
    """How many seconds of work this node had done when it had applied each of the recent indexes."""

    def __init__(self) -> None:
        self.seconds = 0.0
        self._samples: list[tuple[int, float]] = []

    def add(self, applied_index: int, seconds: float) -> None:
        """Add the work since the last call."""
        self.seconds += seconds
        samples = self._samples
        if not samples or (applied_index > samples[-1][0] and self.seconds - samples[-1][1] >= SAMPLE_SECONDS):
            samples.append((applied_index, self.seconds))
            if len(samples) > SAMPLES_MAX:
                del samples[: SAMPLES_MAX // 2]

    def has(self, index: int) -> bool:
        """Return whether an index is not older than the remembered ones."""
        return bool(self._samples) and index >= self._samples[0][0]

    def after(self, index: int) -> float:
        """Return the work that certainly came after an index. Interpolation could count a part of that entry."""
        position = bisect_left(self._samples, (index, -inf))
        return self.seconds - self._samples[position][1] if position < len(self._samples) else 0.0

    def at(self, index: int) -> float:
        """Return the work up to an index, by interpolation."""
        position = bisect_left(self._samples, (index, -inf))
        if position == len(self._samples):
            return self.seconds
        (first, before), (last, after) = self._samples[max(0, position - 1)], self._samples[position]
        return before + (after - before) * (index - first) / max(1, last - first)


class FlowControl:
    """Chooses the rate of writes while this node leads."""

    def __init__(
        self, config: Config, machine: Machine, timers: Timers, throttle: Throttle, lag: Lag, node: Node
    ) -> None:
        self.applying_seconds: Callable[[], float] = lambda: machine.write_ns / 1e9
        """The total time of this node's writes. The simulator sets its own: no run may depend on a real clock."""
        self._node = node
        self._lag = lag
        self._throttle = throttle
        self._now = timers.now
        self._config = config
        self._history = WorkHistory()
        self._applying = self._admitted = 0.0
        """The two totals of work at the last tick."""
        self._progress: deque[tuple[float, int]] = deque()
        """When the majority reached each of its latest applied indexes; empty while it keeps up."""
        self._unapplied_ms = 0
        """How long this node has worked on the entries that the majority has not begun."""
        self._report = NO_LAG
        self._rising = 0
        """In how many reports in a row the majority's lag has not fallen, since it finished its first entry."""
        self._began_s = self._updated_s = 0.0

    def note_work(self) -> None:
        """Remember this node's work. A follower does so too, because it may lead next."""
        applying = self.applying_seconds()
        admitted = self._throttle.admitted_seconds
        seconds = admitted - self._admitted if self._throttle.rate else applying - self._applying
        self._applying = applying
        self._admitted = admitted
        self._history.add(self._node.applied_index, seconds)

    def update(self, followers: Mapping[str, LagReport]) -> None:
        """Set the rate by the reports of the other voters that respond."""
        now_s = self._now()
        elapsed_s, self._updated_s = now_s - self._updated_s, now_s
        if not (self._node.is_leader and self._config.flow_control):
            self._progress.clear()
            self._throttle.set_rate(0)
            return
        slowest = self._slowest_needed(followers)
        if slowest is None or not (report := followers[slowest]).lag_ms:
            self._speed_up(elapsed_s)
            return
        self._note_progress(report.applied_index, now_s)
        if report != self._report:
            is_rising = len(self._progress) > 1 and report.lag_ms >= self._report.lag_ms
            self._report = report
            self._rising = self._rising + 1 if is_rising else 0
        # A backlog of few long entries shows in the leader's work long before it shows in their age.
        backlog_ms = max(report.backlog_ms - self._lag.backlog_ms, self._unapplied_ms)
        if not self._throttle.rate:
            if backlog_ms < SLOW_WRITES_MS or self._rising < RISING_REPORTS:
                return
            self._began_s = now_s
        if not self._throttle.slowed_for:
            log.warning(Event.WRITES_SLOWED, member=slowest)
        believed_min = UNKNOWN_SPEED * 0.5 ** ((now_s - self._began_s) / HALVING_SECONDS)
        speed = max(SPEED_MIN, believed_min, min(1.0, self._speed()))
        excess_ms = max(backlog_ms, self._unapplied_ms / speed) - TARGET_MS
        self._throttle.set_rate(speed * max(SHARE_MIN, 1 - excess_ms / CORRECTION_MS), slowest)

    def _speed_up(self, elapsed_s: float) -> None:
        """Raise the rate gradually. Followers that have just caught up would be seconds behind again at full speed."""
        rate = self._throttle.rate * (1 + elapsed_s / SPEED_UP_SECONDS)
        if 0 < rate < FULL_RATE and (member := self._throttle.slowed_for):
            self._throttle.set_rate(rate, member)
        else:
            self._progress.clear()
            self._throttle.set_rate(0)

    def _slowest_needed(self, followers: Mapping[str, LagReport]) -> str | None:
        """Return the last follower of the majority that has applied most; None if it needs none, or there is none."""
        configuration = self._node.configuration
        names = {self._node.raft.name}
        for name in sorted(followers, key=lambda name: (followers[name].lag_ms > 0, -followers[name].applied_index)):
            names.add(name)
            if is_granted(configuration.voters, names, configuration.outgoing):
                return name
        return None

    def _note_progress(self, index: int, now_s: float) -> None:
        progress = self._progress
        if progress and index < progress[-1][1]:
            # The voter that was further ahead has failed.
            progress.clear()
        if not progress or index > progress[-1][1]:
            progress.append((now_s, index))
        # The backlog also grows while the majority works on an entry, which can take seconds.
        self._unapplied_ms = int(1000 * self._history.after(index + 1))
        while len(progress) > 2 and progress[-1][0] - progress[1][0] >= SPEED_SECONDS:
            progress.popleft()

    def _speed(self) -> float:
        """Return the work that the majority applies in a second."""
        (began_s, first), (ended_s, last) = self._progress[0], self._progress[-1]
        if ended_s <= began_s or not self._history.has(first):
            return UNKNOWN_SPEED
        return (self._history.at(last) - self._history.at(first)) / (ended_s - began_s)

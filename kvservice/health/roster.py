"""Tracks which members are up, how long the others have been down, and each member's last report.

A member is up if this node is in contact with it (cluster/liveness), or if the leader reports that it is. A broken link
between two followers, which affects no client, therefore does not show a node as down.

Leaves to the caller: supplying the time from a monotonic clock.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf

from kvservice.cluster.liveness import SILENT_SECONDS
from kvservice.health.facts import MemberFacts
from kvservice.health.report import Report, decode_report
from kvservice.health.samples import STEP_SECONDS
from kvservice.health.traffic import NO_TRAFFIC, Traffic, growth
from replication.core.membership import Configuration


@dataclass(slots=True)
class _Known:
    """The last known state of a member."""

    alive_s: float
    """When the member was last known to be alive; initially, when this node learned of it."""
    reported_s: float = -inf
    content: bytes = b""
    report: Report | None = None


class Roster:
    """The liveness and the last reports of all members, as seen by one node."""

    def __init__(self, name: str, started_s: float, is_peer_up: Callable[[str], bool]) -> None:
        self._name = name
        self._started_s = started_s
        self._is_peer_up = is_peer_up
        self._known: dict[str, _Known] = {}

    def received(self, name: str, content: bytes, now_s: float) -> Traffic:
        """Store a member's report, and return its traffic since its previous report."""
        known = self._known.get(name) or self._known.setdefault(name, _Known(now_s))
        gap_s = now_s - known.reported_s
        known.alive_s = known.reported_s = now_s
        if content == known.content:
            return NO_TRAFFIC
        old, new = known.report, decode_report(content)
        known.content, known.report = content, new
        if new is None:
            return NO_TRAFFIC
        # Drop traffic that accumulated during a long gap in the reports, or it would show as a spike now.
        if old is None or old.started_s != new.started_s:
            return new.traffic if new.started_s > self._started_s - STEP_SECONDS else NO_TRAFFIC
        return growth(old.traffic, new.traffic) if gap_s < STEP_SECONDS else NO_TRAFFIC

    def members(self, configuration: Configuration, own: Report, leader: str | None, now_s: float) -> list[MemberFacts]:
        """Return all members sorted by name, or only this node while the configuration is empty."""
        names = sorted(configuration.members) or [self._name]
        self._known = {name: self._known.get(name) or _Known(now_s) for name in names}
        reports = {
            name: known.report if now_s - known.reported_s < SILENT_SECONDS else None
            for name, known in self._known.items()
            if self._is_peer_up(name)
        }
        of_leader = reports.get(leader or "")
        reports[self._name] = own
        found = []
        for name, known in self._known.items():
            is_up = name in reports or (of_leader is not None and name in of_leader.lags)
            if is_up and now_s - known.reported_s >= 2 * SILENT_SECONDS:
                # The member is up although its reports do not reach this node.
                known.alive_s = now_s
            silent_s = 0.0 if is_up else now_s - known.alive_s
            found.append(MemberFacts(name, not configuration.is_learner(name), is_up, silent_s, reports.get(name)))
        return found

    def settings(self) -> list[tuple[str, int]]:
        """Return the ``fsync`` and ``databases`` of each member that has reported them."""
        reports = [known.report for known in self._known.values()]
        return [(report.fsync, report.databases) for report in reports if report is not None and report.databases]

    def has_serving_member(self) -> bool:
        """Return whether the last report of a member says that it serves its shard."""
        reports = [known.report for known in self._known.values()]
        return any(report is not None and not report.not_ready and not report.is_unconfirmed for report in reports)

    def last_report(self, name: str) -> Report | None:
        """Return a member's last report, however old."""
        return self._known[name].report

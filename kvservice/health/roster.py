"""Tracks which members are up, how long the others have been down, and each member's last report.

A member is up if this node is in contact with it (cluster/liveness), or if the leader reports that it is. A broken link
between two followers, which affects no client, therefore does not show a node as down. It is listed as a broken link.

Leaves to the caller: supplying the time from a monotonic clock.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Final

from kvservice.cluster.liveness import SILENT_SECONDS
from kvservice.health.facts import BrokenLink, MemberFacts, running
from kvservice.health.report import Progress, Report, decode_report
from kvservice.health.samples import STEP_SECONDS
from kvservice.health.traffic import NO_TRAFFIC, Traffic, growth
from replication.core.membership import Configuration

BROKEN_SECONDS: Final = 3.0
"""After a member has started or died, the others need a second to redial and another to report the result."""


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
        self.broken_since: dict[tuple[str, str], float] = {}
        """Since when each link between running members has had an error."""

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

    def broken_links(self, members: list[MemberFacts], now_s: float) -> list[BrokenLink]:
        """Return the links between running members that have not worked for BROKEN_SECONDS."""
        alive, links = running(members), list[BrokenLink]()
        for member in members:
            errors = member.progress.link_errors
            links += [BrokenLink(member.name, name, error) for name, error in errors.items() if name in alive]
        self.broken_since = {link[:2]: self.broken_since.get(link[:2], now_s) for link in links}
        return [link for link in links if now_s - self.broken_since[link[:2]] >= BROKEN_SECONDS]

    def progress(self) -> list[Progress]:
        """Return the progress in each member's last report."""
        return [known.report.progress for known in self._known.values() if known.report is not None]

    def settings(self) -> list[tuple[str, int]]:
        """Return the ``fsync`` and ``databases`` of each member that has reported them."""
        reports = [known.report for known in self._known.values()]
        return [(report.fsync, report.databases) for report in reports if report is not None and report.databases]

    def memory_limit_of(self, name: str) -> int:
        """Return the memory limit in a member's last report; 0 if there is none."""
        report = self.last_report(name)
        return 0 if report is None else report.memory_limit_bytes

    def has_serving_member(self) -> bool:
        """Return whether the last report of a member says that it serves its shard."""
        reports = [known.report for known in self._known.values()]
        return any(report is not None and not report.not_ready and not report.is_unconfirmed for report in reports)

    def may_have_built_indexes(self, name: str) -> bool:
        """Return whether a member is ready with complete indexes, or runs and has yet to report."""
        report = self.last_report(name)
        return self._is_peer_up(name) and (report is None or not (report.not_ready or report.is_building_indexes))

    def last_report(self, name: str) -> Report | None:
        """Return a member's last report, however old."""
        return self._known[name].report if name in self._known else None

"""Detects cluster events by comparing the current `Facts` with the previous ones. Does no I/O.

Guarantees: the last EVENTS_MAX events are kept, in memory only. A change that is reverted between two updates is
    missed, unless it is a restart or an election.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Final

from kvservice.health.answers import ClusterEvent, Period
from kvservice.health.facts import Facts, MemberFacts

EVENTS_MAX: Final = 50
FIRST_LEADER_SECONDS: Final = 5
"""A node that has just started needs a moment to find the leader, which is no outage."""


class Events:
    """The events that one node has observed since it started."""

    def __init__(self) -> None:
        self.newest: deque[ClusterEvent] = deque(maxlen=EVENTS_MAX)
        self.without_leader: deque[Period] = deque(maxlen=EVENTS_MAX)
        self._before: Facts | None = None
        self._has_had_leader = False

    def add(self, now_s: float, text: str) -> None:
        """Record an event."""
        self.newest.appendleft(ClusterEvent(int(now_s), text))

    def update(self, facts: Facts) -> None:
        """Record an event for each change since the last update."""
        if not facts.can_judge:
            return
        before, self._before = self._before, facts
        if before is not None and before.members != facts.members:
            for text in _member_changes(before, facts):
                self.add(facts.now_s, text)
        if facts.leader and (before is None or (before.leader, before.own.term) != (facts.leader, facts.own.term)):
            self.add(facts.now_s, f"{facts.leader} is the leader in term {facts.own.term}")
        self._note_leader(before, facts)

    def _note_leader(self, before: Facts | None, facts: Facts) -> None:
        periods, now = self.without_leader, int(facts.now_s)
        if before is not None and before.leader is None:
            start = periods.pop().start
            if facts.leader is None or self._has_had_leader or now - start > FIRST_LEADER_SECONDS:
                periods.append(Period(min(start, now), now))
        elif facts.leader is None or (before is not None and before.own.term != facts.own.term):
            periods.append(Period(now, now))
        self._has_had_leader |= facts.leader is not None


def _member_changes(before: Facts, facts: Facts) -> Iterator[str]:
    known = {member.name: member for member in before.members}
    for member in facts.members:
        old = known.pop(member.name, None)
        if old is None:
            yield f"{member.name} was added"
        else:
            yield from _changes(old, member, was_leader=member.name == before.leader)
    for name in known:
        yield f"{name} was removed"


def _changes(old: MemberFacts, new: MemberFacts, *, was_leader: bool) -> Iterator[str]:
    name = new.name
    if old.is_up and not new.is_up:
        yield f"{name} stopped responding" + "; it was the leader" * was_leader
    elif new.is_up and not old.is_up:
        yield f"{name} is responding"
    elif old.report is not None and new.report is not None:
        if old.report.started_s != new.report.started_s:
            yield f"{name} was restarted"
        elif set(old.not_ready) - {"no leader"} and not new.not_ready:
            yield f"{name} is ready"
    if new.is_voter and not old.is_voter:
        yield f"{name} was promoted to voter"

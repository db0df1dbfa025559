"""Admits clients' writes at a given rate, by holding their sessions. cluster/flow_control chooses the rate.

The rate is in seconds of work per second (dispatch/leader/write_costs). It fills two token buckets equally:

    lightest first   serves the client that has lately cost least. It is never overdrawn, so that an occasional writer
                     finds tokens at once. What it cannot hold goes to the other.
    in turn          serves the client that has waited longest. It may be overdrawn, so any write gets its turn.

A session pays for a part of its pipeline at a time.

Guarantees: no write is refused, and some waiting write is admitted at least every WAIT_SECONDS_MAX. A read waits only
behind a write of its own session. Nothing here runs while writes are not slowed.
Leaves to the caller: keeping writes off the fast paths while ``ReplicaStatus.slows_writes``.
"""

from __future__ import annotations

from math import inf
from typing import Final, NamedTuple

from kvservice.dispatch.holds import Holds
from kvservice.dispatch.leader.write_costs import WriteCosts
from kvservice.dispatch.runner import Runner
from kvservice.dispatch.scripts.flags import may_write
from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.protocol.session import REMOTE, Hold, Session
from kvservice.protocol.table import Args, CommandSpec

TICK_SECONDS: Final = 0.01
PART_SECONDS: Final = 0.05
"""A part of a pipeline costs the tokens of this time. Shorter entries would waste the followers' time."""
FORWARDED_PART_SECONDS: Final = 0.5
"""A forwarded call is rarely split, because its rest fails if the leader changes between the parts."""
BURST_SECONDS: Final = 0.15
"""A bucket holds the tokens of this time."""
WAIT_SECONDS_MAX: Final = 10.0
"""The longest time that one expensive write may cost those after it."""
SHOWN_SECONDS: Final = 5.0
"""Writes are reported as slowed for this much longer, so that a load near the limit is one episode."""


class _Part(NamedTuple):
    """The next writes of a session."""

    writes: int
    seconds: float


class Throttle:
    """The rate of writes of one leader, and the sessions that wait for it."""

    def __init__(self, runner: Runner, status: ReplicaStatus, timers: Timers, holds: Holds) -> None:
        self.rate = 0.0
        """0 while writes are not slowed."""
        self.admitted_seconds = 0.0
        """The estimated work of all writes that were admitted here."""
        self.slowed_seconds = 0.0
        """For how long writes were slowed in all."""
        self._member, self._shown_until_s = "", -inf
        self._runner, self._status, self._timers, self._holds = runner, status, timers, holds
        self._costs = WriteCosts(runner.machine.table, timers.now)
        self._waiting: dict[Session, _Part] = {}
        """The oldest first."""
        self._least_weight = inf
        """Of the waiting sessions."""
        self._for_lightest = self._in_turn = self._filled_s = 0.0
        self._is_tick_due = False

    @property
    def slowed_for(self) -> str:
        """The member for which writes are slowed, or have just been; "" if there is none."""
        return self._member if self._timers.now() < self._shown_until_s and self._status.node.is_leader else ""

    def set_rate(self, rate: float, member: str = "") -> None:
        """Slow writes to a rate for the sake of a member, or with 0 stop doing so."""
        self._fill()
        if rate:
            self._member, self._shown_until_s = member, self._filled_s + SHOWN_SECONDS
        self.rate, self._runner.write_costs = rate, self._costs if rate else None

    def makes_wait(self, session: Session, spec: CommandSpec, args: Args, commands_left: int) -> bool:
        """While there is a rate, return whether a command must wait. If so, its session is held until its turn."""
        kind = self._costs.kind_of(spec, args) if not session.paid_writes and self._status.node.is_leader else None
        if kind is None or not may_write(self._runner.machine, spec, args):
            return False
        each = self._costs.estimate(session, kind)
        limit = self.rate * (FORWARDED_PART_SECONDS if session.kind is REMOTE else PART_SECONDS)
        writes = max(1, min(commands_left, int(limit / each)))
        part = _Part(writes, writes * each)
        weight = self._weight(session, part)
        self._fill()
        if weight < self._least_weight and self._pay_as_lightest(session, part):
            return False
        if not self._waiting and self._pay_in_turn(session, part):
            return False
        self._waiting[session], self._least_weight = part, min(weight, self._least_weight)
        self._holds.hold(session, Hold.THROTTLE)
        self._tick_later()
        return True

    def count(self, session: Session, spec: CommandSpec, args: Args) -> None:
        """Use up a paid write for a command that goes ahead. One that is held for another reason keeps it."""
        if self._costs.kind_of(spec, args) is not None:
            session.paid_writes -= 1

    def _weight(self, session: Session, part: _Part) -> float:
        return self._costs.usage(session) + part.seconds

    def _fill(self) -> None:
        before_s, self._filled_s = self._filled_s, self._timers.now()
        self.slowed_seconds += self._filled_s - before_s if self.rate else 0
        half = self.rate / 2
        tokens, capacity = half * (self._filled_s - before_s), half * BURST_SECONDS
        overflow = max(0.0, self._for_lightest + tokens - capacity)
        self._for_lightest += tokens - overflow
        self._in_turn = min(capacity, max(self._in_turn, -half * WAIT_SECONDS_MAX) + tokens + overflow)

    def _pay_as_lightest(self, session: Session, part: _Part) -> bool:
        if part.seconds > self._for_lightest:
            return False
        self._for_lightest -= part.seconds
        self._admit(session, part)
        return True

    def _pay_in_turn(self, session: Session, part: _Part) -> bool:
        if self._in_turn < 0:
            return False
        self._in_turn -= part.seconds
        self._admit(session, part)
        return True

    def _admit(self, session: Session, part: _Part) -> None:
        session.paid_writes = part.writes
        self.admitted_seconds += part.seconds
        self._costs.add_usage(session, part.seconds)
        self._waiting.pop(session, None)

    def _tick_later(self) -> None:
        if self._waiting and not self._is_tick_due:
            self._is_tick_due = True
            self._timers.after(TICK_SECONDS, self._tick)

    def _tick(self) -> None:
        self._is_tick_due = False
        held = [*self._holds.sessions(Hold.THROTTLE)]
        goes_on = self.rate and self._status.refusal is None and self._status.node.is_leader
        self._waiting = {session: self._waiting[session] for session in held} if goes_on else {}
        self._fill()
        for session, part in [*self._waiting.items()]:
            if not self._pay_in_turn(session, part):
                break
        self._least_weight = inf
        for session, part in sorted(self._waiting.items(), key=lambda item: self._weight(*item)):
            if not self._pay_as_lightest(session, part):
                self._least_weight = self._weight(session, part)
                break
        for session in [each for each in held if each not in self._waiting]:
            self._holds.release(session, Hold.THROTTLE)
        self._tick_later()

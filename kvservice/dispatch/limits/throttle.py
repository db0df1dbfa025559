"""Admits clients' writes at a given rate, by holding their sessions. dispatch/limits/flow_control chooses the rate.

The rate is in seconds of work per second (dispatch/limits/write_costs). It fills two token buckets equally:

    lightest first   serves the client that has lately cost least. It is never overdrawn, so that an occasional writer
                     finds tokens at once. What it cannot hold goes to the other.
    in turn          serves the client that has waited longest. It may be overdrawn, so any write gets its turn.

A session pays for a part of its pipeline at a time. A forwarded call is one part, because its rest would fail if the
leader changed in between. Followers keep their calls short meanwhile.

Guarantees: no write is refused, and between entries some waiting write is admitted at least every WAIT_SECONDS_MAX.
A read waits only behind a write of its own session. Nothing here runs while there is no rate.
Leaves to the caller: keeping writes off the fast paths while ``ReplicaStatus.slows_writes``, and counting down
``Session.paid_commands``.
"""

from __future__ import annotations

from collections.abc import Hashable
from math import inf
from typing import Final, NamedTuple

from msgspec import Struct

from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.holds import Holds
from kvservice.dispatch.limits.write_costs import WriteCosts
from kvservice.dispatch.limits.write_limits import Write
from kvservice.dispatch.scripts.flags import may_write
from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.protocol.session import REMOTE, Hold, Session
from kvservice.protocol.table import Args, CommandSpec

TICK_SECONDS: Final = 0.01
PART_SECONDS: Final = 0.05
"""A part of a pipeline costs the tokens of this time. Shorter entries would waste the followers' time."""
FORWARDED_COMMANDS_MAX: Final = 16
BURST_SECONDS: Final = 0.15
"""A bucket holds the tokens of this time."""
WAIT_SECONDS_MAX: Final = 10.0
"""The longest time that one expensive write may cost those after it."""
SHOWN_SECONDS: Final = 5.0
"""Writes are reported as slowed for this much longer, so that a load near the limit is one episode."""

# The bucket for the lightest clients gets half of the rate, and must be able to hold a whole part.
assert TICK_SECONDS < PART_SECONDS <= BURST_SECONDS / 2


class _Part(NamedTuple):
    """The next commands of a session, and the cost of their writes."""

    commands: int
    seconds: float
    kinds: tuple[Hashable, ...] = ()
    """The kind of each write, for as long as the cost of one of them is a guess."""


class _Tokens(Struct):
    """The contents of the two buckets, in seconds of work."""

    for_lightest: float
    in_turn: float


class Throttle:
    """The rate of writes of one leader, and the sessions that wait for it."""

    def __init__(self, runner: Runner, status: ReplicaStatus, timers: Timers, holds: Holds) -> None:
        self.rate = 0.0
        """0 while writes are not slowed."""
        self.admitted_seconds = 0.0
        """The estimated work of all writes that were admitted here."""
        self.slowed_seconds = 0.0
        """For how long writes were slowed for the sake of a member, in all."""
        self._member = ""
        self._shown_until_s = -inf
        self._runner = runner
        self._status = status
        self._timers = timers
        self._holds = holds
        self._costs = WriteCosts(runner.machine.table, timers.now)
        self._waiting: dict[Session, _Part] = {}
        """The oldest first."""
        self._least_weight = inf
        """Of the waiting sessions."""
        self._tokens = _Tokens(0.0, 0.0)
        self._filled_s = 0.0
        self._is_tick_due = False
        self._paused_s = 0.0
        """When the last entry that has paused did so first."""

    @property
    def slowed_for(self) -> str:
        """The member for which writes are slowed, or have just been; "" if there is none."""
        return self._member if self._timers.now() < self._shown_until_s and self._status.node.is_leader else ""

    def set_rate(self, rate: float, member: str = "") -> None:
        """Slow writes to a rate for the sake of a member, or with 0 stop doing so."""
        self._fill()
        if rate:
            self._member = member
            self._shown_until_s = self._filled_s + SHOWN_SECONDS
        self.rate = rate
        self._runner.write_costs = self._costs if rate else None

    def entry_paused(self) -> None:
        """Note that an entry is unfinished after its first slice."""
        self._paused_s = self._timers.now()

    def must_wait(self, write: Write) -> bool:
        """Return whether a write must wait for its turn."""
        if not self.rate or (part := self._unpaid_part(write)) is None:
            return False
        tokens = self._tokens_now()
        return not (self._is_lightest(write.session, part, tokens) or (not self._waiting and self._has_turn(tokens)))

    def hold(self, write: Write) -> None:
        """Hold the session of a write until its turn. The tick then pays for it."""
        session = write.session
        part = self._unpaid_part(write)
        assert part is not None, "a write is held although it costs nothing"
        self._costs.begin_trials(session, part.kinds)
        self._waiting[session] = part
        self._least_weight = min(self._weight(session, part), self._least_weight)
        self._holds.hold(session, Hold.THROTTLE)
        session.is_slowed = True
        self._tick_later()

    def charge(self, write: Write) -> None:
        """Pay for the part that a write begins, unless that is done."""
        if not self.rate or (part := self._unpaid_part(write)) is None:
            return
        self._costs.begin_trials(write.session, part.kinds)
        self._fill()
        self._pay(write.session, part, as_lightest=self._is_lightest(write.session, part, self._tokens))

    def _unpaid_part(self, write: Write) -> _Part | None:
        """Return the part that a write begins, or None if there is nothing to pay."""
        session = write.session
        if session.paid_commands or not self._status.node.is_leader:
            return None
        kind = self._kind_of(write.spec, write.args)
        begins_part = write.position == 0 if session.kind is REMOTE else kind is not None
        if not begins_part:
            return None
        part = self._part_of(session, write.commands, write.position, kind)
        return part if part.seconds else None

    def _kind_of(self, spec: CommandSpec, args: Args) -> Hashable:
        kind = self._costs.kind_of(spec, args)
        return kind if kind is not None and may_write(self._runner.machine, spec, args) else None

    def _part_of(self, session: Session, commands: list[Args], first: int, kind: Hashable) -> _Part:
        """Extend a command of some kind by the following ones, which are not admitted yet."""
        kinds = [] if kind is None else [kind]
        seconds = 0.0 if kind is None else self._costs.estimate(session, kind, is_first=True)
        table = self._runner.machine.table
        find = table.find_any if session.is_trusted else table.find
        seconds_max = inf if session.kind is REMOTE else self.rate * PART_SECONDS
        end = first + 1
        while end < len(commands):
            args = commands[end]
            spec = find(args[0])
            # After a command such as MULTI, only admission can tell what will run.
            if spec is None or not spec.is_data or len(args) < spec.arity_min:
                break
            if (kind := self._kind_of(spec, args)) is not None:
                more = self._costs.estimate(session, kind, is_first=kind not in kinds)
                if seconds + more > seconds_max:
                    break
                seconds += more
                kinds.append(kind)
            end += 1
        is_timed = all(self._costs.timed_seconds(session, each) for each in dict.fromkeys(kinds))
        return _Part(end - first, seconds, () if is_timed else tuple(kinds))

    def _corrected(self, session: Session) -> _Part:
        """Return a waiting part, with the real cost of its writes in place of a guess if that is known by now."""
        part = self._waiting[session]
        seconds = [self._costs.timed_seconds(session, kind) for kind in part.kinds]
        return _Part(part.commands, sum(seconds)) if seconds and all(seconds) else part

    def _weight(self, session: Session, part: _Part) -> float:
        return self._costs.usage(session) + part.seconds

    def _tokens_now(self) -> _Tokens:
        """Return what the buckets hold now, including what has been added since the last ``_fill``."""
        half = self.rate / 2
        added = half * (self._timers.now() - self._filled_s)
        capacity = half * BURST_SECONDS
        overflow = max(0.0, self._tokens.for_lightest + added - capacity)
        in_turn = max(self._tokens.in_turn, -half * WAIT_SECONDS_MAX) + added + overflow
        return _Tokens(self._tokens.for_lightest + added - overflow, min(capacity, in_turn))

    def _fill(self) -> None:
        self._tokens = self._tokens_now()
        now_s = self._timers.now()
        if self.rate:
            self.slowed_seconds += now_s - self._filled_s
        self._filled_s = now_s

    def _is_in_long_entry(self) -> bool:
        """Writes that were admitted during a long entry would wait for its end, and make the next one as long."""
        return self._runner.machine.is_paused and self._timers.now() - self._paused_s > PART_SECONDS

    def _is_lightest(self, session: Session, part: _Part, tokens: _Tokens) -> bool:
        """Return whether a part may go before all that wait."""
        is_affordable = part.seconds <= tokens.for_lightest and not self._is_in_long_entry()
        return is_affordable and self._weight(session, part) < self._least_weight

    def _has_turn(self, tokens: _Tokens) -> bool:
        """Return whether the part that has waited longest may go on."""
        return tokens.in_turn >= 0 and not self._is_in_long_entry()

    def _pay(self, session: Session, part: _Part, *, as_lightest: bool) -> None:
        if as_lightest:
            self._tokens.for_lightest -= part.seconds
        else:
            self._tokens.in_turn -= part.seconds
        session.paid_commands = part.commands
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
        self._waiting = {session: self._corrected(session) for session in held} if goes_on else {}
        self._fill()
        for session, part in [*self._waiting.items()]:
            if not self._has_turn(self._tokens):
                break
            self._pay(session, part, as_lightest=False)
        self._least_weight = inf
        for session, part in sorted(self._waiting.items(), key=lambda item: self._weight(*item)):
            if not self._is_lightest(session, part, self._tokens):
                self._least_weight = self._weight(session, part)
                break
            self._pay(session, part, as_lightest=True)
        for session in [each for each in held if each not in self._waiting]:
            self._holds.release(session, Hold.THROTTLE)
        self._tick_later()

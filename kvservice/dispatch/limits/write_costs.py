"""Estimates how long writes take, and how much of the leader's time each client uses, for dispatch/limits/throttle.

The size of a write alone says little: a short command may rewrite a large document. So a write is expected to take as
long as its client's recent ones of the same *kind*, which is the command or script and the rough size. If there were
none, the recent first writes of other clients count, because some programs connect anew for each write.
If there were none of those either, one write is taken to be cheap, and all further ones to be expensive until it has
been timed.

Guarantees: memory is bounded, however many clients and scripts there are.
Leaves to the caller: timing the calls, which is done only while writes are slowed.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable
from math import exp, inf
from typing import Final

from kvservice.commands.internal import request_ids
from kvservice.dispatch.batch import Call
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec, CommandTable

SLOWED_INTERNAL_COMMANDS: Final = (
    *("redan.exec", "redan.txn", "redan.deleterange", "redan.lease.set"),
    *(f"redan.import.{name}" for name in ("batch", "keys", "packed", "piece", "replay")),
)
"""The prefixes of those that carry clients' data. All others keep leases, locks, deliveries and the cluster going."""
TRIAL_SECONDS: Final = 200e-6
"""For the one write that is taken to be cheap: ten times a SET."""
UNTIMED_SECONDS: Final = 0.02
"""For the further ones: an update of a large document."""
SECONDS_MIN: Final = 2e-6
USAGE_SECONDS: Final = 1.0
"""The time constant with which a client's usage is forgotten."""
SHORT_BYTES: Final = 256
"""Writes below this size are of one kind, and each doubling makes another."""
FIRST_WRITES_SECONDS: Final = 2.0
"""After this time without a new client, the first writes of those that stay connected say nothing about the next."""
KEPT_MAX: Final = 20_000
SCRIPT_PREFIX_BYTES: Final = 200

assert 0 < SECONDS_MIN < TRIAL_SECONDS < UNTIMED_SECONDS


class WriteCosts:
    """The recent costs, in seconds of this node's time."""

    def __init__(self, table: CommandTable, now: Callable[[], float]) -> None:
        self.now = now
        self._table = table
        self._seconds: OrderedDict[Hashable, float] = OrderedDict()
        """By client and kind of write."""
        self._of_first: OrderedDict[Hashable, tuple[float, float]] = OrderedDict()
        """By kind, the cost of clients' first writes, and when the last one ran."""
        self._trials: OrderedDict[Hashable, float] = OrderedDict()
        """By kind, when a write was last taken to be cheap."""
        self._usage: OrderedDict[Hashable, tuple[float, float]] = OrderedDict()
        """By client, its usage and when that was computed."""
        self._ahead: OrderedDict[Hashable, float] = OrderedDict()
        """By client, the time of the speculative run of its next write."""

    def kind_of(self, spec: CommandSpec, args: Args) -> Hashable:
        """Return what a write has in common with others of a similar cost; None if it is never slowed."""
        # Blocking commands take only what slowed writes have added, and the end of a wait must not overtake its start.
        if not spec.is_write or spec.blocking is not None:
            return None
        if spec.take_apart is not None and spec.inside is None:
            inner = args[request_ids.COMMAND_AT :]
            return self.kind_of(self._table.spec_for(inner), inner)
        is_internal = spec.name.startswith("redan.")
        if is_internal and not spec.name.startswith(SLOWED_INTERNAL_COMMANDS):
            return None
        script = bytes(args[1][:SCRIPT_PREFIX_BYTES]) if spec.is_script and not is_internal else b""
        return spec, script, (sum(map(len, args)) // SHORT_BYTES).bit_length()

    def estimate(self, session: Session, kind: Hashable, *, is_first: bool) -> float:
        """Return how long one write is expected to take. ``is_first``: no earlier one of its part has its kind."""
        if seconds := self.timed_seconds(session, kind):
            return seconds
        return TRIAL_SECONDS if is_first and not self._is_on_trial(kind) else UNTIMED_SECONDS

    def _is_on_trial(self, kind: Hashable) -> bool:
        return self.now() - self._trials.get(kind, -inf) < FIRST_WRITES_SECONDS

    def begin_trials(self, session: Session, kinds: Iterable[Hashable]) -> None:
        """Note that the estimates for some writes were used, so that no further untimed one is taken to be cheap."""
        for kind in kinds:
            if not (self.timed_seconds(session, kind) or self._is_on_trial(kind)):
                _keep(self._trials, kind, self.now())

    def timed_seconds(self, session: Session, kind: Hashable) -> float:
        """Return how long comparable writes have taken; 0 if none has been timed."""
        return self._seconds.get((session.client_key, kind)) or self._seconds_of_first(kind, 0.0)

    def _seconds_of_first(self, kind: Hashable, default: float) -> float:
        seconds, at_s = self._of_first.get(kind, (0.0, -inf))
        return seconds if self.now() - at_s < FIRST_WRITES_SECONDS else default

    def ran(self, call: Call, seconds: float) -> None:
        """Record the time of a call. Its writes count with equal shares."""
        kinds = [kind for kind in map(self.kind_of, call.specs, call.commands) if kind is not None]
        if not kinds:
            return
        client = call.session.client_key
        each = max(SECONDS_MIN, (seconds + self._ahead.pop(client, 0)) / len(kinds))
        for kind in dict.fromkeys(kinds):
            before = self._seconds.get((client, kind))
            _keep(self._seconds, (client, kind), ((before or each) + each) / 2)
            if before is None:
                _keep(self._of_first, kind, ((self._seconds_of_first(kind, each) + each) / 2, self.now()))

    def ran_ahead(self, session: Session, seconds: float) -> None:
        """Record work that the leader does before it proposes a write, and followers when they apply it."""
        _keep(self._ahead, session.client_key, self._ahead.get(session.client_key, 0) + seconds)

    def usage(self, session: Session) -> float:
        """Return what a client's writes have cost lately."""
        seconds, at_s = self._usage.get(session.client_key, (0.0, 0.0))
        return seconds and seconds * exp((at_s - self.now()) / USAGE_SECONDS)

    def add_usage(self, session: Session, seconds: float) -> None:
        """Count the estimate of writes that are admitted."""
        _keep(self._usage, session.client_key, (self.usage(session) + seconds, self.now()))


def _keep[Value](recent: OrderedDict[Hashable, Value], key: Hashable, value: Value) -> None:
    recent[key] = value
    recent.move_to_end(key)
    if len(recent) > KEPT_MAX:
        recent.popitem(last=False)

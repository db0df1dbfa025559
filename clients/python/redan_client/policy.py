"""What is retried, when and for how long: decisions only, so that both clients make the same ones.

Guarantees: a call is repeated only if it was not applied, or if it is idempotent: a read, or a write
with a request id, whose retries give their age. A call ends within its time limit, with the
last error that it met; once an attempt had an unknown outcome, no later refusal makes it "not applied". The pause
before an attempt is random, up to a bound that doubles and has a limit.
Leaves to the caller: clock, chance, sleeping.
Reference: google.aip.dev/194 (retries); Exponential Backoff And Jitter, AWS Architecture Blog, 2015 (full jitter).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from redan_client.calls import Seconds, duration, to_seconds
from redan_client.errors import NotAppliedError, OutcomeUnknownError, RedanError

LASTING: Final = frozenset(
    ("OUT_OF_MEMORY", "REPLY_NOT_KEPT", "SCRIPT_FAILED_AFTER_WRITES", "REQUEST_ID_EXPIRED", "OUT_OF_ORDER")
)
"""Errors that a retry cannot fix."""
LOST_CALL: Final = frozenset(("UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED", "INTERNAL", "UNKNOWN"))
"""How a call ends, without details, when the node or the way to it breaks."""
NODE_AT_FAULT: Final = frozenset(
    (
        "NO_LEADER",
        "LOADING",
        "SHUTTING_DOWN",
        "SESSION_ENDED",
        "NOT_LEADER",
        "REMOVED",
        "DIVERGED",
        "SHARD_UNREACHABLE",
        "WRONG_CLUSTER",
    )
)
"""Reasons for which another node is asked next."""
FIRST_ANSWER: Final = frozenset(("WRONG_TYPE", "KEY_EXISTS", "LEASE_NOT_FOUND", "LEASE_FULL", "RANGE_TOO_LONG"))
"""Errors that can only come from running the command. Each is stored under the request id, so the first attempt
got it too. Other errors can occur before the id is looked up, and say nothing about the first attempt."""


@dataclass(frozen=True, slots=True, init=False)
class Settings:
    """Timeouts and backoff, each given in seconds or as a timedelta."""

    timeout: float
    """The timeout of a whole call, including its retries, in seconds."""
    attempt_timeout: float
    """The timeout of each attempt, in seconds, after which the client tries another node.

    A leader lookup times out after a third of this time.
    """
    first_pause: float
    """The longest backoff before the first retry, in seconds."""
    longest_pause: float
    """The longest backoff before any retry, in seconds."""

    def __init__(
        self,
        timeout: Seconds = 10.0,
        attempt_timeout: Seconds = 3.0,
        first_pause: Seconds = 0.02,
        longest_pause: Seconds = 0.5,
    ) -> None:
        for name, time in zip(self.__slots__, (timeout, attempt_timeout, first_pause, longest_pause), strict=True):
            if not (seconds := to_seconds(time)) > 0:
                raise ValueError(f"{name} is {seconds}, and has to be greater than 0 seconds")
            object.__setattr__(self, name, seconds)


def may_pass(error: RedanError) -> bool:
    """Return whether the same request may succeed a little later."""
    if isinstance(error, NotAppliedError):
        return error.reason not in LASTING
    if isinstance(error, OutcomeUnknownError):
        return error.reason not in LASTING if error.reason else error.code in LOST_CALL
    return False


def is_safe(error: RedanError, *, runs_once: bool) -> bool:
    """Return whether a request that failed may be retried; ``runs_once`` means that it is idempotent."""
    return may_pass(error) and (runs_once or isinstance(error, NotAppliedError))


def after_unknown(unknown: OutcomeUnknownError | None, error: RedanError) -> RedanError:
    """Return the error to report for a request that failed, after an attempt of unknown outcome, None if there was
    none.
    """
    if unknown is None or isinstance(error, OutcomeUnknownError) or error.reason in FIRST_ANSWER:
        return error
    text = f"{unknown}; it was repeated, and failed: {error.reason or error.code}: {error}"
    return OutcomeUnknownError(text, code=unknown.code, reason=unknown.reason, metadata=unknown.metadata)


def of_read(error: RedanError) -> RedanError:
    """Return the error to report for a request that only reads and failed: a read is never applied, whatever the
    outcome of the call.
    """
    if isinstance(error, OutcomeUnknownError):
        return NotAppliedError(str(error), code=error.code, reason=error.reason, metadata=error.metadata)
    return error


def is_node_at_fault(error: RedanError) -> bool:
    """Return whether another node should be asked next."""
    return error.reason in NODE_AT_FAULT or (not error.reason and error.code in LOST_CALL)


class Attempts:
    """The attempts of one call."""

    def __init__(
        self,
        settings: Settings,
        now: float,
        chance: Callable[[], float],
        *,
        only_reads: bool = False,
        waits: float = 0.0,
    ) -> None:
        self._settings = settings
        self._waits = waits
        """Seconds that a node may wait before it answers; they are added to the timeouts."""
        self._ends = now + settings.timeout + waits
        self._chance = chance
        """Returns a number in 0..1."""
        self._only_reads = only_reads
        self._failed = 0
        self._unknown: OutcomeUnknownError | None = None
        """What the last attempt of unknown outcome failed with."""
        self._sent = now
        """When the first attempt of unknown outcome was sent; without one, the latest attempt."""

    def set_age(self, request: Any, now: float) -> None:
        """Prepare the attempt of a write with a request id."""
        if self._unknown is None:
            self._sent = now
        else:
            request.request_age.CopyFrom(duration(max(now - self._sent, 0.001)))

    def seconds(self, now: float) -> float:
        """Return how long the attempt that begins now may take."""
        return max(0.001, min(self._settings.attempt_timeout + self._waits, self._ends - now))

    def probe_seconds(self, now: float) -> float:
        """Return the timeout for asking a node who the leader is."""
        return min(self._settings.attempt_timeout / 3, self.seconds(now))

    def pause_after(self, error: RedanError, now: float, *, runs_once: bool) -> float:
        """Return how many seconds to wait before the next attempt. Raise the error to report if there is none."""
        told = after_unknown(self._unknown, error)
        if self._only_reads:
            told = of_read(told)
        if isinstance(error, OutcomeUnknownError):
            self._unknown = error
        if not is_safe(error, runs_once=runs_once):
            raise told
        settings = self._settings
        # 2 ** 16 first pauses are beyond any limit.
        most = min(settings.longest_pause, settings.first_pause * (1 << min(self._failed, 16)))
        self._failed += 1
        pause = most * self._chance()
        if now + pause >= self._ends:
            raise told
        return pause

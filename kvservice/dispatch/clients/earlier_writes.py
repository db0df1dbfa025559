"""Waits for the writes that were admitted before their clients were paused, killed or had their user changed.

Such a write is beyond the reach of its node. It may be in the log, or wait at the leader for seconds while writes are
slowed. So the command that stops the clients is answered only once these writes have their replies. That needs no help
from the leader.

Guarantees: every wait ends, after a minute at the latest, and its callback learns whether the writes have ended.
Leaves to the caller: stopping the clients first, so that they add no writes.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from time import perf_counter_ns
from typing import Final

from kvservice.dispatch.router import Router
from kvservice.dispatch.status import Timers
from kvservice.node.commands.other_nodes import EARLIER_WRITES_SECONDS_MAX
from kvservice.protocol.session import Kind, Session

POLL_SECONDS: Final = 0.002
WITHDRAW_SECONDS: Final = 0.05
"""How often relayed commands are withdrawn. Once is not enough, because a pause may begin while they run."""
CLEAN_CHECKS: Final = 2
"""A call can be between two queues for one turn of the event loop, so a single check could miss it."""


class EarlierWrites:
    """The wait of one node. Commands that come while it lasts extend it, and are answered together."""

    def __init__(self, router: Router, timers: Timers) -> None:
        self.is_pending = False
        """Whether a wait is under way."""
        self.withdraw_relayed: Callable[[Collection[Session]], None] = lambda _sessions: None
        """With shards, drops the commands of closed sessions that a pause holds on the owner of their slot. They would
        otherwise wait for that pause, whose timeout may in turn wait for them."""
        self._withdrawal_due_s = 0.0
        self._router = router
        self._timers = timers
        self._closed: list[Session] = []
        """Closed sessions that have unanswered commands, also on other shards."""
        self._covers_all = False
        """Whether the wait is also for the writes of all other sessions that arrived before ``_before_ns``."""
        self._before_ns = 0
        self._last_index = 0
        """The end of the log when none of those writes was left to propose."""
        self._clean_checks = 0
        self._until_s = 0.0
        self._callbacks: list[tuple[float, Callable[[bool], None]]] = []
        """Each with the time at which it is given up, although later commands may have extended the wait."""

    def await_all(self) -> None:
        """Begin to wait for all writes that this node has admitted for its own shard."""
        self._covers_all = True
        # The first check takes the time, because the compiled front may still add to its batch in this turn.
        self._before_ns = 0
        self._begin()

    def await_sessions(self, sessions: Iterable[Session]) -> bool:
        """Begin to wait for some sessions that were just closed or restricted; return False if there is no need."""
        is_needed = False
        for session in sessions:
            if session.is_closed and session.pending:
                self._closed.append(session)
                self._begin()
                is_needed = True
            if _may_have_other_writes(session):
                self.await_all()
                is_needed = True
        return is_needed

    def then(self, callback: Callable[[bool], None]) -> None:
        """Call back with True once no wait is under way, which may be now, or with False if the wait is given up."""
        if self.is_pending:
            self._callbacks.append((self._timers.now() + EARLIER_WRITES_SECONDS_MAX, callback))
        else:
            callback(True)

    def _begin(self) -> None:
        self._clean_checks = 0
        self._until_s = self._timers.now() + EARLIER_WRITES_SECONDS_MAX
        if not self.is_pending:
            self.is_pending = True
            self._timers.soon(self._check)

    def _check(self) -> None:
        node = self._router.node
        self._closed = [session for session in self._closed if session.pending]
        if self._closed and self._timers.now() >= self._withdrawal_due_s:
            self._withdrawal_due_s = self._timers.now() + WITHDRAW_SECONDS
            self.withdraw_relayed(set(self._closed))
        if self._covers_all and not self._before_ns:
            self._before_ns = perf_counter_ns()
        is_unproposed = self._covers_all and self._router.has_unproposed_writes(self._before_ns)
        if self._covers_all and self._clean_checks < CLEAN_CHECKS:
            self._last_index = node.last_index
        is_in_log = node.proposals_pending > 0 and node.applied_index < self._last_index
        self._clean_checks = 0 if self._closed or is_unproposed else self._clean_checks + 1
        if self._clean_checks >= CLEAN_CHECKS and not is_in_log:
            self._end(has_ended=True)
        elif self._timers.now() >= self._until_s:
            self._end(has_ended=False)
        else:
            if self._clean_checks and not is_in_log:
                self._timers.soon(self._check)
            else:
                self._timers.after(POLL_SECONDS, self._check)
            while self._callbacks and self._callbacks[0][0] <= self._timers.now():
                self._callbacks.pop(0)[1](False)

    def _end(self, *, has_ended: bool) -> None:
        callbacks, self._callbacks = self._callbacks, []
        self.is_pending = self._covers_all = False
        self._closed = []
        self._last_index = 0
        for _until_s, callback in callbacks:
            callback(has_ended)


def _may_have_other_writes(session: Session) -> bool:
    """Return whether it is not enough to wait until a stopped session has no pending call."""
    if not session.is_closed:
        # It may go on sending commands, so it need never be without pending ones.
        return session.forbids is not None
    # Blocking commands, transactions with node commands and some gRPC calls write through sessions of their own.
    return session.awaited is not None or session.has_batched_pop or session.kind is Kind.CALL

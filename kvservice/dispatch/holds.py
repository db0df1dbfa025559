"""Holds and releases sessions. Nothing else changes ``Session.holds``.

A session can be held for several reasons at once, and its backlog runs when the last one has ended. Whoever adds a
reason ends it, and cannot end another. ``Hold.CALLS`` is the exception: it ends by itself once the session has no
pending call, so the code that answers a call need not know about holds. ``hold_until_answered`` lets ``Hold.PIPELINE``
end in the same way.

    reason       owner                            held at most for
    pipeline     dispatch/limits/pipeline_parts   the replies to the part in flight
    calls        dispatch/holds                   the replies to the earlier calls
    reply        dispatch/node_commands           that command's timeout, if it has one
    slot         shards/routing                   leader_wait_ms
    rerouting    shards/unrouted                  the replies of the other shards
    eviction     dispatch/limits/maxmemory        one commit
    memory       dispatch/limits/reserved_memory  the time to apply the writes that have reserved the room
    throttle     dispatch/limits/throttle         10 s for each write before it
    index        dispatch/limits/index_writers    1 s, or 10 s for a large write
    turn         dispatch/slicing/turn_budget     a turn for each 20 ms of the commands before it
    pause        dispatch/clients/pauses          the timeout of CLIENT PAUSE
    long_entry   dispatch/clients/pauses          the time to apply all that is committed
    speculation  dispatch/slicing/speculator      the time that the command takes

Guarantees: ``Hold.CALLS`` ends in a callback of its own, so a backlog never runs in the middle of a log entry or a
ReadIndex round. Sessions that wait for the same reason are released in the order in which they were held. The time of
every client's hold is counted.
Reference: Valkey's blocked.c counts its clients by reason too.
Leaves to the caller: calling ``forget`` for a session that has ended.
"""

from __future__ import annotations

from collections.abc import Callable, KeysView

from kvservice.protocol.session import Hold, Kind, Session


class Holds:
    """The held sessions of one node."""

    def __init__(
        self,
        on_released: Callable[[Session], None],
        soon: Callable[[Callable[[], None]], object],
        now: Callable[[], float],
    ) -> None:
        # on_released: is called whenever a reason has ended, even if the session has others left.
        self._on_released = on_released
        self._soon = soon
        self._now = now
        self._sessions: dict[Hold, dict[Session, float]] = {reason: {} for reason in Hold}
        """For each reason the held sessions, and since when."""
        self._ended_seconds = dict.fromkeys(Hold, 0.0)
        self.answered: list[Session] = []
        """The held sessions whose last pending call has ended in this turn of the event loop."""

    def sessions(self, reason: Hold) -> KeysView[Session]:
        """Return a live view of the sessions that are held for a reason, oldest first."""
        return self._sessions[reason].keys()

    def statistics(self) -> dict[str, dict[str, float]]:
        """Return for each reason how many clients are held, and for how long all together have been so far."""
        now_s = self._now()
        found = {}
        for reason, sessions in self._sessions.items():
            waits = [now_s - since_s for session, since_s in sessions.items() if session.kind is not Kind.OWN]
            found[reason.label] = {"clients": len(waits), "seconds": self._ended_seconds[reason] + sum(waits)}
        return found

    def hold(self, session: Session, reason: Hold) -> None:
        """Keep a session's further commands in its backlog until ``reason`` has ended."""
        if reason in session.holds or session.is_closed:
            return
        session.holds += (reason,)
        self._sessions[reason][session] = self._now()
        if reason is Hold.CALLS:
            self._release_when_answered(session)

    def hold_until_answered(self, session: Session) -> None:
        """Hold a session whose part of a pipeline is full, until it has no pending call."""
        if not session.is_closed:
            self.hold(session, Hold.PIPELINE)
            self._release_when_answered(session)

    def _release_when_answered(self, session: Session) -> None:
        session.on_calls_answered = self._calls_answered
        if not session.pending:
            self._calls_answered(session)

    def release(self, session: Session, reason: Hold) -> None:
        """End a reason, if the session has it. The backlog may run before this returns."""
        if reason in session.holds:
            self._remove(session, reason)
            self._on_released(session)

    def release_soon(self, session: Session, reason: Hold) -> None:
        """Like ``release``, for a caller that may be applying an entry. The backlog also waits for pending calls."""
        if reason in session.holds:
            self._remove(session, reason)
            self.hold(session, Hold.CALLS)

    def release_all(self, reason: Hold) -> None:
        """End a reason for all sessions. Their next commands may hold them again."""
        for session in [*self._sessions[reason]]:
            self.release(session, reason)

    def forget(self, session: Session) -> None:
        """Drop the holds and the backlog of a session that has ended."""
        session.backlog.clear()
        for reason in session.holds:
            self._remove(session, reason)

    def _remove(self, session: Session, reason: Hold) -> None:
        at = session.holds.index(reason)
        session.holds = session.holds[:at] + session.holds[at + 1 :]
        since_s = self._sessions[reason].pop(session)
        if session.kind is not Kind.OWN:
            self._ended_seconds[reason] += self._now() - since_s
        if Hold.CALLS not in session.holds and Hold.PIPELINE not in session.holds:
            session.on_calls_answered = None

    def _calls_answered(self, session: Session) -> None:
        if not self.answered:
            self._soon(self.release_answered)
        self.answered.append(session)

    def release_answered(self) -> None:
        """End the holds of ``answered``. That happens soon by itself. No entry may be being applied."""
        answered, self.answered = self.answered, []
        for session in answered:
            # A call that ended only to be retried is pending again.
            if session.pending:
                continue
            if reasons := [reason for reason in session.holds if reason in (Hold.CALLS, Hold.PIPELINE)]:
                # Both end before the backlog runs, which may hold the session for either again.
                for reason in reasons:
                    self._remove(session, reason)
                self._on_released(session)

    def check_invariants(self) -> None:
        """Assert that no session waits for calls or for a reply that it does not have."""
        for session in self._sessions[Hold.CALLS]:
            assert session.pending or session in self.answered, "a session is held for calls that are answered"
        for session in self._sessions[Hold.PIPELINE]:
            # The compiled front ends its own holds, and checks that itself.
            is_due = session.pending or session in self.answered or session.on_calls_answered is None
            assert is_due, "a session is held for a part that is answered"
        for session in self._sessions[Hold.REPLY]:
            assert session.awaited is not None, "a session is held for a reply that nothing will give"

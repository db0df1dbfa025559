"""Holds sessions during CLIENT PAUSE, and while a long entry is half applied (dispatch/slicing/long_entries).

Guarantees: a second CLIENT PAUSE never shortens the first. When a pause ends, sessions resume in the order of arrival.
Reference: Redis CLIENT PAUSE.
"""

from __future__ import annotations

from collections.abc import Callable
from time import time_ns
from typing import Final

from kvservice.dispatch.holds import Holds
from kvservice.protocol.session import REMOTE, Hold, Session
from kvservice.protocol.table import CommandSpec

NEVER_PAUSED: Final = frozenset(
    {
        "redan.settings", "redan.user", "redan.default.user", "redan.users",
        "redan.shard.version", "redan.shard.plan", "redan.shard.read", "redan.unwait",
    }
)  # fmt: skip
"""The internal commands that change settings and users on all shards, because CONFIG SET and ACL work during a pause.
And the end of a wait, or a push that the pause has held would serve a client that has left meanwhile."""


class Pauses:
    """The pause in force and the sessions that it holds."""

    def __init__(
        self,
        holds: Holds,
        runs_here: Callable[[Session, CommandSpec], bool],
        is_stale: Callable[[Session], bool],
        call_later: Callable[[float, Callable[[], None]], object],
    ) -> None:
        # runs_here: returns whether a command would run on this node's keys, as opposed to being forwarded.
        self._holds = holds
        self._runs_here = runs_here
        self._is_stale = is_stale
        self._call_later = call_later
        self.is_paused = False
        """Whether a pause of either kind is in force."""
        self.is_client_pause = False
        self.is_in_entry = False
        self.on_changed: list[Callable[[], None]] = []
        """Called when the pause for an entry begins, and whenever the held sessions are released."""
        self._until_ms = 0
        self._writes_only = True
        self._unanswered: set[object] = set()
        """A token for each CLIENT PAUSE that is in force, and whose reply waits (dispatch/clients/earlier_writes)."""
        self._stale_readers: dict[Session, None] = {}
        """The sessions whose stale read waits for the end of the current entry."""
        self._is_between_entries = False

    def reason_to_wait(self, session: Session, spec: CommandSpec, *, may_write: bool) -> Hold | None:
        """Return why a command must wait, if it must. CLIENT PAUSE holds no node command, so that UNPAUSE can run."""
        is_covered = spec.is_data and (may_write or not self._writes_only) and session.kind is not REMOTE
        if self.is_client_pause and is_covered and spec.name not in NEVER_PAUSED:
            return Hold.PAUSE
        if not (self.is_in_entry and spec.needs_leader and self._runs_here(session, spec)):
            return None
        return None if self._is_between_entries and self._is_stale_read(session, spec) else Hold.LONG_ENTRY

    def hold_for_entry(self, session: Session, spec: CommandSpec) -> None:
        """Hold a session whose command waits for a half-applied entry."""
        if self._is_stale_read(session, spec):
            self._stale_readers[session] = None
        self._holds.hold(session, Hold.LONG_ENTRY)

    def _is_stale_read(self, session: Session, spec: CommandSpec) -> bool:
        return not spec.is_write and self._is_stale(session)

    @property
    def count(self) -> int:
        """How many sessions wait."""
        held = self._holds.sessions(Hold.PAUSE) | self._holds.sessions(Hold.LONG_ENTRY)
        return sum(not session.is_closed for session in held)

    def pause(self, until_ms: int, writes_only: bool) -> None:
        """Pause until a wall-clock time in ms."""
        if self.is_client_pause:
            until_ms = max(until_ms, self._until_ms)
            writes_only = writes_only and self._writes_only
        self.is_paused = self.is_client_pause = True
        self._until_ms = until_ms
        self._writes_only = writes_only
        self._call_later(max(0, until_ms - time_ns() // 1_000_000) / 1000, self._check)

    def pause_until_answered(self, timeout_ms: int, writes_only: bool) -> Callable[[], None]:
        """Pause, and return what to call when the command is answered. The timeout counts from then."""
        token = object()

        def begin_timeout() -> None:
            # Otherwise UNPAUSE has ended this pause, and any that is in force is another.
            if token in self._unanswered:
                self._unanswered.remove(token)
                self.pause(time_ns() // 1_000_000 + timeout_ms, writes_only)

        self.pause(time_ns() // 1_000_000, writes_only)
        self._unanswered.add(token)
        return begin_timeout

    def unpause(self) -> None:
        """End the pause that a client has asked for."""
        self._unanswered.clear()
        self.is_client_pause = False
        self.release_all()

    def begin_entry(self) -> None:
        """Hold the commands that would see this node's keys, because an entry is half applied."""
        self.is_paused = self.is_in_entry = True
        self._report_change()

    def run_stale_reads(self) -> None:
        """Let stale reads see the entry that has just ended. A node that is behind may not catch up for long."""
        readers, self._stale_readers = self._stale_readers, {}
        self._is_between_entries = True
        try:
            for session in readers:
                self._holds.release(session, Hold.LONG_ENTRY)
        finally:
            self._is_between_entries = False

    def end_entry(self) -> None:
        """End the pause for a half-applied entry."""
        self.is_in_entry = False
        self.release_all()

    def release_all(self) -> None:
        """Release all sessions. A pause that is still in force holds them again if it has to."""
        self.is_paused = self.is_client_pause or self.is_in_entry
        self._report_change()
        self._holds.release_all(Hold.PAUSE)
        self._holds.release_all(Hold.LONG_ENTRY)

    def _report_change(self) -> None:
        for listener in self.on_changed:
            listener()

    def _check(self) -> None:
        if not self.is_client_pause:
            return
        left_ms = self._until_ms - time_ns() // 1_000_000
        if left_ms > 0:
            self._call_later(left_ms / 1000, self._check)
        elif not self._unanswered:
            self.unpause()

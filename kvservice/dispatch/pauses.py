"""Which sessions wait, and until when: for CLIENT PAUSE, and for an entry that is half applied (slicing/long_entries).

Guarantees: a pause is never shortened by a second one; what waits goes on in its order, by itself.
Reference: Redis CLIENT PAUSE.
"""

from __future__ import annotations

from collections.abc import Callable
from time import time_ns

from kvservice.protocol.session import Session
from kvservice.protocol.table import CommandSpec


class Pauses:
    """The pause in force and the sessions that it holds."""

    def __init__(
        self,
        release: Callable[[Session], None],
        runs_here: Callable[[Session, CommandSpec], bool],
        call_later: Callable[[float, Callable[[], None]], object],
    ) -> None:
        # runs_here: tells whether a command would run on the keys of this node, and not on those of a leader.
        self._release = release
        self._runs_here = runs_here
        self._call_later = call_later
        self.is_paused = False
        """Whether anything is held, for whichever reason."""
        self._is_asked = self._is_in_entry = False
        """The two reasons."""
        self._until_ms = 0
        self._writes_only = True
        self._sessions: dict[int, Session] = {}

    def holds(self, session: Session, spec: CommandSpec) -> bool:
        """Tell whether a command is held; commands of the server plane pass, so that UNPAUSE can."""
        if self._is_in_entry and spec.needs_leader and self._runs_here(session, spec):
            return True
        return self._is_asked and spec.is_data and (spec.is_write or not self._writes_only) and session.kind != "remote"

    @property
    def count(self) -> int:
        """How many sessions wait."""
        return sum(not session.is_closed for session in self._sessions.values())

    def has(self, session: Session) -> bool:
        """Tell whether a session waits for the end of the pause."""
        return session.id in self._sessions

    def add(self, session: Session) -> None:
        """Remember a session that was held."""
        self._sessions[session.id] = session

    def forget(self, session: Session) -> None:
        """Learn that a session goes on for another reason: the end of the pause must not let it go a second time."""
        self._sessions.pop(session.id, None)

    def pause(self, until_ms: int, writes_only: bool) -> None:
        """Pause until a wall-clock time in ms."""
        if self._is_asked:
            until_ms = max(until_ms, self._until_ms)
            writes_only = writes_only and self._writes_only
        self.is_paused = self._is_asked = True
        self._until_ms = until_ms
        self._writes_only = writes_only
        self._call_later(max(0, until_ms - time_ns() // 1_000_000) / 1000, self._check)

    def unpause(self) -> None:
        """End the pause that a client has asked for."""
        self._is_asked = False
        self._let_go()

    def begin_entry(self) -> None:
        """Hold what would see the keys of this node."""
        self.is_paused = self._is_in_entry = True

    def end_entry(self) -> None:
        """Hold that no more."""
        self._is_in_entry = False
        self._let_go()

    def _let_go(self) -> None:
        """Let all sessions try again. Those that the other reason holds come back."""
        self.is_paused = self._is_asked or self._is_in_entry
        held = list(self._sessions.values())
        self._sessions.clear()
        for session in held:
            self._release(session)

    def _check(self) -> None:
        if not self._is_asked:
            return
        left_ms = self._until_ms - time_ns() // 1_000_000
        if left_ms <= 0:
            self.unpause()
        else:
            self._call_later(left_ms / 1000, self._check)

"""Tracks membership changes from their proposal until the final configuration is applied.

Guarantees: each callback is called once.
Leaves to the caller: proposing, and leaving a joint configuration (the core does that automatically).
Reference: Raft thesis, section 4.3.
"""

from __future__ import annotations

from collections.abc import Callable

ChangeDone = Callable[[Exception | None], None]


class PendingChange:
    """Takes the place of the command batch in the proposal of a membership change."""

    __slots__ = ("done",)

    def __init__(self, done: ChangeDone) -> None:
        self.done = done


class Changes:
    """Changes that are applied but still in their joint configuration."""

    __slots__ = ("_waiting",)

    def __init__(self) -> None:
        self._waiting: list[ChangeDone] = []

    def applied(self, batch: object | None, *, is_joint: bool) -> None:
        """Record an applied configuration. ``batch`` is its PendingChange if this node proposed it."""
        if isinstance(batch, PendingChange):
            self._waiting.append(batch.done)
        if not is_joint:
            ended, self._waiting = self._waiting, []
            for done in ended:
                done(None)

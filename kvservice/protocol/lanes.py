"""Lanes: the routes that a session's pending calls can have taken, and which calls may follow them.

The calls in one lane are answered in order. A call that may not follow the pending ones could overtake them, so its
session is held until they are answered. The router makes new lanes whenever later calls could overtake earlier ones on
the same route, as after a change of leader. Lanes are compared by identity, so nothing follows a call in an older one.
"""

from __future__ import annotations

from typing import Final


class Lane:
    """One route under one leadership."""

    __slots__ = ("is_closed", "may_follow", "name")

    def __init__(self, name: str, *, is_closed: bool = False) -> None:
        self.name = name
        self.is_closed = is_closed
        """Whether even a read whose round has ended could overtake the calls in this lane."""
        self.may_follow: tuple[Lane, ...] = ()
        """The lanes in which a session may have pending calls when it sends a call of this kind."""

    def __repr__(self) -> str:
        return f"Lane({self.name!r})"


NO_LANE: Final = Lane("none", is_closed=True)
"""For pending calls that nothing may follow, such as those that are being retried."""


class Lanes:
    """The lanes of one leadership."""

    __slots__ = ("postponed", "reads", "scripts", "writes")

    def __init__(self) -> None:
        self.writes = Lane("writes")
        """Calls in a log entry, and forwarded calls without scripts."""
        self.reads = Lane("reads")
        """Calls in a ReadIndex round."""
        self.postponed = Lane("postponed", is_closed=True)
        """Reads whose round has ended, and which wait for an entry. Only the session's other such reads follow them."""
        self.scripts = Lane("scripts")
        """Scripts that are queued on this node, or forwarded in a call of their own."""

        # A call that follows those of another lane joins that lane: a read behind a write runs in a log entry.
        self.writes.may_follow = (self.writes,)
        self.reads.may_follow = (self.reads, self.writes)
        self.scripts.may_follow = (self.scripts,)

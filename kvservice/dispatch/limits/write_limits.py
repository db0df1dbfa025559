"""The interface of the limits for which a write may have to wait, although its session is free to send it.

dispatch/connections asks them in a fixed order. The first one that says "wait" holds the session, and the write is
charged to all of them only when it goes on. So a write never pays for a turn that it does not take.
"""

from __future__ import annotations

from typing import NamedTuple, Protocol

from msgspec import Struct

from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec

Place = tuple[int, bytes]
"""Database and key."""


class Growth(NamedTuple):
    """The estimated effect of a command, including the commands that it wraps, on the sizes of keys."""

    sizes: dict[Place, int]
    added_bytes: int
    largest_bytes: int
    """The most that a single wrapped command adds."""
    copies: int
    """How many of the commands store data that they read from other keys."""
    string_bytes: int = 0
    """The most that a single command adds to a string."""
    needs_applied_keys: bool = False
    """Whether the estimate is of no use unless the session's earlier writes are applied."""


class Write(Struct):
    """An admitted write. The first command of a forwarded call counts as one, because it stands for the whole call."""

    session: Session
    spec: CommandSpec
    args: Args
    """What admission has made of ``commands[position]``."""
    growth: Growth
    commands: list[Args]
    position: int


class WriteLimit(Protocol):
    """One reason for which a write may wait."""

    def must_wait(self, write: Write) -> bool:
        """Return whether a write has to wait for this limit. Nothing is changed."""

    def hold(self, write: Write) -> None:
        """Hold the session of a write that has to wait, and release it when its turn has come."""

    def charge(self, write: Write) -> None:
        """Count a write that goes on."""

"""The commands that a held session has yet to submit, and their totals.

ACL LOG asks for the totals at each refused command, and INFO and CLIENT LIST for each session.

Guarantees: a part is measured at most once while it waits, and only if somebody asks.
Leaves to the caller: changing the queue only through the methods here, and never changing a part that is in it.
"""

from __future__ import annotations

from collections import deque
from itertools import chain

from kvservice.protocol.table import Args


class Backlog(deque[list[Args]]):
    """Parts of a pipeline, the oldest first."""

    # Most sessions are never held, so an instance gets its own attributes only when it needs them.
    command_count = 0
    _argument_bytes = 0
    _sizes: deque[int] | None = None
    """The sizes of the measured parts, which are adjacent."""
    _before_measured = 0
    """How many parts precede those."""

    def append(self, commands: list[Args]) -> None:
        """Queue commands behind all others."""
        self.command_count += len(commands)
        super().append(commands)

    def appendleft(self, commands: list[Args]) -> None:
        """Queue commands ahead of all others."""
        self.command_count += len(commands)
        self._before_measured += 1
        super().appendleft(commands)

    def popleft(self) -> list[Args]:
        """Take the oldest part."""
        commands = super().popleft()
        self.command_count -= len(commands)
        if self._before_measured:
            self._before_measured -= 1
        elif self._sizes:
            self._argument_bytes -= self._sizes.popleft()
        return commands

    def clear(self) -> None:
        """Drop all parts."""
        if self:
            self.command_count = self._argument_bytes = self._before_measured = 0
            self._sizes = None
            super().clear()

    @property
    def argument_bytes(self) -> int:
        """The length of all arguments."""
        if self and len(self) != len(self._sizes or ()):
            self._measure_new_parts()
        return self._argument_bytes

    def _measure_new_parts(self) -> None:
        sizes = self._sizes = self._sizes or deque()
        for at in reversed(range(self._before_measured)):
            sizes.appendleft(_size_of(self[at]))
            self._argument_bytes += sizes[0]
        self._before_measured = 0
        for at in range(len(sizes), len(self)):
            sizes.append(_size_of(self[at]))
            self._argument_bytes += sizes[-1]


def _size_of(commands: list[Args]) -> int:
    return sum(map(len, chain.from_iterable(commands)))

"""Tells a client that reads slowly from one that is still sending, and from one that does neither.

Checks are counted instead of seconds, because a client cannot read or send while this node's event loop is blocked.
Leaves to the caller: calling ``check`` every CHECK_SECONDS while the answers matter.
"""

from typing import Final

CHECK_SECONDS: Final = 0.05
"""A pipeline that is sent whole before any reply is read stands still for this long."""
CHECKS_MAX: Final = 60
"""Three seconds, which is less than the timeouts of client libraries."""


class Stall:
    """For how long one client has made no progress."""

    __slots__ = ("_checks_without_reading", "_checks_without_traffic", "_read_bytes", "_sent_bytes")

    def __init__(self, read_bytes: int) -> None:
        self._read_bytes = read_bytes
        self._sent_bytes = 0
        self._checks_without_reading = self._checks_without_traffic = 0

    def note_sent(self, size_bytes: int) -> None:
        """Record input from the client."""
        self._sent_bytes += size_bytes

    def check(self, read_bytes: int) -> None:
        """Record how much output the client has taken in all."""
        has_read = read_bytes != self._read_bytes
        self._checks_without_reading = 0 if has_read else self._checks_without_reading + 1
        self._checks_without_traffic = 0 if has_read or self._sent_bytes else self._checks_without_traffic + 1
        self._read_bytes, self._sent_bytes = read_bytes, 0

    @property
    def has_stopped_reading(self) -> bool:
        """Whether the client has read nothing between the last two checks."""
        return self._checks_without_reading > 0

    @property
    def has_long_stopped_reading(self) -> bool:
        """Whether it has read nothing during CHECKS_MAX checks."""
        return self._checks_without_reading >= CHECKS_MAX

    @property
    def is_silent(self) -> bool:
        """Whether it has neither read nor sent anything during CHECKS_MAX checks."""
        return self._checks_without_traffic >= CHECKS_MAX

"""The errors of proposals, reads and membership changes. kvservice translates them into errors for clients.

Tree, sorted by what the caller may conclude::

    ReplicationError
    ├── NotLeading       nothing was appended: this node is not the leader
    ├── Overloaded       nothing was appended: too many bytes are uncommitted
    ├── Stopped          nothing was appended: this node is stopping
    ├── NotApplied       it was appended, but another entry replaced it, so it is never applied
    └── OutcomeUnknown   it was appended, and may or may not be applied
"""

from __future__ import annotations


class ReplicationError(Exception):
    """Base of this package's errors."""


class NotLeading(ReplicationError):
    """This node is not the leader. ``leader`` names the leader, if known."""

    def __init__(self, leader: str | None) -> None:
        self.leader = leader
        super().__init__(f"not the leader (leader: {leader or 'unknown'})")


class Overloaded(ReplicationError):
    """More bytes than allowed were proposed and are not committed."""


class Stopped(ReplicationError):
    """The node is stopping or its disk has failed."""


class NotApplied(ReplicationError):
    """The entry lost its place in the log to one of another leader."""

    def __init__(self, index: int, term: int) -> None:
        super().__init__(f"the entry {index} of term {term} was replaced before it was committed")


class OutcomeUnknown(ReplicationError):
    """Leadership was lost, and then the wait timed out or a snapshot replaced the entry's part of the log."""

    def __init__(self, index: int, term: int, reason: str) -> None:
        super().__init__(f"whether the entry {index} of term {term} was applied is unknown: {reason}")

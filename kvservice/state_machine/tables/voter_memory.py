"""The memory limit of each voter, from which the default of ``maxmemory`` follows (cluster/voter_memory).

It is replicated so that a leader also knows the limit of a voter that has been down since before the leader started.
The room for held replies follows from it too (tables/held_replies).
"""

from __future__ import annotations

from kvservice.state_machine.tables.registry import Record, TableFormat, checksum_of, register


class VoterMemoryTable:
    """Bytes by the name of a voter. A single voter writes it only once it holds many replies."""

    def __init__(self) -> None:
        self.limits: dict[str, int] = {}

    @property
    def digest(self) -> int:
        """A checksum of the limits."""
        return sum(map(checksum_of, self.limits.items()))

    def records(self) -> list[Record]:
        """Return names with their limits."""
        return list(self.limits.items())

    def load(self, record: Record) -> None:
        """Load one record of a snapshot."""
        match record:
            case [str(name), int(limit_bytes)] if limit_bytes > 0:
                self.limits[name] = limit_bytes
            case _:
                raise ValueError(f"{record!r} is no memory limit of a voter")

    def take(self, other: VoterMemoryTable) -> None:
        """Replace the content with that of another table."""
        self.limits = other.limits


register(VoterMemoryTable, TableFormat("memory of the voters", 32, level=8))

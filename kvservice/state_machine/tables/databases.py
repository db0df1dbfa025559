"""How many databases commands may name: the fewest that a member has.

The setting ``databases`` belongs to one node and may change at a restart, so the effect of an entry must not depend on
it. From feature level 4 on, the leader writes this number into the log instead (cluster/feature_level).
"""

from __future__ import annotations

from kvservice.state_machine.tables.registry import Record, TableFormat, register


class DatabaseCount:
    """The number of databases of the cluster."""

    def __init__(self) -> None:
        self.value = 0
        """0 until the log has set it. Each node then goes by its own setting, as the earlier releases do."""

    @property
    def digest(self) -> int:
        """The number itself."""
        return self.value

    def records(self) -> list[Record]:
        """Return the number, if it is set."""
        return [self.value] if self.value else []

    def load(self, record: Record) -> None:
        """Take the number of a snapshot."""
        if type(record) is not int or record < 1:
            raise ValueError(f"{record!r} databases")
        self.value = record

    def take(self, other: DatabaseCount) -> None:
        """Take the number of another state."""
        self.value = other.value


register(DatabaseCount, TableFormat("databases", 15, level=4))

"""The cluster-wide settings from CONFIG SET and cluster/changed_settings, as text under their Redis names.

Guarantees: every node has the same values, also after a restart, a failover or loading a snapshot.
Leaves to the caller: validating names and values (node/commands/config), and applying them to the node's own settings
(node/this_node).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import google_crc32c

from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.state_machine.tables.registry import Record, TableFormat, register
from replication.wiring import unconnected


class ClusterSettings:
    """Values by name."""

    def __init__(self) -> None:
        self.values: dict[str, str] = {}
        self.thresholds = EncodingLimits(self.values)
        self.digest = 0
        """A checksum of the table's content."""
        self.on_change: Callable[[], None] = unconnected()
        """Called when ``values`` may have changed."""

    def change(self, pairs: Sequence[bytes]) -> None:
        """Apply alternating names and values. An empty value restores each node's own setting."""
        for name, value in zip(pairs[::2], pairs[1::2], strict=True):
            if value:
                self.values[name.decode()] = value.decode()
            else:
                self.values.pop(name.decode(), None)
        self._changed()

    def _changed(self) -> None:
        self.thresholds = EncodingLimits(self.values)
        self.digest = sum([int(google_crc32c.value(f"{name} {value}".encode())) for name, value in self.values.items()])
        self.on_change()

    def records(self) -> list[Record]:
        """Return names with their values."""
        return list(self.values.items())

    def load(self, record: Record) -> None:
        """Load one record of a snapshot."""
        name, value = record
        self.values[str(name)] = str(value)
        self._changed()

    def take(self, other: ClusterSettings) -> None:
        """Replace the content with that of another table."""
        self.values = other.values
        self._changed()


register(ClusterSettings, TableFormat("settings of the cluster", 4, level=2))

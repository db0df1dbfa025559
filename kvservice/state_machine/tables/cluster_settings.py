"""Settings that CONFIG SET has made for the whole cluster, as text under their Redis names.

Guarantees: every node has the same, also after a restart, a failover and from a snapshot.
Leaves to the caller: which names there are and what a lawful value is (node/commands/config), and giving the
settings of the node these values (node/this_node).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import google_crc32c

from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.state_machine.tables.registry import Form, Record, register


class ClusterSettings:
    """Values by name."""

    def __init__(self) -> None:
        self.values: dict[str, str] = {}
        self.thresholds = EncodingLimits(self.values)
        self.digest = 0
        """A number that differs when the content differs."""
        self.on_change: Callable[[], None] = lambda: None
        """Told when ``values`` may have changed."""

    def change(self, pairs: Sequence[bytes]) -> None:
        """Take names and values in turn; an empty value lets the settings of each node count again."""
        for name, value in zip(pairs[::2], pairs[1::2], strict=True):
            if value:
                self.values[name.decode()] = value.decode()
            else:
                self.values.pop(name.decode(), None)
        self._tell()

    def _tell(self) -> None:
        self.thresholds = EncodingLimits(self.values)
        self.digest = sum([int(google_crc32c.value(f"{name} {value}".encode())) for name, value in self.values.items()])
        self.on_change()

    def records(self) -> list[Record]:
        """Return names with their values."""
        return list(self.values.items())

    def load(self, record: Record) -> None:
        """Take a value of a snapshot."""
        name, value = record
        self.values[str(name)] = str(value)
        self._tell()

    def take(self, other: ClusterSettings) -> None:
        """Hold what another table holds."""
        self.values = other.values
        self._tell()


register(ClusterSettings, Form("settings of the cluster", 4, level=2))

"""What a node knows about the space on its own disk and on those of the other members.

cluster/disk_space keeps it up to date. It decides only which writes are admitted, never what an entry does.
"""

from __future__ import annotations

from dataclasses import dataclass

from msgspec import Struct


class DiskFigures(Struct, frozen=True):
    """The file system of a node's data directory, as it is sent in the status report."""

    free_bytes: int = 0
    total_bytes: int = 0
    needed_bytes: int = 0
    """How much the node will write before it can delete old log segments and snapshots."""


@dataclass(slots=True)
class DiskState:
    """The result of the last measurement."""

    figures: DiskFigures | None = None
    is_full: bool = False
    """Whether this node needs all its free space for the next snapshot and for deletes."""
    writes_refused_for: tuple[str, ...] = ()
    """The members because of whose full disks the leader refuses writes that add data; empty while it takes them."""
    needed_bytes: int = 0
    """The free space below which this node's disk is full."""
    appended_bytes_max: int | None = None
    """How far writes that add data may take the log's ``appended_bytes``; None while there is ample room."""

    @property
    def is_limited(self) -> bool:
        """Whether a write may have to be refused."""
        return self.appended_bytes_max is not None or bool(self.writes_refused_for)

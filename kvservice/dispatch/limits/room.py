"""Whether the disks and the memory have room for writes that add data.

Leaves to the caller: measuring the disks (cluster/disk_space), and evicting keys (dispatch/limits/maxmemory).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from kvservice.dispatch.limits.reserved_memory import ReservedMemory, bytes_of
from kvservice.dispatch.router import Router
from kvservice.dispatch.status import ReplicaStatus
from kvservice.errors import OutOfMemory
from kvservice.node.this_node import ThisNode
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args
from replication.wiring import unconnected

NO_DISK_SPACE: Final = "command not allowed when there is no disk space on {}; delete keys or enlarge the volume"


class Room:
    """The limits on disk space and ``maxmemory``, as the leader enforces them."""

    def __init__(
        self, this_node: ThisNode, status: ReplicaStatus, router: Router, reserved_memory: ReservedMemory
    ) -> None:
        self._this_node = this_node
        self._status = status
        self._router = router
        self._reserved_memory = reserved_memory
        self.make_room: Callable[[Sequence[Args], int], bool] = unconnected(lambda _commands, _bytes: True)
        """Evicts keys before some writes, given as commands or as a size; False if they must be refused as OOM.

        dispatch/limits/maxmemory replaces it once the state is loaded.
        """
        self.note_written: Callable[[bytes], None] = unconnected()
        """Records the use of keys by a follower's writes, which are given as RESP. It is replaced likewise."""
        self.evict_and_hold: Callable[[Session], bool] = unconnected(lambda _session: False)
        """Evicts keys if memory is above the limit. If it returns True, it holds the session until they are gone."""

    def refusal(self, commands: Sequence[Args] = (), size_bytes: int = 0) -> OutOfMemory | None:
        """Return why the disks or the memory have no room for writes that add data, given as commands or as a size."""
        if self._this_node.disk.is_limited and (error := self.refusal_for_disk(size_bytes or bytes_of(commands))):
            return error
        return OutOfMemory() if self._status.maxmemory and not self.make_room(commands, size_bytes) else None

    def refusal_for_disk(self, size_bytes: int = 0) -> OutOfMemory | None:
        """Return why the disks have no room for so much more data, after the writes that are admitted already."""
        disk = self._this_node.disk
        full = disk.writes_refused_for
        if not full and disk.appended_bytes_max is not None:
            size_bytes += max(self._status.node.bytes_pending, self._reserved_memory.size_bytes)
            if self._this_node.wal_stats.appended_bytes + size_bytes > disk.appended_bytes_max:
                full = (self._this_node.config.name,)
        return OutOfMemory(NO_DISK_SPACE.format(", ".join(full))) if full else None

    def reserve(self, size_bytes: int) -> bool:
        """Reserve memory for fast-path writes that are enqueued next; False if each must be checked alone. Hot path."""
        if self._reserved_memory.is_full or self.refusal((), size_bytes):
            return False
        self._reserved_memory.reserve(self._router.open_batch(), size_bytes)
        return True

    def update_limits(self) -> None:
        """Set the limits that this node enforces, after a change of the leader, the settings or the disks."""
        status = self._status
        is_forwarding = self._router.is_forwarding
        status.maxmemory = 0 if is_forwarding else self._this_node.budget.checked_maxmemory
        status.is_room_limited = not is_forwarding and (status.maxmemory > 0 or self._this_node.disk.is_limited)

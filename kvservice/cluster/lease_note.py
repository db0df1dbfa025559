"""The file that says that read leases are in use, so that the node honours its promises after a restart.

It is an empty file in the data directory. replication/lease_grants decides when it exists.

Guarantees: ``is_durable`` is true only while the file would survive a power failure. On a full disk the node takes no
part in leases, and otherwise keeps running.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Final

from kvservice.snapshots.scheduler import Scheduler
from persistence.data_dir import DataDir
from persistence.errors import DiskFailed, StorageError
from persistence.reserve import NO_SPACE

RETRY_SECONDS: Final = 1.0


class LeaseNoteFile:
    """Implements ``LeaseNote`` (replication/ports)."""

    def __init__(
        self,
        directory: DataDir,
        scheduler: Scheduler,
        spawn: Callable[[Coroutine[None, None, None]], None],
        on_failed: Callable[[StorageError], None],
    ) -> None:
        self.is_durable = False
        self._directory = directory
        self._scheduler = scheduler
        self._spawn = spawn
        self._on_failed = on_failed
        self._is_changing = False

    async def open(self, *, has_lost_data: bool) -> None:
        """Find the note of the last process, or replace one that may have been lost. Raises StorageError."""
        # A note that is found is written again, because its process may have been killed before it was durable.
        if has_lost_data or self._directory.had_lease_note:
            await self._scheduler.in_thread(self._directory.set_lease_note, exists=True)
            self.is_durable = True

    def write(self) -> None:
        """Begin to write the note, unless a change is under way."""
        self._begin(exists=True)

    def remove(self) -> None:
        """Begin to remove the note."""
        self._begin(exists=False)

    def _begin(self, *, exists: bool) -> None:
        if not self._is_changing:
            self._is_changing, self.is_durable = True, False
            self._spawn(self._change(exists=exists))

    async def _change(self, *, exists: bool) -> None:
        try:
            await self._scheduler.in_thread(self._directory.set_lease_note, exists=exists)
        except DiskFailed as error:
            if error.errno not in NO_SPACE:
                self._on_failed(error)
                return
            await self._scheduler.sleep(RETRY_SECONDS)
        else:
            self.is_durable = exists
        self._is_changing = False

"""The record of a running `redan import` that replays commands, and the number of evicted keys.

A replayed command must find the keys and fields that it found in Redis, even if their time has passed since. So nothing
expires while the record exists (``Clock.holds_expiry``). While a server is followed, the data is also read-only for all
but the import (state_machine/read_only). Only commands/internal/import_record changes the record. The leader
ends an import of files that has stopped renewing it (dispatch/leader/abandoned_import).

Evictions are counted here because the statistics of a node miss those of other leaders, and an import reports all.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from kvservice.state_machine.tables.registry import Record, TableFormat, checksum_of, register
from replication.wiring import unconnected

SILENT_SECONDS_MAX: Final = 15
"""Enough for the import to find a new leader. Keys and locks outlive a killed import by this long."""


class RunningImport(NamedTuple):
    """An import that has begun and not ended. Its process may have been killed."""

    importer: bytes
    """The random id of the one process that may continue it. Empty after a restore."""
    address: bytes
    """Of the server that it follows; empty for files."""
    source_id: bytes
    position: bytes
    """How much of the source the cluster has, in the importer's own notation. Empty if it cannot resume from here."""
    refused: int
    """How many keys and commands were not imported."""
    evicted_before: int
    """``ImportTable.evicted`` when it began."""


class ImportTable:
    """The running import, if there is one."""

    def __init__(self) -> None:
        self.running: RunningImport | None = None
        self.evicted = 0
        """Keys evicted since the cluster has reached feature level 5."""
        self.is_read_only = False
        """Whether a server is followed."""
        self.is_in_batch = False
        """Whether the import's own commands are running. Never true between two entries."""
        self.on_change: Callable[[], None] = unconnected()
        self.on_renewed: Callable[[], None] = unconnected()
        """Called whenever a record is stored, also an unchanged one."""

    def set(self, running: RunningImport | None) -> None:
        """Replace or remove the record."""
        self.running = running
        self.is_read_only = running is not None and bool(running.address)
        self.on_change()
        if running is not None:
            self.on_renewed()

    @property
    def refuses_writes(self) -> bool:
        """Whether the command that runs now must not change data."""
        return self.is_read_only and not self.is_in_batch

    @property
    def digest(self) -> int:
        """A checksum of the table's content."""
        return sum(map(checksum_of, self.records()))

    def records(self) -> list[Record]:
        """Return one record, or none while the table is empty."""
        return [[self.evicted, *(self.running or ())]] if self.evicted or self.running else []

    def load(self, record: Record) -> None:
        """Load the record of a snapshot."""
        match record:
            case [int()]:
                self.set(None)
            case [int(), bytes(), bytes(), bytes(), bytes(), int(), int()]:
                self.set(RunningImport(*record[1:]))
            case _:
                raise ValueError("invalid record of an import")
        self.evicted = record[0]

    def take(self, other: ImportTable) -> None:
        """Replace the content with that of another table."""
        self.evicted = other.evicted
        self.set(other.running)


register(ImportTable, TableFormat("running import", 17, level=5))

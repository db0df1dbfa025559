"""The last backups of the cluster, as `redan backup` has reported them: for the console and the alarm on their age.

Guarantees: every node has the same list. Times are the log's.
Leaves to the caller: that a target names no secret, and whether a backup is still there.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import google_crc32c

from kvservice.state_machine.tables.registry import Form, Record, register

BACKUPS_MAX: Final = 20
"""A screen of the console."""


class Backup(NamedTuple):
    """One snapshot in a target, and how far the log behind it is archived."""

    target: str
    snapshot_index: int
    size_bytes: int
    time_ms: int
    """When it was first reported."""
    log_index: int
    log_time_ms: int
    """When it was last reported."""


class BackupTable:
    """The backups that were reported last."""

    def __init__(self) -> None:
        self.backups: list[Backup] = []
        """The one that was reported last comes first."""

    def note(self, target: str, snapshot_index: int, size_bytes: int, log_index: int, now_ms: int) -> None:
        """Add a backup, or note that more log is archived behind a known one."""
        known = [backup for backup in self.backups if backup[:2] == (target, snapshot_index)]
        newest = Backup(target, snapshot_index, size_bytes, known[0].time_ms if known else now_ms, log_index, now_ms)
        self.backups = [newest, *(backup for backup in self.backups if backup not in known)][:BACKUPS_MAX]

    @property
    def digest(self) -> int:
        """A number that differs when the content differs."""
        return sum([int(google_crc32c.value(ascii(record).encode())) for record in self.records()])

    def records(self) -> list[Record]:
        """Return one record for each backup."""
        return [list(backup) for backup in self.backups]

    def load(self, record: Record) -> None:
        """Add a backup that a snapshot names."""
        match record:
            case [str(), int(), int(), int(), int(), int()]:
                self.backups.append(Backup(*record))
            case _:
                raise ValueError("no backup")

    def take(self, other: BackupTable) -> None:
        """Hold what another table holds."""
        self.backups = other.backups


register(BackupTable, Form("last backups", 12, level=2))

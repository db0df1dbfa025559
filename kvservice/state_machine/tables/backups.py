"""The cluster's most recent backups as `redan backup` reported them, for the console and the backup age alarm.

Guarantees: every node has the same list. All times are log timestamps.
Leaves to the caller: keeping secrets out of the target; reporting which backups were removed.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import google_crc32c

from kvservice.state_machine.tables.registry import Record, TableFormat, register

BACKUPS_MAX: Final = 20
"""As many as fit on one screen of the console."""


class Backup(NamedTuple):
    """One snapshot in a backup target, and how far the log after it is archived."""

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
        """Most recently reported first."""

    def note(self, target: str, snapshot_index: int, size_bytes: int, log_index: int, now_ms: int) -> None:
        """Add a backup, or record that more log is archived after a known one."""
        known = [backup for backup in self.backups if backup[:2] == (target, snapshot_index)]
        newest = Backup(target, snapshot_index, size_bytes, known[0].time_ms if known else now_ms, log_index, now_ms)
        self.backups = [newest, *(backup for backup in self.backups if backup not in known)][:BACKUPS_MAX]

    def before(self, target: str, snapshot_index: int) -> list[Backup]:
        """Return the backups in a target whose snapshots are older than one."""
        return [one for one in self.backups if one.target == target and one.snapshot_index < snapshot_index]

    def drop_before(self, target: str, snapshot_index: int) -> None:
        """Forget the backups that were removed from a target."""
        removed = self.before(target, snapshot_index)
        self.backups = [backup for backup in self.backups if backup not in removed]

    def set_back(self, _by_ms: int, to_ms: int) -> None:
        """Count later reports as made at ``to_ms``."""
        self.backups = [
            backup._replace(time_ms=min(backup.time_ms, to_ms), log_time_ms=min(backup.log_time_ms, to_ms))
            for backup in self.backups
        ]

    @property
    def digest(self) -> int:
        """A checksum of the table's content."""
        return sum([int(google_crc32c.value(ascii(record).encode())) for record in self.records()])

    def records(self) -> list[Record]:
        """Return one record for each backup."""
        return [list(backup) for backup in self.backups]

    def load(self, record: Record) -> None:
        """Load one record of a snapshot."""
        match record:
            case [str(), int(), int(), int(), int(), int()]:
                self.backups.append(Backup(*record))
            case _:
                raise ValueError("no backup")

    def take(self, other: BackupTable) -> None:
        """Replace the content with that of another table."""
        self.backups = other.backups


register(BackupTable, TableFormat("last backups", 12, level=2))

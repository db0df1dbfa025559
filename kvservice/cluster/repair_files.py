"""The files that containment and repair keep in the data directory.

Layout:

    CONTAINMENT      JSON: a `Record`; absent on a node that runs and serves
    repair/          the snapshot of another node, until it is installed
    diverged/<n>/    the snapshots that the node had before its repair number n; never deleted here

Order of an installation: the record names the new snapshot → the old ones are moved away → the new one is moved in →
the name is removed from the record. A start that finds the name finishes these steps before it reads any snapshot.

Guarantees: after a crash at any point the node starts from its old snapshots or from the new one, never from a mixture.
The log is not touched. A record that cannot be read counts as that of a contained node.
Leaves to the caller: that the log is durable up to the new snapshot, and that no snapshot is being taken meanwhile.
Every function here blocks, and raises DiskFailed.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from msgspec import Struct, json
from msgspec.structs import replace

from persistence.data_dir import DataDir
from persistence.disk import Disk, read_file, write_file_atomically
from persistence.snapshot import list_snapshots
from replication.ports import CrashPoint
from replication.snapshot_receiver import remove_partial_snapshots

RECORD: Final = "CONTAINMENT"
RECORD_BYTES_MAX: Final = 4096
RECEIVED: Final = "repair"
KEPT: Final = "diverged"


class Installation(Struct, frozen=True):
    """A received snapshot that is replacing the node's own snapshots."""

    name: str
    replaces_up_to: int
    """The highest index of a snapshot to replace. One that the leader sends meanwhile is newer, and stays."""
    kept_in: str
    """The directory below KEPT for the old ones."""


class Record(Struct, frozen=True, omit_defaults=True):
    """The containment state that survives a restart."""

    is_contained: bool = False
    answered_no_write: bool = False
    """No write was acknowledged since the digest last matched a majority. Set only when no more can be."""
    last_index: int = 0
    """The last log index at a clean stop. It reveals a run in between by an earlier version, which ignores this file.
    """
    installation: Installation | None = None


class RepairFiles:
    """Reads and writes the containment record and the repair snapshots of one data directory."""

    def __init__(self, directory: DataDir, disk: Disk, crash_point: CrashPoint) -> None:
        self.record = Record()
        """The record that is on disk."""
        self.received = directory.path / RECEIVED
        self._directory = directory
        self._disk = disk
        self._crash_point = crash_point

    def open(self) -> Record:
        """Finish an interrupted installation; return the record of the previous run."""
        disk, path = self._disk, self._directory.path
        if RECORD not in disk.listdir(path):
            return self.record
        try:
            found = json.decode(read_file(disk, path / RECORD, RECORD_BYTES_MAX), type=Record)
        except ValueError:
            found = Record(is_contained=True)
        self.record = found
        if found.installation is not None:
            self._finish(found.installation)
        if found.is_contained:
            self.clear_received()
            remove_partial_snapshots(self.received, disk)
        else:
            # Clear the record: this run will acknowledge writes, and may be killed before it can record that.
            self.write(Record())
        return found

    def write(self, record: Record) -> None:
        """Replace the record, durably."""
        if record == self.record:
            return
        path = self._directory.path / RECORD
        if record == Record():
            self._disk.unlink(path)
            self._disk.fsync_dir(path.parent)
        else:
            write_file_atomically(self._disk, path, json.encode(record) + b"\n")
        self.record = record

    def clear_received(self) -> None:
        """Create the directory for a received snapshot, and empty it of earlier attempts."""
        self._disk.make_dirs(self.received)
        for file in list_snapshots(self.received, self._disk):
            self._disk.unlink(file.path)

    def install(self, name: str, replaces_up_to: int) -> Path:
        """Replace the node's snapshots with a received one; return the directory that now holds the old ones."""
        disk, kept = self._disk, self._directory.path / KEPT
        disk.make_dirs(kept)
        number = 1 + max([int(each) for each in disk.listdir(kept) if each.isdecimal()], default=0)
        installation = Installation(name, replaces_up_to, str(number))
        self.write(Record(is_contained=True, installation=installation))
        self._crash_point("repair-decided")
        return self._finish(installation)

    def _finish(self, installation: Installation) -> Path:
        disk, snapshots = self._disk, self._directory.snapshots
        kept = self._directory.path / KEPT / installation.kept_in
        disk.make_dirs(self.received)
        # If the received file is gone, an earlier run has already moved it into place.
        if installation.name in disk.listdir(self.received):
            disk.make_dirs(kept)
            for file in list_snapshots(snapshots, disk):
                if file.last_index <= installation.replaces_up_to:
                    disk.rename(file.path, kept / file.path.name)
                    self._crash_point("repair-moved")
            for directory in (kept, kept.parent, self._directory.path, snapshots):
                disk.fsync_dir(directory)
            disk.rename(self.received / installation.name, snapshots / installation.name)
            self._crash_point("repair-installed")
        disk.fsync_dir(snapshots)
        disk.fsync_dir(self.received)
        self.write(replace(self.record, installation=None))
        return kept

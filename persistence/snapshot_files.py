"""The snapshot files of a directory: lists them, removes unfinished ones, and keeps the newest.

Guarantees: only files named like snapshots are touched, and the newest snapshots are never removed.
Leaves to the caller: verifying their content (`persistence.snapshot`).
"""

from collections.abc import Container
from pathlib import Path
from typing import NamedTuple

from persistence.disk import Disk

TEMPORARY_SUFFIX = ".snap.tmp"
_SUFFIX = ".snap"


class SnapshotFile(NamedTuple):
    """A snapshot file, with the numbers in its name."""

    path: Path
    last_index: int
    last_term: int


def snapshot_path(directory: Path, last_index: int, last_term: int) -> Path:
    """Return the path of a snapshot."""
    return directory / f"{last_index:016x}-{last_term:016x}{_SUFFIX}"


def list_snapshots(directory: Path, disk: Disk) -> list[SnapshotFile]:
    """Return the snapshots of a directory by their names, the newest first; other names are left alone."""
    found = []
    for name in disk.listdir(directory):
        stem = name.removesuffix(_SUFFIX)
        last_index, _, last_term = stem.partition("-")
        if stem != name and len(last_index) == len(last_term) == 16 and not stem.strip("0123456789abcdef-"):
            found.append(SnapshotFile(directory / name, int(last_index, 16), int(last_term, 16)))
    return sorted(found, key=lambda snapshot: (snapshot.last_index, snapshot.last_term), reverse=True)


def remove_temporaries(directory: Path, disk: Disk) -> int:
    """Remove what unfinished snapshots left behind; returns how many. Raises `DiskFailed`."""
    leftovers = [name for name in disk.listdir(directory) if name.endswith(TEMPORARY_SUFFIX)]
    for name in leftovers:
        disk.unlink(directory / name)
    return len(leftovers)


def purge_snapshots(
    directory: Path, disk: Disk, *, applied_index: int, log_base_index: int, keep: int = 2, early: Container[int] = ()
) -> int:
    """Remove superseded snapshots; return the index before which the others need no log. Raises `DiskFailed`.

    A snapshot is superseded by ``keep`` newer ones, or by one if the log, which has the entries after
    ``log_base_index``, does not reach back to it. One beyond ``applied_index`` is yet to be loaded, and does not count.

    Those with an index in ``early`` only shorten a restart. They supersede no regular snapshot, and any newer one
    supersedes them. That does not apply if only one is kept, or if the state could not be rebuilt without them.
    """
    assert keep >= 1, "the last snapshot may be all there is"
    snapshots = [file for file in list_snapshots(directory, disk) if file.last_index <= applied_index]
    regular = [file for file in snapshots if file.last_index not in early]
    if keep == 1 or (regular[0].last_index if regular else 0) < log_base_index:
        regular = snapshots
    kept = regular[:1] + [file for file in regular[1:keep] if file.last_index + 1 >= log_base_index]
    superseded = [file for file in snapshots[1:] if file not in kept]
    for snapshot in reversed(superseded):
        disk.unlink(snapshot.path)
    if superseded:
        disk.fsync_dir(directory)
    if len(kept) > 1:
        return kept[-1].last_index + 1
    if kept and (keep == 1 or kept[0].last_index <= log_base_index):
        # The entry at this index stays: its term tells recovery whether the later ones belong to the snapshot.
        return kept[0].last_index
    # The log from its beginning stands in for a first snapshot that is damaged.
    return 0

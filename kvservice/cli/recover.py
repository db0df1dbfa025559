"""`redan recover`: turns a surviving node into a single-node cluster after the majority is permanently lost.

Order: lock the directory, check the log and snapshots, and print what was found. If they are damaged, or ``damaged/``
    has more, rebuild them from what is intact (cluster/intact_data). Then append a configuration with only this node,
    in a new term, and give the directory a new cluster id.

Guarantees: nothing changes without ``--yes``, except that a torn tail is truncated, as at any start. Nothing is
    deleted. The node's whole intact log is kept, including entries not known to be committed. The new cluster id keeps
    the lost members out if they come back. With ``--at``, nothing changes unless the directory is still at that
    recovery point, so a script can safely repeat the command.
Leaves to the caller: making sure that the other members are gone. Acknowledged writes that never reached this node are
    lost.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from kvservice.cli.complaint import complain
from kvservice.cli.exit_codes import EXIT_CLEAN, EXIT_DATA_DIRECTORY, EXIT_FAILURE, EXIT_USAGE
from kvservice.cluster import cluster_meta as meta_format
from kvservice.cluster.cluster_meta import ClusterMeta, recovery_point
from kvservice.cluster.index_offset import restored_cluster_id
from kvservice.cluster.intact_data import IntactSpan, find_intact_data, new_label
from kvservice.settings.printable import printable
from persistence.data_dir import DAMAGED, DataDir, read_meta
from persistence.disk import RealDisk
from persistence.errors import Damaged, DataDirInUse, DiskFailed, StorageError
from persistence.snapshot import SnapshotReader, newest_valid
from persistence.snapshot_files import TEMPORARY_SUFFIX
from persistence.wal import Wal, WalOptions
from replication.core import membership
from replication.core.membership import Configuration
from replication.core.messages import Entry, EntryKind, HardState
from replication.salvage import salvage
from replication.storage import LogEnd, Storage

TOKEN: Final = 1


class Found(NamedTuple):
    """The state found in the data directory."""

    end: LogEnd
    snapshot_index: int
    stamp_ms: int
    members: Configuration


def recover_command(path: Path, name: str, *, is_confirmed: bool, point: str = "") -> int:
    """Run the command; return its exit code."""
    disk = RealDisk()
    without_meta = f"`redan restore {path} --data-dir NEW --name {name}` uses what is intact, and needs no META"
    try:
        try:
            meta = read_meta(path, disk)
            cluster_meta = meta_format.decode(meta.cluster_meta) if meta and meta.cluster_meta else None
        except (Damaged, ValueError) as error:
            complain(f"{path}/META is damaged: {error.reason if isinstance(error, Damaged) else error}; {without_meta}")
            return EXIT_DATA_DIRECTORY
        if meta is None or cluster_meta is None:
            if best := find_intact_data(path, disk, None).best:
                complain(f"{path}/META names no cluster, but there is data in {_files_of(best)}; {without_meta}")
            else:
                complain(f"{path}: no node of a cluster has used this directory")
            return EXIT_FAILURE
        if meta.identity != name.encode():
            complain(f"{path} belongs to the node {meta.identity.decode(errors='replace')}")
            return EXIT_USAGE
        try:
            directory = DataDir.open(path, disk, identity=meta.identity, make_salt=lambda: meta.salt)
        except DataDirInUse:
            # A pod cannot be stopped for a look at its volume.
            if (intact := find_intact_data(path, disk, meta.salt)).best:
                _describe(_found_in(intact.best, cluster_meta), intact.loss, cluster_meta, name)
            raise
        with directory:
            return _recover(directory, disk, name, point, is_confirmed=is_confirmed)
    except (StorageError, OSError) as error:
        complain(error)
        return EXIT_FAILURE if isinstance(error, DiskFailed | OSError) else EXIT_DATA_DIRECTORY


def _recover(directory: DataDir, disk: RealDisk, name: str, point: str, *, is_confirmed: bool) -> int:
    cluster_meta = meta_format.decode(directory.cluster_meta)
    # A crash may have interrupted a move to damaged/.
    for folder in (directory.wal, directory.snapshots):
        disk.make_dirs(folder)
    found = None
    try:
        with _opened(directory, disk, cluster_meta) as (_, found):
            pass
    except Damaged as damage:
        print(printable(f"{damage.file} is damaged at offset {damage.offset}: {damage.reason}"))
    needs_rebuild, loss = False, ""
    if found is None or not found.end.last_index or found.end.hard_state.quarantined or cluster_meta.is_quarantined:
        intact = find_intact_data(directory.path, disk, directory.salt)
        best, loss = intact.best, intact.loss
        if best is None:
            complain(f"{directory.path} has no data to recover: {loss or 'it is empty'}; use another node or a backup")
            return EXIT_DATA_DIRECTORY
        if found is None or best.log.path != directory.wal:
            found, needs_rebuild = _found_in(best, cluster_meta), True
            print(printable(f"the data is rebuilt from {_files_of(best)}; the present files are kept in {DAMAGED}/"))
    _describe(found, loss, cluster_meta, name)
    if point and not _is_at(point, found, cluster_meta, name):
        complain(f"nothing was changed: the directory is not at the recovery point {point}")
        return EXIT_USAGE
    if not is_confirmed:
        complain("nothing was changed; add --yes to do it")
        return EXIT_USAGE
    if needs_rebuild:
        _rebuild(directory, disk, cluster_meta, found.end.last_index)
    with _opened(directory, disk, cluster_meta) as (storage, found):
        alone = Configuration((name,), addresses={name: found.members.addresses.get(name, "")})
        _append(storage, found, name, alone)
        storage.wal.close()
    cluster_id = restored_cluster_id()
    renewed = cluster_meta._replace(
        cluster_id=cluster_id, founders={name: directory.salt.hex()}, is_quarantined=False, latest=alone
    )
    directory.write_cluster_meta(meta_format.encode(renewed), log_created=True)
    print(f"{name} is a cluster of one now, with the identity {cluster_id}; start it, and let new nodes join it")
    return EXIT_CLEAN


@contextmanager
def _opened(directory: DataDir, disk: RealDisk, cluster_meta: ClusterMeta) -> Iterator[tuple[Storage, Found]]:
    """Open the log and find the newest snapshot, as a starting node does. Raises StorageError."""
    wal, _ = Wal.open(directory.wal, disk, WalOptions(), salt=directory.salt, must_exist=directory.log_created)
    try:
        choice = newest_valid(directory.snapshots, disk, log_first_index=wal.first_index)
        index = term = stamp_ms = 0
        members = cluster_meta.configuration
        if choice.newest is not None:
            with SnapshotReader.open(choice.newest.path, disk) as reader:
                index, term, stamp_ms = reader.meta.last_index, reader.meta.last_term, reader.meta.stamp_ms
                if reader.meta.configuration and index > cluster_meta.index:
                    members = membership.decode(reader.meta.configuration)
        storage = Storage(wal)
        end = storage.recover(index, term)
        if end.configurations:
            members = membership.decode(end.configurations[-1].payload)
        yield storage, Found(end, index, end.last_stamp_ms or stamp_ms, members)
    finally:
        wal.close(seal=False)


def _files_of(span: IntactSpan) -> str:
    return " and ".join(str(path) for path in (span.snapshot_file, span.entries and span.log.path) if path)


def _found_in(span: IntactSpan, cluster_meta: ClusterMeta) -> Found:
    """Return what a directory will hold once it is rebuilt from a span, for describing it."""
    committed = min(span.last_index, max(span.log.commit_index, span.snapshot.last_index))
    hard_state = HardState(span.last_term, "", span.log.is_quarantined and bool(span.log.ranges))
    end = LogEnd(span.last_index, span.last_term, hard_state, commit_index=committed)
    return Found(end, span.snapshot.last_index, span.snapshot.stamp_ms, cluster_meta.latest)


def _rebuild(directory: DataDir, disk: RealDisk, cluster_meta: ClusterMeta, last_index: int) -> None:
    """Move the log and the snapshots aside, and copy back what is intact. Raises StorageError, OSError.

    The directory stays in quarantine, so after an interruption no node serves the part, and the next run starts over.
    """
    term = max(cluster_meta.term, salvage(directory.wal, disk).hard_state.term)
    quarantined = cluster_meta._replace(is_quarantined=True, term=term)
    directory.write_cluster_meta(meta_format.encode(quarantined), log_created=False)
    directory.set_aside(["wal", "snapshots"], new_label(directory.path, disk))
    span = find_intact_data(directory.path, disk, directory.salt).best
    if span is None or span.last_index != last_index:
        raise Damaged(str(directory.path / DAMAGED), 0, "files that were intact a moment ago cannot be read")
    if span.snapshot_file is not None:
        copy = directory.snapshots / span.snapshot_file.name
        temporary = copy.with_suffix(TEMPORARY_SUFFIX)
        shutil.copy(span.snapshot_file, temporary)
        with temporary.open("rb") as file:
            os.fsync(file.fileno())
        disk.rename(temporary, copy)
        disk.fsync_dir(directory.snapshots)
    wal, _ = Wal.open(directory.wal, disk, WalOptions(), salt=directory.salt)
    try:
        storage = Storage(wal)
        if span.snapshot_file is not None:
            storage.restart(span.snapshot.last_index, span.snapshot.last_term)
        storage.append(HardState(max(term, span.last_term), "", quarantined=True), [], 0, TOKEN)
        wal.write_queued()
        for batch in span.batches():
            for entry in batch:
                storage.append(None, [entry], 0, TOKEN)
            wal.write_queued()
        wal.close()
    finally:
        wal.close(seal=False)


def _is_at(point: str, found: Found, cluster_meta: ClusterMeta, name: str) -> bool:
    """Return whether the log ends at a recovery point, apart from what interrupted recoveries have appended."""
    index = found.end.last_index
    for entry in reversed(found.end.configurations):
        if point == recovery_point(name, cluster_meta.cluster_id, index):
            break
        if entry.index == index and membership.decode(entry.payload).members == (name,):
            index -= 1
    return point == recovery_point(name, cluster_meta.cluster_id, index)


def _describe(found: Found, loss: str, cluster_meta: ClusterMeta, name: str) -> None:
    end = found.end
    print(printable(f"cluster {cluster_meta.cluster_id}, members {', '.join(found.members.members)}; this is {name}"))
    print(f"snapshot of entry {found.snapshot_index}, log up to entry {end.last_index} of term {end.last_term}")
    print(printable(f"recovery point {recovery_point(name, cluster_meta.cluster_id, end.last_index)}"))
    uncertain = end.last_index - end.commit_index
    if uncertain:
        print(
            f"the last {uncertain} entries are not known here to have been committed; they are kept, so writes may "
            "appear that nobody was told about"
        )
    if loss:
        print(f"{loss}; those writes are lost, unless another node or a backup has them")
    print("what other members acknowledged and this node never got is lost")
    if end.hard_state.quarantined:
        print("this node was in quarantine: its disk had lost entries that it had acknowledged, and they are lost too")


def _append(storage: Storage, found: Found, name: str, alone: Configuration) -> None:
    """Append the new configuration as committed, since this node is its only voter. Raises StorageError."""
    end = found.end
    term = max(end.hard_state.term, end.last_term) + 1
    entry = Entry(term, end.last_index + 1, EntryKind.CONFIGURATION, found.stamp_ms, membership.encode(alone))
    hard_state = replace(end.hard_state, term=term, vote=name, quarantined=False)
    storage.append(hard_state, [entry], entry.index, TOKEN)
    storage.wal.write_queued()

"""`redan recover`: turns a surviving node into a single-node cluster after the majority is permanently lost.

Order: lock the directory, check the log and snapshots, and print what was found. Then append a configuration with only
    this node, in a new term, and give the directory a new cluster id.

Guarantees: nothing changes without ``--yes`` or if anything is damaged, except that a torn tail is truncated, as at any
    start. The node's whole log is kept, including entries not known to be committed. The new cluster id keeps the lost
    members out if they come back. With ``--at``, nothing changes unless the directory is still at that recovery point,
    so a script can safely repeat the command.
Leaves to the caller: making sure that the other members are gone. Acknowledged writes that never reached this node are
    lost.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final, NamedTuple

from kvservice.cli.complaint import complain
from kvservice.cli.settings import EXIT_CLEAN, EXIT_DATA_DIRECTORY, EXIT_FAILURE, EXIT_USAGE
from kvservice.cluster import cluster_meta as meta_format
from kvservice.cluster.cluster_meta import ClusterMeta, recovery_point
from kvservice.settings.printable import printable
from persistence.data_dir import SALT_BYTES, DataDir, read_meta
from persistence.disk import RealDisk
from persistence.errors import DiskFailed, StorageError
from persistence.snapshot import SnapshotReader, newest_valid
from persistence.wal import Wal, WalOptions
from replication.core import membership
from replication.core.membership import Configuration
from replication.core.messages import Entry, EntryKind
from replication.storage import LogEnd, Storage

TOKEN: Final = 1


class Found(NamedTuple):
    """The state found in the data directory."""

    wal: Wal
    storage: Storage
    end: LogEnd
    snapshot_index: int
    stamp_ms: int
    members: Configuration


def recover_command(path: Path, name: str, *, is_confirmed: bool, point: str = "") -> int:
    """Run the command; return its exit code."""
    disk = RealDisk()
    try:
        meta = read_meta(path, disk)
        if meta is None or not meta.cluster_meta:
            complain(f"{path}: no node of a cluster has used this directory")
            return EXIT_FAILURE
        if meta.identity != name.encode():
            complain(f"{path} belongs to the node {meta.identity.decode(errors='replace')}")
            return EXIT_USAGE
        with DataDir.open(path, disk, identity=meta.identity, make_salt=lambda: meta.salt) as directory:
            return _recover(directory, disk, name, point, is_confirmed=is_confirmed)
    except StorageError as error:
        complain(error)
        return EXIT_FAILURE if isinstance(error, DiskFailed) else EXIT_DATA_DIRECTORY


def _recover(directory: DataDir, disk: RealDisk, name: str, point: str, *, is_confirmed: bool) -> int:
    try:
        cluster_meta = meta_format.decode(directory.cluster_meta)
    except ValueError as error:
        complain(f"{directory.path}/META: {error}")
        return EXIT_DATA_DIRECTORY
    found = _read(directory, disk, cluster_meta)
    is_done = False
    try:
        _describe(found, cluster_meta, name)
        if point and not _is_at(point, found, cluster_meta, name):
            complain(f"nothing was changed: the directory is not at the recovery point {point}")
            return EXIT_USAGE
        if not is_confirmed:
            complain("nothing was changed; add --yes to do it")
            return EXIT_USAGE
        alone = Configuration((name,), addresses={name: found.members.addresses.get(name, "")})
        _append(found, name, alone)
        is_done = True
    finally:
        found.wal.close(seal=is_done)
    cluster_id = os.urandom(SALT_BYTES).hex()
    renewed = cluster_meta._replace(
        cluster_id=cluster_id, founders={name: directory.salt.hex()}, is_quarantined=False, latest=alone
    )
    directory.write_cluster_meta(meta_format.encode(renewed))
    print(f"{name} is a cluster of one now, with the identity {cluster_id}; start it, and let new nodes join it")
    return EXIT_CLEAN


def _read(directory: DataDir, disk: RealDisk, cluster_meta: ClusterMeta) -> Found:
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
    except BaseException:
        wal.close(seal=False)
        raise
    if end.configurations:
        members = membership.decode(end.configurations[-1].payload)
    return Found(wal, storage, end, index, max(stamp_ms, end.last_stamp_ms), members)


def _is_at(point: str, found: Found, cluster_meta: ClusterMeta, name: str) -> bool:
    """Return whether the log ends at a recovery point, apart from what interrupted recoveries have appended."""
    index = found.end.last_index
    for entry in reversed(found.end.configurations):
        if point == recovery_point(name, cluster_meta.cluster_id, index):
            break
        if entry.index == index and membership.decode(entry.payload).members == (name,):
            index -= 1
    return point == recovery_point(name, cluster_meta.cluster_id, index)


def _describe(found: Found, cluster_meta: ClusterMeta, name: str) -> None:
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
    print("what other members acknowledged and this node never got is lost")
    if end.hard_state.quarantined or cluster_meta.is_quarantined:
        print("this node was in quarantine: its disk had lost entries that it had acknowledged, and they are lost too")


def _append(found: Found, name: str, alone: Configuration) -> None:
    """Append the new configuration as committed, since this node is its only voter. Raises StorageError."""
    end = found.end
    term = max(end.hard_state.term, end.last_term) + 1
    entry = Entry(term, end.last_index + 1, EntryKind.CONFIGURATION, found.stamp_ms, membership.encode(alone))
    hard_state = end.hard_state._replace(term=term, vote=name, quarantined=False)
    found.storage.append(hard_state, [entry], entry.index, TOKEN)
    found.wal.write_queued()

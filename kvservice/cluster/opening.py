"""Opens a locked data directory: finds out which cluster it belongs to, and builds the Raft core from its contents.

``cluster_meta_of`` distinguishes four cases:

A. The directory has cluster metadata: the node is restarting.
B. It has a log but no metadata: version 0.1 wrote it, and it is a single-node cluster.
C. It has only a snapshot: an operator put a backup there, and this node founds a single-node cluster from it.
D. It is empty: cluster/bootstrap decides.

In each case, cluster/founding may keep the node from serving as a cluster of its own.

If ``open_group`` finds damage and the node knows other members that can restore its data, it moves the unreadable files
aside and starts empty, in quarantine. If it knows no other member, it raises the error and guesses nothing. A damaged
snapshot that an older snapshot and the log can replace is just moved aside.

Guarantees: the cluster metadata, and after damage the quarantine, are durable before anything else is done. Nothing is
deleted or overwritten, and cluster/intact_data reads what was moved aside if no other member can restore it.
Leaves to the caller: answering other nodes meanwhile (cluster/peer_plane), and the exit code.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Sequence
from math import inf
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

from msgspec.structs import replace

from kvservice.cluster import cluster_meta as meta_format
from kvservice.cluster.bootstrap import BootstrapRefused, bootstrap, come_back, join, last_incarnation
from kvservice.cluster.cluster_meta import ClusterMeta
from kvservice.cluster.founding import (
    CLAIM_SECONDS,
    Claims,
    is_abandoned,
    leave_abandoned,
    refuse_beside_own_data,
    refuse_other_members,
    starts_alone,
)
from kvservice.cluster.index_offset import restored_cluster_id
from kvservice.cluster.intact_data import new_label, set_aside_data
from kvservice.cluster.peer_plane import PeerPlane
from kvservice.cluster.rescued import list_rescues
from kvservice.node.memory_budget import MemoryBudget
from kvservice.observability.logs import Event, Log
from kvservice.settings.config import Config
from kvservice.snapshots import replay as recovery
from kvservice.snapshots.scheduler import EVENT_LOOP, Scheduler
from kvservice.state_machine.machine import Machine
from persistence.data_dir import SALT_BYTES, DataDir, Founding, set_aside
from persistence.disk import Disk
from persistence.errors import Damaged
from persistence.segment import list_segments
from persistence.snapshot import list_snapshots
from persistence.wal import Wal
from replication.core import membership
from replication.core.membership import Configuration
from replication.core.raft import Raft
from replication.core.settings import TICK_MS, Settings
from replication.follower_lease_node import FollowerLeaseNode
from replication.leased_node import LeasedNode
from replication.node import Node
from replication.salvage import salvage
from replication.snapshot_receiver import remove_partial_snapshots
from replication.storage import LogEnd, Storage

REPAIRS_MAX: Final = 3
"""META, log and snapshots may each turn out to be damaged. A fourth failure points to a bug."""
NODE_CLASSES: Final[dict[str, type[Node]]] = {"lease": LeasedNode, "follower-lease": FollowerLeaseNode}
"""The read modes that need more of the Raft driver than ``Node`` has."""

log = Log("cluster")


class Opening(NamedTuple):
    """The inputs for opening a directory. The simulator overrides the fields that have defaults."""

    config: Config
    directory: DataDir
    disk: Disk
    settings: Settings
    scheduler: Scheduler = EVENT_LOOP
    random_below: Callable[[int], int] | None = None
    new_storage: Callable[[Wal], Storage] = Storage


class Opened(NamedTuple):
    """The parts from which the Raft node is built."""

    wal: Wal
    storage: Storage
    end: LogEnd
    raft: Raft
    cluster_meta: ClusterMeta


def open_directory(config: Config, disk: Disk) -> tuple[DataDir, bool]:
    """Lock the directory, or create it; also return whether this start or an earlier one has put its data aside.

    Raises StorageError, and BootstrapRefused if it is another node's.
    """
    is_unreadable = False
    try:
        directory = _open(config, disk)
    except Damaged as damage:
        if starts_alone(config):
            _refuse_damage(damage, config, disk)
        # Without META it is unknown what this node has acknowledged, so treat the disk as lost.
        moved = set_aside(config.data_dir, disk, ["META", "wal", "snapshots"], new_label(config.data_dir, disk))
        log.error(Event.DAMAGE_SET_ASIDE, error=str(damage), moved=", ".join(map(str, moved)))
        directory = _open(config, disk)
        is_unreadable = True
    if directory.identity != config.name.encode():
        owner = directory.identity.decode(errors="backslashreplace")
        directory.close()
        raise BootstrapRefused(
            f"{config.data_dir} belongs to the node {owner}, and this one is named {config.name}: a node keeps its name"
        )
    try:
        if (found := stored_cluster_meta(directory)) is not None and is_abandoned(directory, found):
            leave_abandoned(directory)
    except BaseException:
        directory.close()
        raise
    for rescue in list_rescues(directory.path, disk)[:1]:
        advice = rescue.advice(config)
        log.warning(Event.DATA_RESCUED, directory=str(rescue.folder), index=rescue.last_index, advice=advice)
    # A restart must not forget the damage, or the node would found an empty cluster with others that have lost theirs.
    return directory, is_unreadable or bool(set_aside_data(directory.path, disk))


def _open(config: Config, disk: Disk) -> DataDir:
    return DataDir.open(config.data_dir, disk, identity=config.name.encode(), make_salt=lambda: os.urandom(SALT_BYTES))


def _refuse_damage(damage: Damaged, config: Config, disk: Disk) -> NoReturn:
    """Raise the error of a node that no other can repair. If it has saved its keys, they are the better remedy."""
    if rescues := list_rescues(config.data_dir, disk):
        remedy = f"the node saved its keys when its log was deleted: {rescues[0].advice(config)}"
        raise Damaged(damage.file, damage.offset, damage.reason, remedy) from damage
    raise damage


def stored_cluster_meta(directory: DataDir) -> ClusterMeta | None:
    """Return the cluster metadata stored in a directory, if any. Raises Damaged."""
    if not directory.cluster_meta:
        return None
    try:
        return meta_format.decode(directory.cluster_meta)
    except ValueError as error:
        raise Damaged(str(directory.path / "META"), 0, str(error)) from error


def has_data(directory: DataDir, disk: Disk) -> bool:
    """Return whether a node has entered a cluster on this directory, or a snapshot was put there."""
    return bool(directory.cluster_meta or directory.log_created or list_snapshots(directory.snapshots, disk))


async def cluster_meta_of(
    config: Config, directory: DataDir, disk: Disk, plane: PeerPlane, claims: Claims
) -> ClusterMeta:
    """Return this node's cluster metadata, creating it durably if needed. Raises BootstrapRefused, StorageError."""
    found = stored_cluster_meta(directory)
    if found is not None and not is_abandoned(directory, found):
        refuse_other_members(config, directory, found)
        claims.voters_before_start = len(found.latest.voters)
        members = ", ".join((found.latest if found.latest.members else found.configuration).members)
        log.info(Event.CLUSTER_ENTERED, how="came back", cluster=found.cluster_id, members=members)
        return found
    newcomer = plane.newcomer()
    alone = Configuration((config.name,), addresses={config.name: newcomer.peer_address})
    directory_id = directory.salt.hex()
    if found is not None:
        newcomer = newcomer._replace(may_found=False)
    snapshots = await asyncio.to_thread(list_snapshots, directory.snapshots, disk)
    rescues = await asyncio.to_thread(list_rescues, directory.path, disk)
    if found is None and (directory.log_created or list_segments(directory.wal, disk)[0]):
        how, cluster_meta = "took over the data of version 0.1", ClusterMeta(directory_id, alone)
        refuse_other_members(config, directory, cluster_meta)
    elif snapshots:
        how = "founded it on a snapshot"
        cluster_meta = ClusterMeta(restored_cluster_id(), alone, snapshots[0].last_index)
        refuse_other_members(config, directory, cluster_meta)
        refuse_beside_own_data(config, rescues, cluster_meta.index, has_damage=not plane.may_found)
    elif config.join:
        how, cluster_meta = "joins", await join(newcomer, [str(address) for address in config.join], plane.peers)
    elif not starts_alone(config):
        how, cluster_meta = "founded it", await bootstrap(newcomer, plane.first, plane.peers)
    else:
        is_new_on_loopback = plane.is_on_loopback and plane.may_found and not rescues
        seconds = inf if found is not None else 0 if is_new_on_loopback else CLAIM_SECONDS
        returned = await claims.answer(
            lambda claim: come_back(newcomer, claim.sender, claim.peer_address, plane.peers), seconds
        )
        if returned is None:
            refuse_beside_own_data(config, rescues, 0, has_damage=not plane.may_found)
            await asyncio.to_thread(directory.write_founding, Founding(directory_id))
        how, cluster_meta = "founded it", returned or await bootstrap(newcomer, plane.first, plane.peers)
    if cluster_meta.is_quarantined:
        # A new directory numbers its first start by the wall clock. If that is behind the lost directory's last start,
        # the members would refuse this process as an earlier one.
        last = await last_incarnation(newcomer, cluster_meta.configuration, plane.peers)
        if last >= plane.identity.incarnation:
            plane.identity.incarnation = await asyncio.to_thread(directory.count_start, last + 1)
    cluster_meta = cluster_meta._replace(latest=cluster_meta.configuration)
    has_log = found is None and directory.log_created
    await asyncio.to_thread(directory.write_cluster_meta, meta_format.encode(cluster_meta), log_created=has_log)
    if found is not None:
        await asyncio.to_thread(directory.write_founding, Founding())
    log.info(
        Event.CLUSTER_ENTERED,
        how="comes back without its data" if cluster_meta.is_quarantined and not config.join else how,
        cluster=cluster_meta.cluster_id,
        members=", ".join(cluster_meta.configuration.members),
    )
    return cluster_meta


async def open_group(
    opening: Opening, new_machine: Callable[[], Machine], cluster_meta: ClusterMeta
) -> tuple[Opened, Machine]:
    """Read the directory; return its contents and the state machine that the snapshot was loaded into.

    Raises Damaged if no other member can replace the damaged data, and other storage errors.
    """
    for _ in range(REPAIRS_MAX):
        machine = new_machine()
        try:
            return await _read_group(opening, machine, cluster_meta), machine
        except Damaged as damage:
            cluster_meta = await _begin_anew(opening, cluster_meta, damage)
    machine = new_machine()
    return await _read_group(opening, machine, cluster_meta), machine


async def _read_group(opening: Opening, machine: Machine, cluster_meta: ClusterMeta) -> Opened:
    config, directory, disk, scheduler = opening.config, opening.directory, opening.disk, opening.scheduler
    must_exist = directory.log_created
    wal = await recovery.open_log(directory.wal, disk, config, directory.salt, scheduler, must_exist=must_exist)
    try:
        directory.mark_log_created()
        await scheduler.in_thread(remove_partial_snapshots, directory.snapshots, disk)
        damaged: list[Damaged] = []
        meta = await recovery.load_snapshot(
            directory.snapshots, disk, machine, wal.first_index, damaged.append, scheduler
        )
        if damaged:
            paths = [Path(found.file) for found in damaged]
            await scheduler.in_thread(set_aside_snapshots, directory, disk, paths, "; ".join(map(str, damaged)))
        storage = opening.new_storage(wal)
        index, term = (meta.last_index, meta.last_term) if meta is not None else (0, 0)
        end = await scheduler.in_thread(storage.recover, index, term)
    except BaseException:
        await scheduler.in_thread(wal.close, seal=False)
        raise
    configuration = cluster_meta.configuration
    if meta is not None and meta.configuration and meta.last_index > cluster_meta.index:
        configuration = membership.decode(meta.configuration)
    # The metadata can be ahead of the log after a data loss. A vote from an earlier term does not carry over.
    if cluster_meta.is_quarantined or end.hard_state.term < cluster_meta.term:
        had = end.hard_state
        vote = had.vote if had.term >= cluster_meta.term else ""
        quarantined = had.quarantined or cluster_meta.is_quarantined
        end = end._replace(
            hard_state=replace(had, term=max(had.term, cluster_meta.term), vote=vote, quarantined=quarantined)
        )
    settings = opening.settings
    raft = recovery.new_raft(
        config.name, end, index, configuration=configuration, settings=settings, random_below=opening.random_below
    )
    return Opened(wal, storage, end, raft, cluster_meta)


async def _begin_anew(opening: Opening, cluster_meta: ClusterMeta, damage: Damaged) -> ClusterMeta:
    """Move the damaged data aside and return metadata for a quarantine. Re-raise if there is no other member."""
    config = opening.config
    members = {
        *cluster_meta.latest.members,
        *cluster_meta.configuration.members,
        *(m.name for m in config.initial_cluster),
    }
    if not members - {config.name}:
        _refuse_damage(damage, config, opening.disk)
    return await set_log_aside(opening.directory, opening.disk, cluster_meta, str(damage), opening.scheduler)


async def set_log_aside(
    directory: DataDir, disk: Disk, cluster_meta: ClusterMeta, reason: str, scheduler: Scheduler = EVENT_LOOP
) -> ClusterMeta:
    """Move the closed log and the snapshots aside, and return the metadata of a quarantine. Raises StorageError."""
    salvaged = await scheduler.in_thread(salvage, directory.wal, disk)
    anew = cluster_meta._replace(
        configuration=cluster_meta.latest if cluster_meta.latest.members else cluster_meta.configuration,
        index=0,
        is_quarantined=True,
        term=max(cluster_meta.term, salvaged.hard_state.term),
    )
    # Record the fresh start first. After a crash in between, the next start finds the damage and moves it again.
    await scheduler.in_thread(directory.write_cluster_meta, meta_format.encode(anew), log_created=False)
    moved = await scheduler.in_thread(directory.set_aside, ["wal", "snapshots"], new_label(directory.path, disk))
    log.error(Event.DAMAGE_SET_ASIDE, error=reason, moved=", ".join(map(str, moved)))
    return anew


def set_aside_snapshots(directory: DataDir, disk: Disk, paths: Sequence[Path], reason: str) -> None:
    """Move damaged snapshots aside, so that no node loads them. Blocks; raises DiskFailed."""
    moved = directory.set_aside([f"{path.parent.name}/{path.name}" for path in paths], new_label(directory.path, disk))
    log.error(Event.DAMAGE_SET_ASIDE, error=reason, moved=", ".join(map(str, moved)))


def raft_settings(config: Config, budget: MemoryBudget) -> Settings:
    """Return the settings of the Raft core."""
    election_ticks = config.election_timeout_ms // TICK_MS
    usual = Settings()
    return Settings(
        heartbeat_ticks=max(1, config.heartbeat_interval_ms // TICK_MS),
        election_ticks_min=election_ticks,
        election_ticks_max=election_ticks * 3 // 2,
        leader_lease=config.read_mode == "lease",
        inflight_bytes_max=min(usual.inflight_bytes_max, budget.queued_bytes_max),
        uncommitted_bytes_max=budget.log_bytes_max,
        memory_bytes_max=min(usual.memory_bytes_max, budget.queued_bytes_max),
    )

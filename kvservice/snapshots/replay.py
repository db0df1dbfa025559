"""Recovery at startup: load the newest valid snapshot, then replay the log.

Order: lock → log opened and its tail repaired → snapshot → log read → election → replay.

Guarantees: damage is never ignored; it raises ``Damaged``. An older snapshot replaces a damaged one only if the log
reaches back to it. Progress is logged at most once a second.
Leaves to the caller: answering LOADING meanwhile, and the scheduler that every step yields to.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Final

from kvservice.keyspace.lazy_free import free_slice
from kvservice.observability.logs import Event, Log
from kvservice.settings.config import Config
from kvservice.snapshots.scheduler import EVENT_LOOP, Scheduler
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.snapshot import SnapshotDataDamaged, SnapshotDataTooNew
from persistence.disk import Disk
from persistence.errors import Damaged, DataDirIncompatible
from persistence.snapshot import SnapshotMeta, SnapshotReader, newest_valid, remove_temporaries
from persistence.snapshot_format import FORMAT_VERSION
from persistence.wal import Wal, WalOptions
from replication.core.log import RaftLog
from replication.core.membership import Configuration
from replication.core.raft import Raft, Settings
from replication.node import Node
from replication.storage import LogEnd

SLICE_SECONDS: Final = 0.02
"""Work between two turns of the event loop while loading: LOADING is answered within this."""
PROGRESS_SECONDS: Final = 1.0
FREED_KEYS: Final = 5_000
"""Keys freed per event-loop turn, which takes a few ms."""

log = Log("recovery")


async def open_log(
    directory: Path, disk: Disk, config: Config, salt: bytes, scheduler: Scheduler, *, must_exist: bool
) -> Wal:
    """Open the log, in a thread; log what was found."""
    options = WalOptions(config.fsync, config.fsync_interval_ms, config.wal_segment_bytes)
    wal, report = await scheduler.in_thread(Wal.open, directory, disk, options, salt=salt, must_exist=must_exist)
    if report.torn is not None:
        torn, kept = report.torn, str(report.torn.kept or "")
        log.warning(Event.LOG_TAIL_CUT, file=str(torn.file), offset=torn.offset, bytes=torn.length, kept=kept)
    log.info(
        Event.DATA_DIRECTORY_OPENED,
        segments=report.segments,
        first_index=report.first_index,
        last_index=report.last_index,
        bytes=report.bytes_on_disk,
        sync=report.sync_calls,
    )
    return wal


async def load_snapshot(
    directory: Path,
    disk: Disk,
    machine: Machine,
    log_first_index: int,
    on_damaged: Callable[[Damaged], None] = lambda _error: None,
    scheduler: Scheduler = EVENT_LOOP,
) -> SnapshotMeta | None:
    """Load the newest valid snapshot into an empty machine; None if the log holds everything from its first entry on.

    ``on_damaged`` is called for each skipped snapshot. Raises Damaged if the log continues from no intact snapshot.
    """
    remove_temporaries(directory, disk)
    choice = await scheduler.in_thread(newest_valid, directory, disk, log_first_index=log_first_index)
    for error in choice.damaged:
        log.error(Event.DAMAGE_FOUND, error=str(error))
        on_damaged(error)
    return await load_file(choice.newest.path, disk, machine, scheduler) if choice.newest is not None else None


async def free_keys(machine: Machine, scheduler: Scheduler = EVENT_LOOP) -> None:
    """Free a machine's keys in slices before a snapshot is loaded, so that memory need not hold both.

    Running long reads finish first. The caller must allow no new read or snapshot until ``replace_by``.
    """
    while machine.has_readers:
        await scheduler.sleep(SLICE_SECONDS)
    for database in machine.databases:
        database.clear()
    while free_slice(machine.databases, FREED_KEYS):
        await scheduler.sleep(0)


async def load_file(
    path: Path,
    disk: Disk,
    machine: Machine,
    scheduler: Scheduler = EVENT_LOOP,
    on_progress: Callable[[int], None] = lambda _keys: None,
) -> SnapshotMeta:
    """Load one snapshot into an empty machine: keys, deduplicated replies, configuration and log position.

    Raises Damaged, DataDirIncompatible.
    """
    started = scheduler.now()
    with SnapshotReader.open(path, disk) as reader:
        meta = reader.meta
        turn = shown = started
        loader = machine.loader()
        try:
            for chunk in reader.chunks():
                loader.load(chunk)
                now = scheduler.now()
                if now - turn > SLICE_SECONDS:
                    await scheduler.sleep(0)
                    turn = scheduler.now()
                if now - shown > PROGRESS_SECONDS:
                    shown = now
                    log.info(Event.REPLAY_PROGRESS, snapshot=path.name, keys=_keys(machine))
                    on_progress(_keys(machine))
            assert reader.footer is not None, "chunks end with the footer or with an error"
            loader.check(reader.footer.item_count, reader.footer.digest)
        except SnapshotDataTooNew as error:
            raise DataDirIncompatible(str(path), meta.format_version, FORMAT_VERSION, str(error)) from error
        except SnapshotDataDamaged as error:
            raise Damaged(str(path), 0, str(error)) from error
    machine.stand_at(meta.last_index, meta.last_term, meta.stamp_ms, loader.chain)
    machine.configuration = meta.configuration
    seconds = round(scheduler.now() - started, 3)
    log.info(Event.SNAPSHOT_LOADED, index=meta.last_index, keys=_keys(machine), seconds=seconds)
    return meta


def _keys(machine: Machine) -> int:
    return sum(database.key_count for database in machine.databases)


def new_raft(
    name: str,
    end: LogEnd,
    applied: int,
    *,
    configuration: Configuration | None = None,
    settings: Settings | None = None,
    random_below: Callable[[int], int] | None = None,
) -> Raft:
    """Build the Raft core from the recovered state.

    ``applied`` is the snapshot's index, and ``configuration`` the members at that index; by default this node alone.
    ``random_below(n)`` returns a random number from 0 to n - 1.
    """
    raft_log = RaftLog(
        end.last_index,
        end.last_term,
        applied,
        committed=max(applied, end.commit_index),
        runs=end.term_runs,
        configuration_indexes=[entry.index for entry in end.configurations],
    )
    return Raft(
        name,
        settings or Settings(),
        end.hard_state,
        configuration or Configuration((name,)),
        raft_log,
        random_below or Random().randrange,
    )


def fit_caches(machine: Machine) -> None:
    """Drop and free the caches that no longer fit. The duties that do this begin only after the replay."""
    if machine.context.index_limits.caches.fit():
        while free_slice(machine.databases, FREED_KEYS):
            pass


async def replay(node: Node, scheduler: Scheduler = EVENT_LOOP, after_slice: Callable[[], None] = lambda: None) -> None:
    """Apply the log entries after the snapshot, as far as they are known to be committed.

    On a sole voter that is the whole log, and this returns once the node is leader and has applied it. A sole voter in
    quarantine can never be elected, so it waits for nothing. Returns early if the node is stopped. Raises StorageError.
    """
    total = node.replay_remaining
    if total:
        log.info(Event.REPLAY_STARTED, entries=total)
    started = shown = scheduler.now()
    raft = node.raft
    while not node.is_replayed or (raft.is_sole_voter and not raft.is_quarantined and not node.reads_at_once):
        deadline = scheduler.now() + SLICE_SECONDS
        node.replay_some(lambda: scheduler.now() > deadline)  # noqa: B023 - called before the loop goes on
        after_slice()
        now = scheduler.now()
        if now - shown > PROGRESS_SECONDS:
            shown = now
            done = total - node.replay_remaining
            log.info(Event.REPLAY_PROGRESS, entries_done=done, entries=total, seconds=round(now - started, 1))
        if node.is_stopped:
            return
        await scheduler.sleep(0 if not node.is_replayed else 0.001)
    if total:
        log.info(Event.REPLAY_FINISHED, entries=total, seconds=round(scheduler.now() - started, 3))

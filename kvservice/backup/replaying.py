"""Rebuilds the keys of a restored data directory in this process, without a node, for `redan import`.

A logged command may read any key, so all keys of a shard are loaded, however few of them are wanted.

Guarantees: time is that of the log, so a key that has expired since is still there. Of shards that are cut at one time,
each slot is yielded once, also while it moves. Only one shard is in memory at a time.
Leaves to the caller: being done with a machine before it asks for the next, which empties it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from pathlib import Path
from random import Random
from typing import Final

from kvservice.backup.errors import DamageError
from kvservice.backup.report import Report
from kvservice.cluster.intact_data import IntactSpan, find_intact_data
from kvservice.keyspace.database import TooFewDatabases
from kvservice.keyspace.lazy_free import free_slice
from kvservice.node.commands.registry import TABLE
from kvservice.snapshots.replay import FREED_KEYS, load_file
from kvservice.state_machine import parcels
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.shards import Parcel
from persistence.data_dir import read_meta
from persistence.disk import RealDisk
from persistence.snapshot import SnapshotReader
from replication.core.messages import EntryKind

DATABASES: Final = 16, 1024
"""The default and the limit of the setting. A backup does not say which value its nodes had."""


def span_of(path: Path) -> IntactSpan:
    """Return the snapshot and the log of a directory that backup/restoring has written. Raises StorageError."""
    disk = RealDisk()
    meta = read_meta(path, disk)
    if meta is None or (span := find_intact_data(path, disk, meta.salt).best) is None:
        raise DamageError(f"{path} has lost files since it was written")
    return span


def size_of(span: IntactSpan) -> tuple[int, int]:
    """Return how many keys a snapshot has, and its size without compression. Raises StorageError."""
    if span.snapshot_file is None:
        return 0, 0
    with SnapshotReader.open(span.snapshot_file, RealDisk()) as reader:
        size_bytes = sum(map(len, reader.chunks()))
        assert reader.footer is not None, "chunks end with the footer or with an error"
        return reader.footer.item_count, size_bytes


def machines_of(spans: Sequence[IntactSpan], report: Report) -> Iterator[Machine]:
    """Yield the state of each shard, and then of each parcel that is on its way. Raises StorageError."""
    given: list[tuple[Parcel, int]] = []
    epochs: dict[int, list[int]] = {}
    for span in spans:
        machine = _replayed(span, report)
        epochs[machine.shards.number] = machine.shards.epochs
        if machine.shards.outbox is not None:
            given.append((machine.shards.outbox, machine.clock.stamp_ms))
        yield machine
        _free(machine)
    for parcel, stamp_ms in given:
        # A target that has taken the parcel has newer keys.
        if not (of_target := epochs.get(parcel.target)) or of_target[parcel.slots[0]] < parcel.epoch:
            machine = Machine(TABLE, DATABASES[-1], Random)
            machine.clock.stamp_ms = machine.clock.now_ms = stamp_ms
            parcels.put_in(machine.context, parcel.chunks, has_slots=True)
            yield machine


def _replayed(span: IntactSpan, report: Report) -> Machine:
    machine = Machine(TABLE, DATABASES[0], Random)
    try:
        _replay(span, machine, report)
    except TooFewDatabases:
        _free(machine)
        machine = Machine(TABLE, DATABASES[-1], Random)
        _replay(span, machine, report)
    return machine


def _replay(span: IntactSpan, machine: Machine, report: Report) -> None:
    if span.snapshot_file is not None:

        def show(keys: int) -> None:
            report.progress("loading the snapshot", keys, None, "keys")

        asyncio.run(load_file(span.snapshot_file, RealDisk(), machine, on_progress=show))
    first_index = span.snapshot.last_index
    for batch in span.batches():
        for entry in batch:
            machine.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
            if entry.kind == EntryKind.COMMANDS:
                machine.replay(entry.payload)
            machine.end_entry()
        # A node does this in the background. Without it, memory would grow with the length of the log.
        for database in machine.databases:
            while database.remove_due(machine.clock.expired_ms, FREED_KEYS):
                pass
        while free_slice(machine.databases, FREED_KEYS):
            pass
        report.progress("replaying the log", machine.index - first_index, span.last_index - first_index, "entries")


def _free(machine: Machine) -> None:
    # A machine is full of reference cycles, so dropping it frees nothing at once.
    for database in machine.databases:
        database.clear()
    while free_slice(machine.databases, FREED_KEYS):
        pass

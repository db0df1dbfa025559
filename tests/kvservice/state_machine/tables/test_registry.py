"""Replicated tables other than keys are included in snapshots, digests and state replacement."""

from __future__ import annotations

import asyncio
import random
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any

import google_crc32c
import msgspec
import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.snapshots.replay import load_file
from kvservice.snapshots.taking import meta_of
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.snapshot import CHUNK_BYTES, SnapshotDataDamaged, SnapshotWalk
from kvservice.state_machine.tables import registry
from kvservice.state_machine.tables.registry import FeatureLevel, TableFormat, register
from persistence.errors import DataDirIncompatible
from persistence.snapshot import SnapshotWriter
from persistence.snapshot_format import FORMAT_VERSION
from replication.feature_level import NEWEST_LEVEL
from tests.harness.disk import FaultyDisk

START_MS = 1_700_000_000_000
CODE = 250


class Notes:
    """A table as a command family might have one."""

    def __init__(self) -> None:
        self.notes: dict[int, bytes] = {}

    @property
    def digest(self) -> int:
        return sum(google_crc32c.value(b"%d:%b" % note) for note in self.notes.items())

    def records(self) -> list[tuple[int, bytes]]:
        return list(self.notes.items())

    def load(self, record: Any) -> None:
        number, text = record
        self.notes[number] = text

    def take(self, other: Notes) -> None:
        self.notes = other.notes


@pytest.fixture(autouse=True)
def _notes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registry, "TABLE_FORMATS", dict(registry.TABLE_FORMATS))
    monkeypatch.setattr(registry, "CLASSES_BY_CODE", dict(registry.CLASSES_BY_CODE))
    monkeypatch.setattr("kvservice.state_machine.snapshot.CLASSES_BY_CODE", registry.CLASSES_BY_CODE)
    register(Notes, TableFormat("notes", CODE, level=2))


def machine_with(*lines: str, notes: int = 0) -> Machine:
    machine = Machine(TABLE, 4, random.Random)
    machine.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL if notes else 1)
    machine.tables.of(Notes).notes.update((number, b"text %d" % number) for number in range(notes))
    for line in lines:
        apply(machine, line)
    return machine


def apply(machine: Machine, line: str) -> None:
    payload = encode_commands([line.encode().split()])
    index = machine.index + 1
    machine.begin_entry(index, 3, START_MS + index * 1000, payload)
    machine.replay(payload)
    machine.end_entry()


def copied(walk: SnapshotWalk, slice_keys: int = 100) -> Machine:
    copy = Machine(TABLE, 4, random.Random)
    loader = copy.loader()
    while (chunk := walk.next_slice(slice_keys)) is not None:
        loader.load(chunk)
    loader.check(walk.items, walk.digest.to_bytes(8, "big"))
    return copy


def test_snapshot_saves_internal_metadata_as_it_was_when_snapshot_started() -> None:
    ours = machine_with("SET a 1", "REDAN.ONCE id INCR a", notes=1_000)
    digest = ours.tables.digest
    walk = ours.begin_walk()
    table = ours.tables.of(Notes)
    chunks: list[bytes] = []
    while (chunk := walk.next_slice(100)) is not None:
        chunks.append(chunk)
        # Entries go on meanwhile.
        table.notes.pop(len(chunks), None)
        table.notes[len(chunks) + 5_000] = b"later"
    fresh = Machine(TABLE, 4, random.Random)
    loader = fresh.loader()
    assert [loader.load(chunk) for chunk in chunks] == [False] * (len(chunks) - 1) + [True]
    assert fresh.tables.of(Notes).notes == {number: b"text %d" % number for number in range(1_000)}
    assert fresh.tables.digest == digest != ours.tables.digest
    assert fresh.databases[0].get(b"a") == 2
    assert len(fresh.request_ids) == 1
    assert max(len(found[3]) for found in map(msgspec.msgpack.decode, chunks) if len(found) == 4) == 100


def test_snapshot_chunks_stay_within_size_limit_when_metadata_records_are_large() -> None:
    ours = machine_with(notes=1)
    ours.tables.of(Notes).notes = {number: bytes(CHUNK_BYTES // 2) for number in range(9)}
    walk = ours.begin_walk()
    sizes = []
    while (chunk := walk.next_slice(100_000)) is not None:
        sizes.append(len(chunk))
    assert max(sizes) < CHUNK_BYTES + CHUNK_BYTES // 2 + 1_000


def test_snapshot_using_no_newer_features_is_byte_identical_to_that_of_older_release() -> None:
    # Of the snapshot that commit 7aa5e95 takes after the same entries. Where one chunk ends is no part of the format.
    released = "6313eb6212a60a16fe789bce9fc0eda8ed023dcd3387ed129f5f1b08ef0e0b9d"
    ours = machine_with("SET a 1", "SET b text EX 9", "SETRANGE c 5 x", "REDAN.ONCE id INCR a")
    *chunks, last = iter(partial(ours.begin_walk().next_slice, 100), None)
    assert {(chunk[:2], chunk[-2:]) for chunk in chunks} == {(b"\x93\xdd", b"\x90\xc0")}
    assert sha256(b"".join(chunk[6:-2] for chunk in chunks) + last).hexdigest() == released
    assert meta_of(ours).format_version == 2
    assert meta_of(machine_with(notes=1)).format_version == FORMAT_VERSION


def test_data_checksum_differs_between_nodes_whose_internal_metadata_differs() -> None:
    lines = ["SET a 1"] * 16
    ours, same = machine_with(*lines, notes=3), machine_with(*lines, notes=3)
    assert ours.digests.value == same.digests.value
    assert ours.is_equal(same)
    other = machine_with(notes=4)
    for line in lines:
        apply(other, line)
    assert other.digests.value != ours.digests.value
    same.tables.of(Notes).notes[0] = b"another"
    assert not ours.is_equal(same)


def test_installing_snapshot_replaces_internal_metadata_along_with_keys() -> None:
    ours, fresh = machine_with("SET old 1", notes=2), machine_with("SET a 1", notes=5)
    table = ours.tables.of(Notes)
    ours.replace_by(fresh)
    assert ours.tables.of(Notes) is table
    assert ours.context.tables is ours.tables
    assert len(table.notes) == 5
    assert copied(ours.begin_walk()).tables.digest == fresh.tables.digest


def test_snapshot_with_unknown_kind_of_metadata_is_rejected_as_incompatible_not_corrupt(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    disk, directory = FaultyDisk(), Path("/snapshots")
    disk.make_dirs(directory)
    ours = machine_with("SET a 1", notes=5)
    walk = ours.begin_walk()
    written: list[Path] = []
    writer = SnapshotWriter(directory, disk, meta_of(ours), written.append, lambda _error: None, threaded=False)
    while (chunk := walk.next_slice(100)) is not None:
        writer.put(chunk)
    writer.finish(walk.items, walk.digest.to_bytes(8, "big"))
    writer.run()
    monkeypatch.delitem(registry.CLASSES_BY_CODE, CODE)
    with pytest.raises(DataDirIncompatible, match="a table with the code 250, which this version does not know; start"):
        asyncio.run(load_file(written[0], disk, Machine(TABLE, 4, random.Random)))


def test_snapshot_with_invalid_metadata_record_is_reported_as_corrupt() -> None:
    loader = machine_with().loader()
    with pytest.raises(SnapshotDataDamaged, match="feature level 99"):
        loader.load(msgspec.msgpack.encode([[], [], [{}, None], [[1, 99]]]))

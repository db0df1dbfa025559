"""A repaired node replaces its snapshots atomically, at whichever point the power fails."""

from __future__ import annotations

from itertools import count
from pathlib import Path

import pytest

from kvservice.cluster.repair_files import KEPT, Record, RepairFiles
from kvservice.simulation.disk import PowerCut, SimulatedDisk
from persistence.data_dir import DataDir
from persistence.disk import write_file_atomically
from persistence.snapshot import list_snapshots, snapshot_path
from replication.crash_points import no_crash


def contents(disk, directory):
    disk.make_dirs(directory)
    return [disk.content(file.path) for file in list_snapshots(directory, disk)]


@pytest.mark.parametrize("new_index", [7, 9], ids=["older than the node's own", "of the same name"])
@pytest.mark.parametrize("keeps_names", [False, True])
def test_power_cut_during_repair_leaves_either_old_snapshots_or_only_new_one(new_index, keeps_names):
    outcomes = set()
    for call in count(1):
        disk = SimulatedDisk()
        directory = DataDir.open(Path("/n1"), disk, identity=b"n1", make_salt=lambda: b"12345678", lock=False)
        files = RepairFiles(directory, disk, no_crash)
        files.write(Record(is_contained=True))
        files.clear_received()
        for index in (5, 9):
            write_file_atomically(disk, snapshot_path(directory.snapshots, index, 1), b"old %d" % index)
        received = snapshot_path(files.received, new_index, 1)
        write_file_atomically(disk, received, b"new")
        disk.cut_power_at(call, after=True)
        try:
            files.install(received.name, 9)
            break
        except PowerCut:
            disk.power_returns(lambda: False, disk.names_pending * keeps_names)
        assert RepairFiles(directory, disk, no_crash).open().is_contained
        outcomes.add((*contents(disk, directory.snapshots), "kept", *contents(disk, directory.path / KEPT / "1")))
    assert outcomes == {(b"old 9", b"old 5", "kept"), (b"new", "kept", b"old 9", b"old 5")}

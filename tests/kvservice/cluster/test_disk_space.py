"""A measurement of the disk counts only if its figures are of one moment."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from kvservice.cluster.disk_space import MARGIN_BYTES_MAX, DiskSpace
from persistence.disk import RealDisk
from persistence.reserve import Reserve
from persistence.snapshot_files import TEMPORARY_SUFFIX


@pytest.mark.parametrize("grown_bytes", [0, MARGIN_BYTES_MAX])
async def test_measurement_of_free_disk_space_is_discarded_if_snapshot_grew_during_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, grown_bytes: int
) -> None:
    disk, replica, wal = RealDisk(), Mock(), Mock()
    disk.reserve = reserve = Reserve(tmp_path)
    replica.config.wal_segment_bytes = wal.stats.bytes_on_disk = 1000
    replica.config.snapshot_every_bytes = replica.this_node.disk.needed_bytes = 0
    snapshots = Mock(is_finishing=False)
    space = DiskSpace(replica, wal, snapshots, Mock(), directory=tmp_path, disk=disk, spawn=Mock(), broadcast=Mock())

    def measure_and_grow() -> tuple[int, int]:
        with (tmp_path / f"next{TEMPORARY_SUFFIX}").open("wb") as file:
            file.truncate(grown_bytes)
        return 1 << 30, 0

    monkeypatch.setattr(reserve, "measure", measure_and_grow)
    monkeypatch.setattr(space, "_act_on", judge := Mock())
    await space.measure()
    assert judge.called == (not grown_bytes)

"""A slow disk prepares a log segment with few syncs."""

from itertools import count
from unittest.mock import Mock

import pytest

from persistence import segment_preparer
from persistence.disk import RealDisk


@pytest.mark.parametrize(("sync_seconds", "syncs"), [(0.001, 8), (0.012, 4), (2, 2)])
def test_wal_segment_preallocation_uses_fewer_syncs_on_slower_disk(tmp_path, monkeypatch, sync_seconds, syncs):
    monkeypatch.setattr(segment_preparer, "monotonic", count(step=sync_seconds).__next__)
    disk = Mock(wraps=RealDisk())
    prepared = segment_preparer.prepare_segment(tmp_path, disk, 1, 4 << 20)
    disk.close(prepared.handle)
    assert prepared.path.read_bytes() == bytes(4 << 20)
    assert disk.fdatasync.call_count + disk.fsync.call_count == syncs

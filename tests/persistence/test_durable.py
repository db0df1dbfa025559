"""The compiled writes need no interpreter lock: they happen while a thread of Python holds it."""

import mmap
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from time import monotonic

import pytest

from persistence import durable
from persistence.disk import RealDisk
from persistence.write_slot import FrameWrite

WAIT_SECONDS = 60.0


@pytest.fixture
def lock_is_kept() -> Iterator[None]:
    """Let no thread of Python take the interpreter lock from one that computes."""
    before = sys.getswitchinterval()
    sys.setswitchinterval(10 * WAIT_SECONDS)
    yield
    sys.setswitchinterval(before)


@pytest.mark.usefixtures("lock_is_kept")
@pytest.mark.parametrize("has_dsync", [True, False])
def test_compiled_wal_write_completes_while_another_thread_holds_the_gil(has_dsync: bool, tmp_path: Path) -> None:
    disk = RealDisk()
    disk.has_dsync = has_dsync
    handle = disk.open(tmp_path / "file", "create")
    disk.pwritev(handle, (bytes(mmap.PAGESIZE),), 0)
    slot = durable.WriteSlot(disk)
    thread = threading.Thread(target=slot.serve)
    thread.start()
    with mmap.mmap(handle, mmap.PAGESIZE) as content:
        deadline = monotonic() + WAIT_SECONDS
        slot.write(FrameWrite(handle, b"head", b"payload", 0, True))
        # Nothing in this loop gives the lock away.
        while content[10] != ord("d") and monotonic() < deadline:
            pass
        assert content[:11] == b"headpayload"
        while (seconds := slot.take()) is None:
            assert monotonic() < deadline
        assert 0 < seconds < WAIT_SECONDS
    slot.stop()
    thread.join(WAIT_SECONDS)
    assert not thread.is_alive()
    slot.close()
    disk.close(handle)

"""A process whose open files have run out goes on writing its log, from segment to segment."""

import os
import subprocess
import sys
from errno import EMFILE
from pathlib import Path

import pytest

from persistence import segment_preparer
from persistence.disk import RealDisk
from persistence.errors import DiskFailed
from persistence.segment_preparer import SegmentPreparer
from persistence.wal import Wal
from persistence.wal_stats import WalStats
from tests.harness.disk import FaultyDisk
from tests.persistence.logs import DIRECTORY, SALT, SMALL

ROOT = Path(__file__).resolve().parents[2]

WRITER = """
import asyncio, os, sys
from pathlib import Path
from persistence.disk import RealDisk
from persistence.wal import Wal
from tests.persistence.logs import SALT, SMALL, entry

async def run():
    wal, _ = Wal.open(Path(sys.argv[1]), RealDisk(), SMALL, salt=SALT)
    news = asyncio.Queue()
    wal.start(news.put_nowait, news.put_nowait, asyncio.get_running_loop())
    while wal._preparer._ahead is None:
        await asyncio.sleep(0.001)
    taken = []
    while True:
        try:
            taken.append(os.open("/dev/null", os.O_RDONLY))
        except OSError:
            break
    for index in range(1, 31):
        wal.append([entry(index, 20_000)], index)
        report = await asyncio.wait_for(news.get(), 60)
        assert report == index, report
        if index % 10 == 0:
            wal.purge(index - 8)
    try:
        os.open("/dev/null", os.O_RDONLY)
    except OSError as error:
        print(error.errno, wal._writer.segments[-1].sequence)
    wal.close()

asyncio.run(run())
"""


def test_wal_switches_and_purges_segments_when_file_descriptors_are_exhausted(tmp_path: Path) -> None:
    script = f"import resource; resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))\n{WRITER}"
    command = [sys.executable, "-c", script, str(tmp_path / "wal")]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, done.stderr
    errno, sequence = done.stdout.split()
    assert int(errno) == EMFILE, "no descriptor was free, before and after"
    assert int(sequence) >= 10
    wal, report = Wal.open(tmp_path / "wal", RealDisk(), SMALL, salt=SALT)
    assert (report.case, report.last_index) == ("A", 30)
    wal.close()


def prepared_after(failures: int) -> FaultyDisk:
    """Prepare a segment on a disk whose first calls to create a file find no descriptor."""
    disk = FaultyDisk()
    disk.make_dirs(DIRECTORY)
    for nth in range(1, failures + 1):
        disk.fail("create", nth, EMFILE)
    preparer = SegmentPreparer(DIRECTORY, disk, lambda _error: None, WalStats())
    preparer.start(2)
    try:
        assert preparer.take(2, 64 * 1024).capacity == 64 * 1024
    finally:
        preparer.stop()
    return disk


def test_wal_segment_creation_retries_after_emfile() -> None:
    disk = prepared_after(3)
    assert [call for call, _ in disk.calls].count("create") == 4


def test_wal_segment_creation_fails_if_emfile_persists(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(segment_preparer, "FREE_DESCRIPTOR_SECONDS_MAX", 0.0)
    with pytest.raises(DiskFailed, match="Too many open files"):
        prepared_after(1000)


def test_fsync_dir_reopens_directory_that_was_replaced(tmp_path: Path) -> None:
    disk = RealDisk()
    (tmp_path / "one").mkdir()
    disk.fsync_dir(tmp_path / "one")
    first = disk._directory(tmp_path / "one")
    assert disk._directory(tmp_path / "one") == first
    (tmp_path / "one").rename(tmp_path / "old")
    with pytest.raises(DiskFailed, match="No such file"):
        disk.fsync_dir(tmp_path / "one")
    (tmp_path / "one").mkdir()
    disk.fsync_dir(tmp_path / "one")
    assert os.path.samestat(os.fstat(disk._directory(tmp_path / "one")), (tmp_path / "one").stat())


OTHERS = """
import os, sys
from pathlib import Path
from persistence.disk import SPARE_FILES, RealDisk, read_file, write_file_atomically

disk, folder = RealDisk(SPARE_FILES), Path(sys.argv[1])
taken = []
while True:
    try:
        taken.append(os.open("/dev/null", os.O_RDONLY))
    except OSError:
        break
for number in range(30):
    write_file_atomically(disk, folder / "META", b"%d" % number)
    assert read_file(disk, folder / "META", 10) == b"%d" % number
    assert disk.listdir(folder) == ["META"]
"""


def test_reserved_descriptors_allow_file_io_when_all_others_are_in_use(tmp_path: Path) -> None:
    script = f"import resource; resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))\n{OTHERS}"
    command = [sys.executable, "-c", script, str(tmp_path)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, done.stderr

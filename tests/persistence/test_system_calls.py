"""The WAL under short, interrupted and failing system calls, which an LD_PRELOAD library injects.

This exposes the compiled writer to the faults that the in-memory disk injects into the Python writer.
"""

import os
import shutil
import subprocess
import sys
from errno import EDQUOT, EIO, ENOSPC
from pathlib import Path

import pytest

from compiled_modules import C_STANDARD
from persistence.disk import RealDisk
from persistence.wal import Wal
from tests.persistence.logs import SALT, SMALL, entry

ROOT = Path(__file__).resolve().parents[2]

# PLAN says what happens to each second call ("short", "interrupted"), or which errno all have from the 40th on.
LIBRARY = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/types.h>

struct iovec { void *start; size_t size; };
typedef ssize_t (*write_call)(int, const struct iovec *, int, off_t, int);

static int fails(const char *call, atomic_int *calls) {
    const char *plan = getenv("PLAN");
    int number = ++*calls;
    if (!strncmp(plan, call, strlen(call)) && number >= 40) return atoi(plan + strlen(call));
    return !strcmp(plan, "interrupted") && number % 2 ? EINTR : 0;
}

ssize_t pwritev64v2(int file, const struct iovec *parts, int count, off_t offset, int flags) {
    static atomic_int calls;
    int error = fails("write ", &calls);
    if (error) { errno = error; return -1; }
    struct iovec some = parts[0];
    if (!strcmp(getenv("PLAN"), "short") && calls % 2) {
        some.size = some.size > 7 ? 7 : some.size;
        parts = &some;
        count = 1;
    }
    return ((write_call)dlsym(RTLD_NEXT, "pwritev64v2"))(file, parts, count, offset, flags);
}
ssize_t pwritev2(int file, const struct iovec *parts, int count, off_t offset, int flags) {
    return pwritev64v2(file, parts, count, offset, flags);
}
/* A Python that was built with an old C library calls this one. */
ssize_t pwritev64(int file, const struct iovec *parts, int count, off_t offset) {
    return pwritev64v2(file, parts, count, offset, 0);
}

int fdatasync(int file) {
    static atomic_int calls;
    int error = fails("sync ", &calls);
    if (error) { errno = error; return -1; }
    return ((int (*)(int))dlsym(RTLD_NEXT, "fdatasync"))(file);
}
"""

WRITER = """
import asyncio, sys
from pathlib import Path
from persistence.disk import RealDisk
from persistence.errors import DiskFailed
from persistence.wal import Wal
from tests.persistence.logs import SALT, SMALL, entry

async def run():
    disk = RealDisk()
    wal, _ = Wal.open(Path(sys.argv[1]), disk, SMALL, salt=SALT)
    disk.has_dsync = sys.argv[2] == "one call"
    news = asyncio.Queue()
    wal.start(news.put_nowait, news.put_nowait, asyncio.get_running_loop())
    for index in range(1, 101):
        wal.append([entry(index, 300)], index)
        report = await asyncio.wait_for(news.get(), 60)
        if isinstance(report, DiskFailed):
            print(index, report.errno, report.call, Path(report.file).suffix)
            try:
                wal.append([entry(index + 1)], index + 1)
            except DiskFailed as error:
                print(error is report)
            break
        assert report == index
    await asyncio.to_thread(wal.close)
    await asyncio.sleep(0)
    print(news.qsize())

asyncio.run(run())
"""


@pytest.fixture(scope="module")
def library(tmp_path_factory: pytest.TempPathFactory) -> Path:
    compiler = shutil.which("gcc") or shutil.which("cc")
    if compiler is None:
        pytest.skip("there is no C compiler")
    folder = tmp_path_factory.mktemp("library")
    (folder / "calls.c").write_text(LIBRARY)
    options = [C_STANDARD, "-shared", "-fPIC"]
    subprocess.run([compiler, *options, "-o", folder / "calls.so", folder / "calls.c", "-ldl"], check=True)
    return folder / "calls.so"


def write_log(directory: Path, library: Path, plan: str, sync: str) -> list[str]:
    """Append entries one by one in a process whose calls go by the plan; return what it says."""
    environment = {
        **os.environ,
        "PLAN": plan,
        "LD_PRELOAD": str(library),
    }
    command = [sys.executable, "-c", WRITER, str(directory), sync]
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def entries_in(directory: Path) -> int:
    """Return how many entries the log holds, which must be the first ones, whole."""
    wal, report = Wal.open(directory, RealDisk(), SMALL, salt=SALT, must_exist=True)
    assert list(wal.records()) == [entry(index, 300) for index in range(1, report.last_index + 1)]
    wal.close(seal=False)
    return report.last_index


@pytest.mark.slow
@pytest.mark.parametrize("sync", ["one call", "two calls"])
@pytest.mark.parametrize("plan", ["short", "interrupted"])
def test_wal_continues_after_short_or_interrupted_system_calls(
    plan: str, sync: str, library: Path, tmp_path: Path
) -> None:
    assert write_log(tmp_path / "wal", library, plan, sync) == ["0"]
    assert entries_in(tmp_path / "wal") == 100


@pytest.mark.slow
@pytest.mark.parametrize(
    ("plan", "sync"),
    [
        (f"write {EIO}", "one call"),
        (f"write {ENOSPC}", "one call"),
        (f"write {EDQUOT}", "two calls"),
        (f"sync {EIO}", "two calls"),
    ],
)
def test_wal_reports_system_call_error_once_and_acknowledges_nothing_afterwards(
    plan: str, sync: str, library: Path, tmp_path: Path
) -> None:
    failure, is_same, reports_left = write_log(tmp_path / "wal", library, plan, sync)
    index, errno, call, suffix = failure.split()
    assert (errno, call, suffix) == (plan.split()[1], "pwrite+fdatasync", ".wal")
    assert is_same == "True", "an append says what stopped the log"
    assert reports_left == "0"
    assert 2 < int(index) <= 40
    assert int(index) - 1 <= entries_in(tmp_path / "wal") <= int(index)

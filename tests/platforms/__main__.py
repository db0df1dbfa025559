"""Runs the README's commands, `make run` and `make test`, on other systems: `python -m tests.platforms [NAME...]`.

It tests the commit that is checked out, not the working tree. The output of each system goes to build/platforms.
"""

from __future__ import annotations

import argparse
import os
import re
import signal
import sys
import tempfile
import time
import traceback
from contextlib import suppress
from functools import partial
from pathlib import Path

from tests.harness.process import ROOT
from tests.platforms.served import check_writes_survive_a_kill
from tests.platforms.systems import ORDINARY_USER, in_bare_debian, shallow_clone, source_archive, with_conda_python

PLATFORMS = {
    "debian-13-root": (partial(in_bare_debian, suite="trixie", user=0, copy_sources=shallow_clone), "compiled"),
    "debian-12-user": (
        partial(in_bare_debian, suite="bookworm", user=ORDINARY_USER, copy_sources=source_archive),
        "python",
    ),
    "conda-python": (with_conda_python, "compiled"),
}
"""How to set each up, and the ``redan_hot_path`` that its node must report."""
LOGS = ROOT / "build" / "platforms"
TEST_SECONDS_MAX = 3600
PYTEST_SUMMARY = re.compile(r"^((?:\d+ \w+, )*\d+ \w+) in \d+\.\d+s", re.MULTILINE)


def try_platform(name: str) -> bool:
    """Print what the two commands did on a platform; return whether both worked."""
    set_up, hot_path = PLATFORMS[name]
    log = LOGS / f"{name}.log"
    log.unlink(missing_ok=True)
    with tempfile.TemporaryDirectory(prefix="redan-platform-") as place:
        copy = set_up(Path(place), log)
        check_writes_survive_a_kill(lambda variables: copy.start("make", "run", **variables), log, hot_path)
        print(f"{name}: make run ({hot_path}) has kept writes from Redis and gRPC through kill -9", flush=True)
        started = time.monotonic()
        process = copy.start("make", "--keep-going", "test")
        try:
            code = process.wait(TEST_SECONDS_MAX)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
    counts = "; ".join(PYTEST_SUMMARY.findall(log.read_text()))
    outcome = f"FAILED, see {log}" if code else "passed"
    print(f"{name}: make test {outcome} ({(time.monotonic() - started) / 60:.1f} min): {counts}", flush=True)
    return code == 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"{', '.join(PLATFORMS)}; by default all")
    names = parser.parse_args().names or list(PLATFORMS)
    if unknown := set(names) - PLATFORMS.keys():
        parser.error(f"there is no platform {', '.join(unknown)}")
    if os.getuid() != 0 and any(name.startswith("debian") for name in names):
        parser.error("a bare Debian needs root")
    LOGS.mkdir(parents=True, exist_ok=True)
    failures = 0
    for name in names:
        try:
            failures += not try_platform(name)
        except Exception:
            print(f"{name}: FAILED\n{traceback.format_exc()}", flush=True)
            failures += 1
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())

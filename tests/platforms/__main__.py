"""Installs Redan on other systems as the manual says, and tries it there: `python -m tests.platforms [NAME...]`.

It tests the commit that is checked out, not the working tree. The output of each system goes to build/platforms.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import sys
import tempfile
import time
import traceback
from functools import partial
from pathlib import Path

from tests.harness.process import ROOT
from tests.platforms.served import check_writes_survive_a_kill
from tests.platforms.systems import (
    ORDINARY_USER,
    Copy,
    in_bare_debian,
    repository_of_one_commit,
    shallow_clone,
    source_archive,
)

LOGS = ROOT / "build" / "platforms"
PYTEST_SUMMARY = re.compile(r"^((?:\d+ \w+, )*\d+ \w+) in \d+\.\d+s", re.MULTILINE)
PIP_INSTALL = ("../environment/bin/pip", "install")
SERVE = ("../environment/bin/redan", "serve", "--data-dir", "../data")
FROM_GIT = "git+file:///home/newcomer/redan"
COMPILER = ("gcc", "libc6-dev")
LIBRARIES = ("liblua5.1-0-dev", "libnghttp2-dev", "libssl-dev")

as_user = partial(in_bare_debian, suite="bookworm", user=ORDINARY_USER)
with_python = partial(as_user, has_python=True)


def try_make(copy: Copy) -> str:
    """Run the README's two commands."""
    check_writes_survive_a_kill(lambda variables: copy.start("make", "run", **variables), copy.log)
    started = time.monotonic()
    code = copy.run("make", "--keep-going", "test")
    counts = "; ".join(PYTEST_SUMMARY.findall(copy.log.read_text()))
    assert code == 0, f"make run works, but make test fails: {counts}"
    return f"make run serves, and make test passes in {(time.monotonic() - started) / 60:.1f} min: {counts}"


def try_pip(copy: Copy) -> str:
    """Install from git, on a system that has none of the C libraries."""
    assert copy.run("python3", "-m", "venv", "../older") == 0
    assert copy.run("../older/bin/pip", "install", FROM_GIT) != 0
    assert "Redan needs Python 3.15 or later, and this is 3.11" in copy.log.read_text()
    assert copy.run("python3.15", "-m", "venv", "../environment") == 0
    assert copy.run(*PIP_INSTALL, FROM_GIT) == 0
    check_writes_survive_a_kill(lambda variables: copy.start(*SERVE, **variables), copy.log, uses_grpc_aio=True)
    return "pip installs from git, and the node serves, runs a script and warns about grpc.aio"


def try_wheel(copy: Copy) -> str:
    """Build a wheel on a Debian with all C libraries, and install it on one that has no compiler."""
    assert copy.run("python3.15", "-m", "venv", "../environment") == 0
    assert copy.run(*PIP_INSTALL, FROM_GIT) != 0
    assert "apt-get install gcc libc6-dev" in copy.log.read_text()
    with tempfile.TemporaryDirectory(prefix="redan-platform-") as place:
        builder = with_python(Path(place), copy.log, copy_sources=source_archive, added=COMPILER + LIBRARIES)
        assert builder.run("make", "wheels") == 0
        [wheel] = builder.folder.glob("dist/*.whl")
        shutil.copy(wheel, copy.folder)
    assert copy.run(*PIP_INSTALL, wheel.name) == 0
    check_writes_survive_a_kill(lambda variables: copy.start(*SERVE, **variables), copy.log)
    return "pip names the missing compiler, and a wheel installs and serves without it"


PLATFORMS = {
    "debian-13-root": (partial(in_bare_debian, suite="trixie", user=0, copy_sources=shallow_clone), try_make),
    "debian-12-user": (partial(as_user, copy_sources=source_archive), try_make),
    "debian-12-pip": (partial(with_python, copy_sources=repository_of_one_commit, added=COMPILER), try_pip),
    "debian-12-wheel": (partial(with_python, copy_sources=repository_of_one_commit), try_wheel),
}
"""How to set each up, and what to try there."""


def try_platform(name: str) -> bool:
    """Print what happened on a platform; return whether everything worked."""
    set_up, check = PLATFORMS[name]
    log = LOGS / f"{name}.log"
    log.unlink(missing_ok=True)
    try:
        with tempfile.TemporaryDirectory(prefix="redan-platform-") as place:
            print(f"{name}: {check(set_up(Path(place), log))}", flush=True)
    except Exception:
        print(f"{name}: FAILED, see {log}\n{traceback.format_exc()}", flush=True)
        return False
    return True


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"{', '.join(PLATFORMS)}; by default all")
    names = parser.parse_args().names or list(PLATFORMS)
    if unknown := set(names) - PLATFORMS.keys():
        parser.error(f"there is no platform {', '.join(unknown)}")
    if os.getuid() != 0:
        parser.error("a bare Debian needs root")
    LOGS.mkdir(parents=True, exist_ok=True)
    failed = [name for name in names if not try_platform(name)]
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())

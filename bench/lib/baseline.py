"""Earlier commits to compare with. The usual one is the latest release.

Guarantees: a commit runs with the same interpreter and packages as this checkout, and both have all compiled modules.
"""

from __future__ import annotations

import fcntl
import os
import subprocess
import sys
from pathlib import Path
from typing import Final

from bench.lib.experiment import progress
from bench.lib.report import ROOT

COMMIT: Final = "9250549"


def built_baseline(checkout: Path | None) -> Path:
    """Return a built checkout of the release: the given one, or one that is made at the first call."""
    return _checked(checkout.resolve() if checkout else _build(COMMIT))


def built_commit(revision: str) -> Path:
    """Return a built checkout of a commit, which is made at the first call."""
    # The folder is named after the hash, because a name such as HEAD~1 means another commit later.
    command = ["git", "rev-parse", "--verify", f"{revision}^{{commit}}"]
    return _checked(_build(subprocess.check_output(command, cwd=ROOT, text=True)[: len(COMMIT)]))


def _checked(checkout: Path) -> Path:
    for folder in (ROOT, checkout):
        for check in ("require", "load"):
            subprocess.run([sys.executable, "compiled_modules.py", check], cwd=folder, check=True)
    return checkout


def running_from(checkout: Path) -> list[str]:
    """Return the beginning of a command line that makes Python import Redan from a checkout."""
    folders = [checkout, checkout / "proto", checkout / "clients" / "python"]
    return ["env", f"--chdir={checkout}", f"PYTHONPATH={os.pathsep.join(map(str, folders))}"]


def _build(commit: str) -> Path:
    folder = ROOT / "build" / f"baseline-{commit}"
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "complete").exists():
            progress(f"building {commit} with its output in {folder / 'log'}")
            sources = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
            subprocess.run(["tar", "-x"], cwd=folder, input=sources, check=True)
            environment = {**os.environ, "PYTHONPATH": str(ROOT / "build" / "builder")}
            command = [sys.executable, "setup.py", "--quiet", "build_ext", "--inplace"]
            with (folder / "log").open("w") as log:
                subprocess.run(command, cwd=folder, env=environment, stdout=log, stderr=log, check=True)
            (folder / "complete").touch()
    return folder

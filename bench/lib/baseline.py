"""The release that some measurements are compared with: 0.4.0, the last one without flow control and views of indexes.

Guarantees: it runs with the same interpreter and packages as this checkout, except for its own stemmer, and both have
all compiled modules.
"""

from __future__ import annotations

import fcntl
import os
import subprocess
import sys
from pathlib import Path
from typing import Final

from bench.lib.experiment import progress
from bench.lib.on_demand import folder_on_demand
from bench.lib.report import ROOT

COMMIT: Final = "4df262d"


def built_baseline(checkout: Path | None) -> Path:
    """Return a built checkout of the release: the given one, or one that is made at the first call."""
    checkout = checkout.resolve() if checkout else _build(ROOT / "build" / f"baseline-{COMMIT}")
    for folder in (ROOT, checkout):
        for check in ("require", "load"):
            subprocess.run([sys.executable, "compiled_modules.py", check], cwd=folder, check=True)
    # Now, because the caller may later enter a network namespace.
    stemmer()
    return checkout


def running_from(checkout: Path) -> list[str]:
    """Return the beginning of a command line that makes Python import Redan from a checkout."""
    folders = [checkout, checkout / "proto", checkout / "clients" / "python", stemmer()]
    return ["env", f"--chdir={checkout}", f"PYTHONPATH={os.pathsep.join(map(str, folders))}"]


def stemmer() -> Path:
    """Return a folder with the release's stemmer, which would use this checkout's PyStemmer if it could import that."""
    folder = folder_on_demand("snowballstemmer")
    if not folder.exists():
        raise RuntimeError(f"{COMMIT} needs snowballstemmer, which pip could not install")
    (folder / "Stemmer.py").write_text("raise ImportError\n")
    return folder


def _build(folder: Path) -> Path:
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "complete").exists():
            progress(f"building {COMMIT} with its output in {folder / 'log'}")
            sources = subprocess.check_output(["git", "archive", COMMIT], cwd=ROOT)
            subprocess.run(["tar", "-x"], cwd=folder, input=sources, check=True)
            environment = {**os.environ, "PYTHONPATH": str(ROOT / "build" / "builder"), "REDAN_COMPILED": "yes"}
            command = [sys.executable, "setup.py", "--quiet", "build_ext", "--inplace"]
            with (folder / "log").open("w") as log:
                subprocess.run(command, cwd=folder, env=environment, stdout=log, stderr=log, check=True)
            (folder / "complete").touch()
    return folder

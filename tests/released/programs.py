"""The programs of released commits, for tests that run them as real nodes.

Guarantees: a release is taken from git once, into ``build/released``, and runs its own code only: its Python fallbacks,
because building its compiled modules would take a minute. The test is skipped where git does not have the commit.
Leaves to the caller: starting and stopping the node.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import sys
from collections.abc import Mapping
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Final, NamedTuple

import pytest

from replication.feature_level import NEWEST_LEVEL
from tests.harness.process import ROOT, NodeProcess
from tests.released.releases import LEVELS

CHECKOUTS: Final = ROOT / "build" / "released"
SOURCES: Final = ("kvservice", "replication", "persistence", "proto", "clients/python", "requirements.lock")
INSTALL_SECONDS_MAX: Final = 100


class Program(NamedTuple):
    """A version of the program."""

    code: Path
    environment: Mapping[str, str | None]
    level: int
    """Its feature level."""

    def is_run_by(self, node: NodeProcess) -> None:
        """Let a node run this version from its next start on."""
        node.code = self.code
        node.level = self.level
        node.environment.update(self.environment)


TODAY: Final = Program(ROOT, {"PYTHONPATH": os.environ.get("PYTHONPATH"), "REDAN_COMPILED": None}, NEWEST_LEVEL)


def released_program(commit: str) -> Program:
    """Return the program of a released commit."""
    return Program(*code_and_environment(commit), LEVELS[commit])


def code_and_environment(commit: str) -> tuple[Path, dict[str, str | None]]:
    """Return the folder with the sources of a commit, and the environment variables with which they run."""
    if not hasattr(os, "RWF_DSYNC"):
        pytest.skip("this Python was built without os.RWF_DSYNC, which the releases need")
    code = CHECKOUTS / commit
    CHECKOUTS.mkdir(parents=True, exist_ok=True)
    with (CHECKOUTS / f"{commit}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        # Which packages a checkout needs of its own depends on those of today.
        complete, pins = code / "complete", (ROOT / "requirements.lock").read_text()
        if not complete.exists() or complete.read_text() != pins:
            check_out(commit, code)
            complete.write_text(pins)
    python_path = os.pathsep.join(str(code / folder) for folder in ("proto", "clients/python", "packages"))
    # Without "no", the editable install would lend it compiled modules of today. A release from before there were any
    # refuses the variable.
    compiled = "no" if (code / "persistence" / "compiled.py").exists() else None
    return code, {"PYTHONPATH": python_path, "REDAN_COMPILED": compiled}


def released_node(commit: str, folder: Path, *options: str) -> NodeProcess:
    """Return a node of a released commit, not started. ``TODAY.is_run_by(node)`` upgrades it at its next start."""
    node = NodeProcess(folder, *options)
    released_program(commit).is_run_by(node)
    return node


def check_out(commit: str, folder: Path) -> None:
    """Put the sources of a commit into a folder, with the packages that it needed and today's program does without."""
    if not shutil.which("git"):
        pytest.skip("git is not installed")
    packed = subprocess.run(["git", "archive", commit, *SOURCES], cwd=ROOT, capture_output=True, check=False)
    if packed.returncode:
        pytest.skip(f"git has no {commit} here: {packed.stderr.decode().strip()}")
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    subprocess.run(["tar", "-x"], cwd=folder, input=packed.stdout, check=True)
    pins = [line for line in (folder / "requirements.lock").read_text().splitlines() if not line.startswith("#")]
    if lacking := [pin for pin in pins if not is_installed(pin.partition("==")[0])]:
        pip = [sys.executable, "-m", "pip", "--disable-pip-version-check"]
        command = [*pip, "install", "--no-deps", "--no-build-isolation", "--target", str(folder / "packages"), *lacking]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=INSTALL_SECONDS_MAX, check=False)
        if ended.returncode:
            pytest.skip(f"{', '.join(lacking)} cannot be installed: {ended.stderr.strip()[-300:]}")
    if any(pin.startswith("snowballstemmer==") for pin in pins):
        # It would use today's PyStemmer instead of its own code.
        (folder / "packages").mkdir(exist_ok=True)
        (folder / "packages" / "Stemmer.py").write_text("raise ImportError\n")


def is_installed(package: str) -> bool:
    try:
        return bool(version(package))
    except PackageNotFoundError:
        return False

"""The programs of released commits, for tests that run them as real nodes.

Guarantees: a release is taken from git once, into ``build/released``, and runs with the Python and the packages of its
image. It uses its Python fallbacks, because building its compiled modules would take a minute. The test is skipped
without the commit or that Python.
Leaves to the caller: starting and stopping the node.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

import pytest

from bench.lib.baseline import NoPythonError, python_of
from replication.feature_level import NEWEST_LEVEL
from tests.harness.process import ROOT, NodeProcess
from tests.released.releases import LEVELS

CHECKOUTS: Final = ROOT / "build" / "released"
SOURCES: Final = (
    "kvservice",
    "replication",
    "persistence",
    "proto",
    "clients/python",
    "pyproject.toml",
    "requirements*",
)


class Program(NamedTuple):
    """A version of the program."""

    code: Path
    python: str
    environment: Mapping[str, str | None]
    level: int
    """Its feature level."""

    def is_run_by(self, node: NodeProcess) -> None:
        """Let a node run this version from its next start on."""
        node.code, node.python = self.code, self.python
        node.level = self.level
        node.environment.update(self.environment)


TODAY: Final = Program(
    ROOT, sys.executable, {"PYTHONPATH": os.environ.get("PYTHONPATH"), "REDAN_COMPILED": None}, NEWEST_LEVEL
)


def released_program(commit: str) -> Program:
    """Return the program of a released commit."""
    code = CHECKOUTS / commit
    CHECKOUTS.mkdir(parents=True, exist_ok=True)
    with (CHECKOUTS / f"{commit}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        complete = code / "complete"
        if not complete.exists() or complete.read_text() != repr(SOURCES):
            check_out(commit, code)
            complete.write_text(repr(SOURCES))
    try:
        python = python_of(code)
    except NoPythonError as error:
        pytest.skip(str(error))
    python_path = os.pathsep.join(str(code / folder) for folder in ("proto", "clients/python"))
    # A release from before there were compiled modules refuses the variable.
    compiled = "no" if (code / "persistence" / "compiled.py").exists() else None
    return Program(code, python, {"PYTHONPATH": python_path, "REDAN_COMPILED": compiled}, LEVELS[commit])


def released_node(commit: str, folder: Path, *options: str) -> NodeProcess:
    """Return a node of a released commit, not started. ``TODAY.is_run_by(node)`` upgrades it at its next start."""
    node = NodeProcess(folder, *options)
    released_program(commit).is_run_by(node)
    return node


def check_out(commit: str, folder: Path) -> None:
    """Put the sources of a commit into a folder."""
    if not shutil.which("git"):
        pytest.skip("git is not installed")
    packed = subprocess.run(["git", "archive", commit, *SOURCES], cwd=ROOT, capture_output=True, check=False)
    if packed.returncode:
        pytest.skip(f"git has no {commit} here: {packed.stderr.decode().strip()}")
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    subprocess.run(["tar", "-x"], cwd=folder, input=packed.stdout, check=True)

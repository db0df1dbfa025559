"""The programs of released commits, for tests that run them as real nodes.

    python -m tests.released.programs   compile the latest release now, so that no test has to wait for it

Guarantees: a release is taken from git once, and runs with the Python and the packages of its image. From 0.7.0 on it
is compiled, in ``build/baseline-COMMIT``, which takes minutes. An older one uses its Python fallbacks, in
``build/released``. The test is skipped without the commit or that Python.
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

from bench.lib.baseline import NoPythonError, built_checkout, python_of
from replication.feature_level import NEWEST_LEVEL
from tests.harness.process import ROOT, NodeProcess
from tests.released.releases import LATEST, LEVELS

COMPILED_LEVEL: Final = 8
"""From this feature level on, a release runs only with its compiled modules."""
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
        node.environment.update({"REDAN_COMPILED": None, **self.environment})


TODAY: Final = Program(ROOT, sys.executable, {"PYTHONPATH": os.environ.get("PYTHONPATH")}, NEWEST_LEVEL)


def released_program(commit: str) -> Program:
    """Return the program of a released commit."""
    if not is_in_git(commit):
        pytest.skip(f"git is not installed, or has no {commit} here")
    # A release that has not been added to this folder yet has the level of today.
    level = LEVELS.get(commit, NEWEST_LEVEL)
    try:
        code = built_checkout(commit) if level >= COMPILED_LEVEL else checked_out(commit)
        python = python_of(code)
    except NoPythonError as error:
        pytest.skip(str(error))
    python_path = os.pathsep.join(str(code / folder) for folder in ("proto", "clients/python"))
    # A release without compiled modules, or without fallbacks, refuses the variable.
    fallbacks = {"REDAN_COMPILED": "no"} if (code / "persistence" / "compiled.py").exists() else {}
    return Program(code, python, {"PYTHONPATH": python_path, **fallbacks}, level)


def released_node(commit: str, folder: Path, *options: str) -> NodeProcess:
    """Return a node of a released commit, not started. ``TODAY.is_run_by(node)`` upgrades it at its next start."""
    node = NodeProcess(folder, *options)
    released_program(commit).is_run_by(node)
    return node


def is_in_git(commit: str) -> bool:
    """Return whether git has a commit, which it does not in a shallow clone or a source archive."""
    command = ["git", "cat-file", "-e", commit]
    return bool(shutil.which("git")) and not subprocess.run(command, cwd=ROOT, capture_output=True).returncode


def checked_out(commit: str) -> Path:
    """Return a folder with the sources of a commit."""
    code = CHECKOUTS / commit
    CHECKOUTS.mkdir(parents=True, exist_ok=True)
    with (CHECKOUTS / f"{commit}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        complete = code / "complete"
        if not complete.exists() or complete.read_text() != repr(SOURCES):
            shutil.rmtree(code, ignore_errors=True)
            code.mkdir()
            packed = subprocess.check_output(["git", "archive", commit, *SOURCES], cwd=ROOT)
            subprocess.run(["tar", "-x"], cwd=code, input=packed, check=True)
            complete.write_text(repr(SOURCES))
    return code


if __name__ == "__main__":
    if is_in_git(LATEST):
        released_program(LATEST)
    else:
        print(f"released: git has no {LATEST} here (the tests that run the latest release are skipped)")

"""Earlier commits to compare with. The usual one is the latest release.

Guarantees: a commit runs with its own version of Python and its own locked packages, as its image does. Both sides have
all compiled modules.
"""

from __future__ import annotations

import fcntl
import os
import re
import shutil
import subprocess
import sys
import tomllib
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from bench.lib.experiment import progress
from bench.lib.report import ROOT

COMMIT: Final = "a551832"


class NoPythonError(Exception):
    """The version of Python that a commit needs is not installed."""


def built_baseline(checkout: Path | None) -> Path:
    """Return a built checkout of the release: the given one, or one that is made at the first call."""
    return _checked(checkout.resolve() if checkout else built_checkout(COMMIT))


def built_commit(revision: str) -> Path:
    """Return a built checkout of a commit, which is made at the first call."""
    # The folder is named after the hash, because a name such as HEAD~1 means another commit later.
    command = ["git", "rev-parse", "--verify", f"{revision}^{{commit}}"]
    return _checked(built_checkout(subprocess.check_output(command, cwd=ROOT, text=True)[: len(COMMIT)]))


def _checked(checkout: Path) -> Path:
    for folder in (ROOT, checkout):
        for check in ("require", "load"):
            subprocess.run([*running_from(folder), python_of(folder), "compiled_modules.py", check], check=True)
    return checkout


def python_of(checkout: Path) -> str:
    """Return the interpreter that runs a checkout. An environment is made at the first call that needs it."""
    version, pins = _oldest_python(checkout), _pins(checkout)
    if (version, pins) == (_oldest_python(ROOT), _pins(ROOT)):
        return sys.executable
    # The system's is preferred: it is optimised, and it has os.RWF_DSYNC, which releases up to 0.6.0 need.
    other = shutil.which(f"python{version}", path=os.defpath) or shutil.which(f"python{version}")
    python = sys.executable if version == _oldest_python(ROOT) else other
    if python is None:
        raise NoPythonError(f"{checkout.name} runs on Python {version}, and python{version} is not in PATH")
    pins += re.findall(r"^(?:cython|setuptools)==\S+", (checkout / "requirements-dev.lock").read_text(), re.MULTILINE)
    folder = ROOT / "build" / "environments" / f"{version}-{zlib.crc32(' '.join(pins).encode()):08x}"
    with _locked(folder):
        if not (folder / "complete").exists():
            subprocess.run([python, "-m", "venv", "--without-pip", folder], check=True)
            pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "--python", folder]
            subprocess.run([*pip, "install", "--quiet", "--no-deps", "--no-compile", *pins], check=True)
            (folder / "complete").touch()
    return str(folder / "bin" / "python")


def _pins(checkout: Path) -> list[str]:
    return re.findall(r"^\S+==\S+", (checkout / "requirements.lock").read_text(), re.MULTILINE)


def _oldest_python(checkout: Path) -> str:
    supported = tomllib.loads((checkout / "pyproject.toml").read_text())["project"]["requires-python"]
    return supported.removeprefix(">=").partition(",")[0]


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def running_from(checkout: Path) -> list[str]:
    """Return the beginning of a command line that makes Python import Redan from a checkout."""
    folders = [checkout, checkout / "proto", checkout / "clients" / "python"]
    return ["env", f"--chdir={checkout}", f"PYTHONPATH={os.pathsep.join(map(str, folders))}"]


def built_checkout(commit: str) -> Path:
    """Return a checkout of a hash with the modules that this machine can compile. The first call takes minutes."""
    folder = ROOT / "build" / f"baseline-{commit}"
    with _locked(folder):
        if not (folder / "complete").exists():
            progress(f"building {commit} with its output in {folder / 'log'}")
            sources = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
            subprocess.run(["tar", "-x"], cwd=folder, input=sources, check=True)
            command = [python_of(folder), "setup.py", "--quiet", "build_ext", "--inplace"]
            with (folder / "log").open("w") as log:
                subprocess.run(command, cwd=folder, stdout=log, stderr=log, check=True)
            (folder / "complete").touch()
    return folder

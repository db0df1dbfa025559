"""Tests of which clients are built and tested when their build tools are missing, too old or installed."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path
from typing import Final

import pytest

from tests.harness.process import ROOT

TOOLS = ("bash", "cut", "dirname", "flock", "mkdir", "rm", "sort")
WAIT_S = 120


def path_with(folder: Path, **versions: str) -> dict[str, str]:
    """Return an environment whose PATH has only basic utilities and fake tools that print the given versions."""
    folder.mkdir()
    for name in TOOLS:
        (folder / name).symlink_to(shutil.which(name) or pytest.skip(f"{name} is not on this machine"))
    for name, version in versions.items():
        (folder / name).write_text(f"#!{shutil.which('bash')}\necho {version}\n")
        (folder / name).chmod(0o755)
    # Setting GO and CARGO hides real installations that this machine may have outside PATH.
    return {"PATH": str(folder), "GO": str(folder / "go"), "CARGO": str(folder / "cargo")}


OLD_AND_NEW: Final = {
    "go": ({"go": "go1.26.9"}, {"go": "go1.27.0"}, {"go": "go1.100"}),
    "java": (
        {"javac": "javac 21.0.2", "mvn": "Apache Maven 3.10.0"},
        {"javac": "javac 25", "mvn": "Apache Maven 3.10.0"},
        {"javac": "javac 26.0.1", "mvn": "Apache Maven 4.0.0"},
    ),
    "node": ({"node": "v24.20.1", "npm": "11"}, {"node": "v26.0.0", "npm": "11"}, {"node": "v100.1.2", "npm": "11"}),
    "rust": ({"cargo": "cargo 1.99.0"}, {"cargo": "cargo 1.100.0"}, {"cargo": "cargo 2.1.0"}),
}


def step(root: Path, folder: Path, *words: str, **versions: str) -> str:
    """Run a script of .ci/clients with fake tools of the given versions, and return its output."""
    environment = path_with(folder, **versions)
    command = ["bash", str(root / ".ci" / "clients" / words[0]), *words[1:]]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=True, timeout=WAIT_S)
    return done.stdout


@pytest.mark.parametrize("language", OLD_AND_NEW)
def test_client_build_reports_missing_or_outdated_tools(tmp_path: Path, language: str) -> None:
    old, *new = OLD_AND_NEW[language]
    assert "there is no" in step(ROOT, tmp_path / "none", "step", language, "lacks")
    assert "is too old" in step(ROOT, tmp_path / "old", "step", language, "lacks", **old)
    for number, versions in enumerate(new):
        assert step(ROOT, tmp_path / str(number), "step", language, "lacks", **versions) == ""


def test_client_build_reports_an_outdated_maven(tmp_path: Path) -> None:
    said = step(ROOT, tmp_path / "old", "step", "java", "lacks", javac="javac 25", mvn="Apache Maven 3.9.11")
    assert said.startswith("Maven 3.9.11 is too old")


def test_client_build_without_tools_skips_every_client_and_succeeds(tmp_path: Path) -> None:
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    for steps in (ROOT / ".ci" / "clients" / "languages").iterdir():
        (tmp_path / "clients" / steps.name).mkdir(parents=True)
    said = step(tmp_path, tmp_path / "bin", "build_all")
    for language, line in zip(sorted(["python", *OLD_AND_NEW]), said.splitlines(), strict=True):
        assert f"tests of clients/{language} are skipped" in line
    assert list((tmp_path / "build" / "clients").glob("*.built")) == []

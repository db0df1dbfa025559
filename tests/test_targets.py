"""Each test is in exactly one part of the suite, and CI fails where `make test` skips."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness import targets
from tests.harness.process import ROOT, TIMEOUT_S

FILES = {
    "tests/test_some.py": """
import pytest
def test_plain(): pass
@pytest.mark.root
def test_marked(): pass
@pytest.mark.skipif(True, reason="no tool")
def test_skipped_by_marker(): pass
def test_skipped_inside(): pytest.skip("no tool")
def test_kernel(): pytest.skip("no IPv6 here")
""",
    "tests/helm/test_chart.py": "def test_in_folder(): pass",
    "clients/tests/test_installing.py": "def test_at_night(): pass",
    "tests/system/test_cluster.py": "def test_main(): pass",
    "tests/system/test_packages.py": "def test_framework(): pass",
    "tests/kubernetes/test_drill.py": "def test_quick(): pass",
    "tests/system/test_other.py": "def test_other(): pass",
}


def outcomes(folder: Path, part: str, no_skips: str) -> dict[str, str]:
    for name, text in FILES.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    command = [sys.executable, "-m", "pytest", "-v", "-p", "targets", "-W", "ignore", f"--part={part}"]
    environment = {
        "PATH": os.environ["PATH"],
        "PYTHONPATH": str(Path(targets.__file__).parent),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "TEST_NO_SKIPS": no_skips,
    }
    ended = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S)
    return dict(re.findall(r"^\S*tests/\S+::test_(\w+) ([A-Z]+)", ended.stdout, re.MULTILINE))


@pytest.mark.parametrize(("no_skips", "by_marker", "inside"), [("", "SKIPPED", "SKIPPED"), ("1", "ERROR", "FAILED")])
def test_basic_test_suite_runs_only_ordinary_tests_and_can_treat_skips_as_failures(
    no_skips: str, by_marker: str, inside: str, tmp_path: Path
) -> None:
    assert outcomes(tmp_path, "basic", no_skips) == {
        "plain": "PASSED",
        "main": "PASSED",
        "quick": "PASSED",
        "skipped_by_marker": by_marker,
        "skipped_inside": inside,
        "kernel": "SKIPPED",
    }


@pytest.mark.parametrize(
    ("job", "names"), [("server", ["marked", "other"]), ("deployment", ["in_folder"]), ("clients", ["framework"])]
)
def test_each_test_outside_basic_suite_runs_and_is_timed_in_exactly_one_ci_job(
    job: str, names: list[str], tmp_path: Path
) -> None:
    assert outcomes(tmp_path, job, "1") == dict.fromkeys(names, "PASSED")
    durations = (tmp_path / "build" / "durations" / f"{job}.tsv").read_text()
    assert sorted(re.findall(r"^[\d.]+\t[\d.]+\t.*::test_(\w+)$", durations, re.MULTILINE)) == names


def test_ci_script_runs_every_job_and_rejects_unknown_job_name() -> None:
    ended = subprocess.run([ROOT / ".ci/run", "sever"], capture_output=True, text=True, timeout=TIMEOUT_S)
    assert (ended.returncode, "there is no job 'sever'" in ended.stderr) == (2, True)
    script, jobs = (ROOT / ".ci/run").read_text(), ["server", *targets.JOB_PATHS]
    assert f"set -- {' '.join(jobs)}\n" in script
    assert re.findall(r" pytest-(\w+)", script) == jobs


def test_nightly_suite_selects_only_nightly_tests(tmp_path: Path) -> None:
    assert outcomes(tmp_path, "nightly", "1") == {"at_night": "PASSED"}


def test_paths_listed_in_test_selection_plugin_exist() -> None:
    named = [*targets.MAIN_SYSTEM_TESTS, *sum((targets.MARKED_PATHS | targets.JOB_PATHS).values(), ())]
    assert [path for path in named if not (ROOT / path).exists()] == []

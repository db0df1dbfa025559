"""Each test is in exactly one part of the suite, and CI fails where `make test` skips."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness import durations, targets, worker_pool
from tests.harness.process import ROOT, TIMEOUT_S

CI_TARGETS = (
    *("install", "tools", "test", "check", "sanitizer-sample"),
    *(".venv/.collected-server", "lint-new", "client-unit-tests", "pytest-jobs"),
)
FILES = {
    "tests/persistence/test_some.py": """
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
    "tests/system/test_examples.py": "def test_framework(): pass",
    "tests/kubernetes/test_drill.py": "def test_quick(): pass",
    "tests/test_sweep.py": "from tests.harness.sizes import sized\ndef test_sampled(): pass",
    "tests/test_random.py": """
from hypothesis import given, strategies
@given(strategies.none())
def test_random(value): pass
""",
    "tests/system/test_other.py": "def test_other(): pass",
}


def output_of(folder: Path, files: dict[str, str], *options: str, no_skips: str = "1") -> str:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    command = [sys.executable, "-m", "pytest", "-v", "-p", targets.__name__, "-W", "ignore", *options]
    environment = {
        "PATH": os.environ["PATH"],
        "PYTHONPATH": str(ROOT),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "TEST_NO_SKIPS": no_skips,
    }
    ended = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S)
    return ended.stdout


def outcomes(folder: Path, parts: str, no_skips: str) -> dict[str, str]:
    output = output_of(folder, FILES, *(f"--part={part}" for part in parts.split()), no_skips=no_skips)
    return dict(re.findall(r"^\S*tests/\S+::test_(\w+) ([A-Z]+)", output, re.MULTILINE))


@pytest.mark.parametrize(("no_skips", "by_marker", "inside"), [("", "SKIPPED", "SKIPPED"), ("1", "ERROR", "FAILED")])
def test_basic_test_suite_runs_only_ordinary_tests_and_can_treat_skips_as_failures(
    no_skips: str, by_marker: str, inside: str, tmp_path: Path
) -> None:
    assert outcomes(tmp_path, "basic", no_skips) == {
        "plain": "PASSED",
        "main": "PASSED",
        "skipped_by_marker": by_marker,
        "skipped_inside": inside,
        "kernel": "SKIPPED",
    }


@pytest.mark.parametrize(
    ("job", "names"),
    [
        ("server", ["marked", "other", "random", "sampled"]),
        ("deployment", ["in_folder", "quick"]),
        ("clients", ["framework"]),
        ("server deployment clients", ["framework", "in_folder", "marked", "other", "quick", "random", "sampled"]),
    ],
)
def test_each_test_outside_basic_suite_runs_and_is_timed_in_exactly_one_ci_job(
    job: str, names: list[str], tmp_path: Path
) -> None:
    assert outcomes(tmp_path, job, "1") == dict.fromkeys(names, "PASSED")
    rows = durations.read_rows(tmp_path / durations.MEASURED / "jobs.tsv")
    assert sorted(row.name.partition("::test_")[2] for row in rows) == names


@pytest.mark.slow
def test_worker_pool_starts_with_unknown_and_long_files_and_shows_failures_before_the_end(tmp_path: Path) -> None:
    text = "def test_first(): assert False\ndef test_second(): pass"
    files = {f"tests/system/test_{name}.py": text for name in ("brief", "long", "medium", "new")}
    seconds = {"brief": 1, "gone": 7, "long": 9, "medium": 5}
    rows = [durations.Row(each, 0, f"jobs tests/system/test_{name}.py") for name, each in seconds.items()]
    durations.write_rows(tmp_path / durations.TABLE, rows)
    output = output_of(tmp_path, files, "-p", "xdist", "-n", "2", "-p", "tests.harness.worker_pool", "--part=server")
    ran = re.findall(r"^\[(gw\d)\] .* tests/system/test_(\w+)\.py", output, re.MULTILINE)
    first_of_workers = dict(reversed(ran))
    assert sorted(first_of_workers.values()) == ["long", "new"]
    assert "4 failed, 4 passed" in output
    assert output.partition("= FAILURES =")[0].count("::test_first failed") == 4


def test_table_of_durations_sums_up_files_and_make_targets(tmp_path: Path) -> None:
    for command, status in (("echo said", 0), ("echo said; exit 3", 3)):
        ended = subprocess.run([ROOT / ".ci/timed", "image", command], cwd=tmp_path, capture_output=True, text=True)
        assert (ended.returncode, ended.stdout) == (status, "said\n")
    (tmp_path / durations.MEASURED / "basic.tsv").write_text("8\t1\ta.py::test_one\n")
    (tmp_path / durations.MEASURED / "jobs.tsv").write_text("2\t1\ta.py::test_two\n3\t1\ta.py::test_three\n")
    earlier = [durations.Row(1, 1, name) for name in ("jobs gone.py", "nightly b.py")]
    durations.write_rows(tmp_path / durations.TABLE, earlier)
    durations.write_table(tmp_path)
    names = [row.name for row in durations.read_rows(tmp_path / durations.TABLE)]
    assert sorted(names) == ["basic a.py", "jobs a.py", "make image", "nightly b.py"]
    assert durations.seconds_in("jobs", tmp_path) == {"a.py": 5}


def test_ci_script_runs_every_job_and_rejects_unknown_job_name() -> None:
    ended = subprocess.run([ROOT / ".ci/run", "sever"], capture_output=True, text=True, timeout=TIMEOUT_S)
    assert (ended.returncode, "there is no job 'sever'" in ended.stderr) == (2, True)
    script, jobs = (ROOT / ".ci/run").read_text(), ["server", *targets.JOB_PATHS]
    assert f"set -- {' '.join(jobs)}\n" in script
    assert f"CI_JOBS = {' '.join(jobs)}\n" in (ROOT / "Makefile").read_text()


@pytest.mark.parametrize("failing", ["nothing", *CI_TARGETS[1:]])
def test_ci_script_makes_every_target_and_fails_if_any_does(failing: str, tmp_path: Path) -> None:
    for folder in (".ci", "build"):
        (tmp_path / folder).mkdir()
    script = shutil.copy(ROOT / ".ci/run", tmp_path / ".ci")
    (tmp_path / "Makefile").write_text(f"{' '.join(CI_TARGETS)}:\n\t@echo made $@; test $@ != {failing}\n")
    environment = {"PATH": os.environ["PATH"]}
    ended = subprocess.run([script], env=environment, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert sorted(re.findall(r"^made (\S+)$", ended.stdout, re.MULTILINE)) == sorted(CI_TARGETS)
    assert ended.returncode == (failing != "nothing")


def test_nightly_suite_selects_nightly_tests_and_those_of_which_ci_runs_a_sample(tmp_path: Path) -> None:
    assert outcomes(tmp_path, "nightly", "1") == dict.fromkeys(["at_night", "random", "sampled"], "PASSED")


def test_only_test_modules_choose_a_size_so_that_nightly_tests_find_every_sampled_test() -> None:
    files = [path for folder in ("tests", "clients/tests") for path in (ROOT / folder).rglob("*.py")]
    helpers = [path for path in files if not path.name.startswith("test_")]
    assert [path.name for path in helpers if re.search(r"\b(sized\(|IS_SAMPLE)", path.read_text())] == ["sizes.py"]


@pytest.mark.slow
@pytest.mark.skipif(not worker_pool.may_raise_priority(), reason="this machine lets no process raise its priority")
def test_worker_pool_lowers_the_priority_of_simulations_only(tmp_path: Path) -> None:
    usual = os.nice(0)
    text = "import os\ndef test_priority(): assert os.nice(0) == {}"
    files = {
        "tests/simulation/test_first.py": text.format(min(usual + worker_pool.NICENESS, 19)),
        "tests/system/test_second.py": text.format(usual),
        "pytest.ini": "[pytest]\ntimeout = 60",
    }
    plugins = ("-p", "xdist", "-p", "timeout", "-p", worker_pool.__name__)
    assert "2 passed" in output_of(tmp_path, files, *plugins, "-n", "1", "--part=server")


def test_paths_listed_in_test_selection_plugin_exist() -> None:
    named = [*targets.BASIC_PATHS]
    named += sum((targets.MARKED_PATHS | targets.JOB_PATHS).values(), ())
    assert [path for path in named if not (ROOT / path).exists()] == []

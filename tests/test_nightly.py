"""The nightly tests run in stages, and a run that was cut off goes on."""

import os
import subprocess
import sys

import pytest

from tests.harness.process import ROOT, TIMEOUT_S

pytestmark = pytest.mark.slow

NOTING = """
import os, signal, pytest
from pathlib import Path
pytestmark = pytest.mark.nightly
@pytest.fixture(autouse=True)
def note(request):
    with open("build/ran", "a") as ran:
        print(request.node.name.removeprefix("test_"), file=ran)
"""
FILES = {
    ".gitignore": "build\n__pycache__\n.pytest_cache",
    "pytest.ini": "[pytest]\ntimeout = 60\naddopts = -p xdist -p timeout -p tests.harness.targets",
    "tests/simulation/test_a.py": NOTING + "def test_simulated(): pass",
    "tests/system/test_b.py": NOTING
    + """
@pytest.mark.alone
def test_alone(): pass
def test_first(): assert not Path("build/fail").exists()
def test_second():
    if Path("build/cut").exists():
        while not any("test_first" in path.read_text() for path in Path("build/nightly").iterdir()): pass
        os.killpg(0, signal.SIGKILL)
""",
}


@pytest.fixture
def project(tmp_path):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    (tmp_path / "build").mkdir()
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com"]
    for arguments in (["init"], ["add", "."], ["commit", "--message=Add tests"]):
        subprocess.run([*git, *arguments], cwd=tmp_path, capture_output=True, check=True)
    return tmp_path


def run_nightly(project, *conditions):
    """Return the exit code, the tests that have begun, and the output."""
    for name in ("cut", "fail", "ran"):
        (project / "build" / name).unlink(missing_ok=True)
    for name in (*conditions, "ran"):
        (project / "build" / name).touch()
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    ended = subprocess.run(
        [sys.executable, "-m", "tests.nightly", "--jobs", "1"],
        cwd=project, env=environment, capture_output=True, text=True, timeout=3 * TIMEOUT_S, start_new_session=True,
    )  # fmt: skip
    return ended.returncode, (project / "build" / "ran").read_text().split(), ended.stdout


def test_nightly_run_that_was_cut_off_goes_on_with_its_failures_and_the_next_begins_anew(project):
    assert run_nightly(project, "cut", "fail")[:2] == (-9, ["first", "second"])
    status, ran, output = run_nightly(project)
    assert (status, ran) == (1, ["second", "simulated", "alone"])
    assert "test_first failed\nnightly: 3 passed, 1 failed\n" in output
    assert run_nightly(project)[:2] == (0, ["first", "second", "simulated", "alone"])


def test_nightly_run_begins_anew_after_a_change_of_the_code(project):
    run_nightly(project, "cut")
    with (project / "tests/simulation/test_a.py").open("a") as changed:
        changed.write("\n# changed")
    assert run_nightly(project, "cut")[1] == ["first", "second"]


def test_module_that_leaks_descriptors_fails(project):
    (project / "tests/test_leak.py").write_text("import os\ndef test_leak(): [os.dup(0) for _ in range(300)]")
    environment = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "tests/test_leak.py"]
    ended = subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert (ended.returncode, "has left 300 file descriptors open" in ended.stdout) == (1, True)

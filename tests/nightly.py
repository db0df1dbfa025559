"""Runs the nightly tests: `make nightly-tests`. Other arguments than ``--jobs`` go to pytest.

Simulations would starve real nodes until their elections fail, so the tests run in stages, one after the other.

Guarantees: a run that was cut off goes on where it was, if the code and the arguments are the same. Its failures so far
still count. Once a run has ended, the next one begins anew.
"""

import argparse
import hashlib
import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

import pytest

from tests.harness.kept_results import read_results

RESULTS: Final = Path("build", "nightly")
PYTEST: Final = (sys.executable, "-m", "pytest", "-rfEs", "--durations=20", "--part=nightly")
PLUGINS: Final = ("-p", "tests.harness.worker_pool", "-p", "tests.harness.kept_results")
# The order of sets is the same in every run, so that no test fails by chance.
ENVIRONMENT: Final = {"TEST_NO_SKIPS": "1", "PYTHONHASHSEED": "0"}
ENDED: Final = (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.NO_TESTS_COLLECTED)


def stages(cores: int) -> dict[str, int]:
    """Return the markers that select the tests of each stage, and how many workers it has."""
    return {
        # Tests with real processes spend much of their time waiting for elections and timeouts.
        "not deterministic and not alone": cores * 3 // 2,
        "deterministic and not alone": cores,
        "alone": 1,
    }


def git(*arguments: str) -> bytes:
    return subprocess.run(["git", *arguments], capture_output=True, check=True).stdout


def results_path(arguments: list[str]) -> Path:
    """Return the file for the results of this commit, with its uncommitted changes, and these arguments."""
    digest = hashlib.sha256(git("diff", "--binary", "HEAD") + repr(arguments).encode())
    for name in git("ls-files", "--others", "--exclude-standard", "-z").split(b"\0")[:-1]:
        digest.update(name + Path(os.fsdecode(name)).read_bytes())
    return RESULTS / f"{git('rev-parse', '--short=12', 'HEAD').decode().strip()}-{digest.hexdigest()[:8]}.jsonl"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--jobs", type=int, default=os.process_cpu_count(), help="the number of cores to use")
    options, arguments = parser.parse_known_args()
    path = results_path(arguments)
    path.parent.mkdir(parents=True, exist_ok=True)
    if earlier := read_results(path):
        print(f"nightly: going on after {len(earlier)} tests, whose results are in {path}", flush=True)
    began_s = time.monotonic()
    has_failed = False
    for markers, workers in stages(options.jobs).items():
        print(f"nightly: the tests that are {markers}, {workers} at a time", flush=True)
        command = [*PYTEST, *PLUGINS, f"--results={path}", "-n", str(workers), "-m", markers, *arguments]
        status = subprocess.run(command, env=os.environ | ENVIRONMENT, check=False).returncode
        if status not in ENDED:
            print(f"nightly: pytest has stopped with status {status}; the same command goes on from there")
            return 2
        # A module that cannot be imported has no result.
        has_failed |= status == pytest.ExitCode.TESTS_FAILED
    results = read_results(path)
    path.unlink()
    failed = [name for name, has_passed in results.items() if not has_passed]
    for name in failed:
        print(f"nightly: {name} failed")
    minutes, seconds = divmod(round(time.monotonic() - began_s), 60)
    print(f"nightly: {len(results) - len(failed)} passed, {len(failed)} failed")
    print(f"nightly: {len(results) - len(earlier)} tests took {minutes} min {seconds} s")
    return int(has_failed or bool(failed) or not results)


if __name__ == "__main__":
    sys.exit(main())

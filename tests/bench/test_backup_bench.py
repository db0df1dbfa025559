"""The benchmark of backup and restore runs, small. No times are asserted."""

import shutil
import subprocess
import sys

import pytest

from bench.lib.report import ROOT


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("redis-server") is None, reason="redis-server is not installed")
def test_the_benchmark_prints_its_table() -> None:
    command = [sys.executable, "-m", "bench.features.backup", "--keys", "1000", "--rounds", "1"]
    rows = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()[2:6]
    assert [row.startswith("| ") for row in rows] == [True] * 4

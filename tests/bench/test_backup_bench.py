"""The benchmark of backup and restore runs, small. No times are asserted."""

import shutil
import subprocess
import sys

import pytest

from bench.report import ROOT


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("redis-server") is None, reason="redis-server is not installed")
def test_the_benchmark_prints_the_rows_that_the_manual_shows() -> None:
    command = [sys.executable, "-m", "bench.backup", "--keys", "1000", "--rounds", "1"]
    rows = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()[2:6]
    page = (ROOT / "docs" / "backup.md").read_text()
    assert [f"|{row.split('|')[1]}|" in page for row in rows] == [True] * 4

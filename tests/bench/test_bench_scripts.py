"""Every benchmark runs at a small size and writes a result. No timings are asserted."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from bench.__main__ import measure, unmet_requirements
from bench.apps import tables
from bench.apps.compare import missing_tools, parse
from bench.apps.loads import LOADS
from bench.lib.report import ROOT
from bench.published import PARTS, read
from bench.render import tables_of
from bench.waits.jobs import JOBS
from bench.waits.servers import SlowRedis, started
from bench.waits.trial import Trial

SCRIPT_SECONDS_MAX = 240

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def skip_without_redis() -> None:
    for program in ("redis-server", "redis-benchmark"):
        if shutil.which(program) is None:
            pytest.skip(f"{program} is not installed")


def ran(command: list[str], results: Path) -> dict[str, Any]:
    """Run a benchmark with its results in a folder of the test; return the one result."""
    environment = {**os.environ, "BENCH_RESULTS": str(results)}
    environment["PYTHONPATH"] = f"{ROOT}{os.pathsep}{ROOT / 'proto'}"
    done = subprocess.run(
        command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=SCRIPT_SECONDS_MAX, check=False
    )
    assert done.returncode == 0, done.stderr[-3000:]
    [path] = results.glob("*.json")
    content: dict[str, Any] = json.loads(path.read_text())
    return content


def skip_without_bench_tools() -> None:
    if missing := missing_tools(parse([])):
        pytest.skip(f"{' and '.join(missing)} needed: make bench-tools")


@pytest.mark.parametrize("name", PARTS)
def test_each_published_benchmark_runs_and_its_result_renders_as_table(name: str, tmp_path: Path) -> None:
    if unmet := list(unmet_requirements([name], is_quick=True)):
        pytest.skip(f"needs {', '.join(unmet)}")
    measure(name, tmp_path, is_quick=True)
    assert tables_of(read(tmp_path)[name]).count("\n|") >= 2, "a head, a rule and a row"


def test_every_application_benchmark_runs_on_redis_valkey_and_redan_and_yields_a_table(tmp_path: Path) -> None:
    skip_without_bench_tools()
    command = [sys.executable, "-m", "bench.apps", "--quick", "--load", *LOADS]
    content = ran([*command, "--product", "redis", "valkey", "redan"], tmp_path)
    measured = [(each["load"], each["product"], each["nodes"]) for each in content["series"] if each["route"] == "all"]
    left_out = {("set-alone", "redis", 3), ("set-alone", "valkey", 3)}
    assert set(measured) == set(product(LOADS, ("redis", "valkey", "redan"), (1, 3))) - left_out
    incomplete = [row for row in tables.all_tables(content).splitlines() if "–" in row]
    # Redis has no ratio to itself.
    assert [row for row in incomplete if "one client" not in row and "Redis, clients at" not in row] == []


def test_benchmark_of_waits_has_figures_for_every_job_on_redis_and_redan(tmp_path: Path) -> None:
    skip_without_bench_tools()
    command = [sys.executable, "-m", "bench.waits", "--nodes", "3", "--rounds", "1", "--scale", "0.01"]
    [table] = ran([*command, "--only", *JOBS], tmp_path)["tables"]
    assert [row[0] for row in table["rows"]] == list(JOBS)
    assert table["head"] == ["Job", "Longest wait: Redis", "Longest wait: Redan", "Job: Redis", "Job: Redan"]
    assert all(figure > 0 for row in table["rows"] for figure in row[1:])


def test_benchmark_of_growth_has_every_step_with_and_without_a_hash_tag(tmp_path: Path) -> None:
    [table] = ran([sys.executable, "-m", "bench.waits.growth", "--keys", "10000"], tmp_path)["tables"]
    steps = ("load", "snapshot", "KEYS", "FLUSHALL")
    assert [row[1:3] for row in table["rows"]] == [[tag, step] for tag in ("no", "yes") for step in steps]


@pytest.mark.parametrize("name", ["pipe-geoadd", "multi", "json-burst"])
def test_job_of_the_benchmark_of_waits_fails_if_its_writes_are_refused(name: str) -> None:
    skip_without_bench_tools()
    _, job = JOBS[name]
    with started(SlowRedis(sync_us=0)) as redis:
        trial = Trial(redis.server(), scale=0.01)
        trial.call("ACL", "SETUSER", "default", "-geoadd", "-hincrby", "-zadd")
        with pytest.raises(RuntimeError, match=r"NOPERM|errors: 200"):
            job(trial)


def test_benchmark_comparing_two_git_checkouts_reports_a_result_for_each(tmp_path: Path) -> None:
    skip_without_redis()
    other = tmp_path / "other"
    other.symlink_to(ROOT)
    command = [sys.executable, "-m", "bench.pairs", "--rounds", "1", "--nodes", "1", "--keys", "1000"]
    command += ["--load", "set 2 4 200"]
    done = subprocess.run(
        [*command, str(ROOT), str(other)],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": f"{ROOT}{os.pathsep}{ROOT / 'proto'}"},
        capture_output=True,
        text=True,
        timeout=SCRIPT_SECONDS_MAX,
        check=False,
    )
    assert done.returncode == 0, done.stderr[-3000:]
    first, second = done.stdout.splitlines()
    assert first.startswith(f"set 2 4 200                0 {ROOT.name}")
    assert "ratio 1.000 (1.00 to 1.00)" in first
    assert second.startswith("set 2 4 200                1 other")

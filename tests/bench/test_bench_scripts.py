"""Every benchmark runs, small, and writes a result that the documents could be filled from. No times are asserted."""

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

from bench.apps.compare import missing_tools, parse
from bench.apps.loads import LOADS
from bench.decisions.run_all import SCRIPTS, command_of
from bench.features import collection_memory, key_order, large_collections, shard_costs
from bench.lib.report import ROOT
from bench.render import APPS, figures_of

NEEDS_REDIS = {"recovery", "runtimes", "protocols", "fsync_modes", "second_copy"}
SCRIPT_SECONDS_MAX = 240

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def skip_without_redis() -> None:
    for program in ("redis-server", "redis-benchmark"):
        if shutil.which(program) is None:
            pytest.skip(f"{program} is not installed")


def ran(command: list[str], results: Path) -> dict[str, Any]:
    """Run a benchmark with its results in a folder of the test; return the one result."""
    # No test fetches anything: a package that is only wanted by one measurement is left out unless it is there.
    environment = {**os.environ, "BENCH_RESULTS": str(results), "PIP_NO_INDEX": "1"}
    environment["PYTHONPATH"] = f"{ROOT}{os.pathsep}{ROOT / 'proto'}"
    done = subprocess.run(
        command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=SCRIPT_SECONDS_MAX, check=False
    )
    assert done.returncode == 0, done.stderr[-3000:]
    [path] = (results / "quick").glob("*.json")
    content: dict[str, Any] = json.loads(path.read_text())
    return content


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_measurement_behind_a_decision_runs_and_can_be_shown(name: str, tmp_path: Path) -> None:
    if name in NEEDS_REDIS:
        skip_without_redis()
    content = ran(command_of(name, quick=True), tmp_path)
    assert content["name"] == name
    assert content["environment"]["cores"] == os.cpu_count()
    shown = figures_of(name, tmp_path / "quick")
    assert shown.count("\n|") >= 3, "a head, a rule and a row"
    assert content["environment"]["date"] in shown


def numbers_of(figure: dict[str, Any]) -> list[float]:
    return [*figure["redis"]["values"], *figure["redan"]["values"]]


@pytest.mark.parametrize("section", ["throughput", "connections", "million", "grpc"])
def test_a_section_of_the_comparison_measures_both_servers_in_every_round(section: str, tmp_path: Path) -> None:
    skip_without_redis()
    command = [sys.executable, "-m", "bench", "--quick", "--rounds", "1", "--seconds", "0.05", "--only", section]
    figures = ran(command, tmp_path)["runs"][section]["figures"]
    assert figures
    for figure in figures:
        assert all(number >= 0 for number in numbers_of(figure))
        assert len(figure["redan"]["values"]) == 1, figure["name"]
        only_ours = section == "grpc" or "event-loop lag" in figure["name"]
        assert len(figure["redis"]["values"]) == (0 if only_ours else 1), figure["name"]


def test_every_load_of_applications_runs_on_every_product_and_can_be_shown(tmp_path: Path) -> None:
    if missing := missing_tools(parse([])):
        pytest.skip(f"{' and '.join(missing)} needed: make bench-tools")
    content = ran([sys.executable, "-m", "bench", "--quick", "--only", "apps"], tmp_path)
    measured = [(each["load"], each["product"], each["nodes"]) for each in content["series"] if each["route"] == "all"]
    left_out = {("set-alone", "redis", 3), ("set-alone", "valkey", 3)}
    assert set(measured) == set(product(LOADS, ("redis", "valkey", "redan"), (1, 3))) - left_out
    assert len(content["first_scripts"]) == 3
    for part in APPS:
        shown = figures_of(f"apps {part}", tmp_path / "quick")
        assert shown.count("\n|") >= 3
        assert all("one client" in row for row in shown.splitlines() if "–" in row), "a figure is missing"


def test_two_trees_are_compared_by_loads_in_turn(tmp_path: Path) -> None:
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


def test_the_cost_of_a_request_is_measured_with_and_without_shards(capsys: pytest.CaptureFixture[str]) -> None:
    skip_without_redis()
    shard_costs.measure(rounds=1, scale=0.01, counts=[2])
    rows = [row.split(" | ") for row in capsys.readouterr().out.splitlines()[2:]]
    assert [row[1] for row in rows] == ["2"] * len(shard_costs.LOADS)
    assert all(float(row[column].split()[0]) > 0 for row in rows for column in (2, 4, 5))


def test_whatever_is_done_to_a_large_collection_is_timed(monkeypatch: pytest.MonkeyPatch) -> None:
    lines: list[str] = []
    monkeypatch.setattr(sys, "argv", ["large_collections", "--elements", "3000"])
    large_collections.main(lines.append)
    assert [line.split(":")[0] for line in lines] == ["Hash", "List", "Set", "SortedSet"]
    assert all("freeing" in line and "snapshot" in line for line in lines)


def test_keys_in_order_cost_something(monkeypatch: pytest.MonkeyPatch) -> None:
    lines: list[str] = []
    monkeypatch.setattr(key_order, "KEYS", 20_000)
    monkeypatch.setattr(key_order, "CHANGED", 1_000)
    key_order.main(lines.append)
    assert [line.split()[0] for line in lines[:3]] == ["without", "made", "with"]
    assert lines[3].endswith("bytes a key")


def test_collections_take_memory_here_and_in_redis(monkeypatch: pytest.MonkeyPatch) -> None:
    skip_without_redis()
    lines: list[str] = []
    monkeypatch.setattr(sys, "argv", ["collection_memory", "--count", "20000"])
    collection_memory.main(lines.append)
    assert len(lines) == 1 + 2 * 4

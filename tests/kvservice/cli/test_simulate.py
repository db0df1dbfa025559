"""`redan simulate` prints one line per run. For a failed run it prints the last events and how to replay it."""

from __future__ import annotations

import re

import pytest

from kvservice.cli.program import run_command
from tests.simulation.planted_bugs import PLANTED_BUGS
from tests.simulation.planted_in_shards import MISTAKES


def test_cluster_simulator_prints_one_summary_line_per_run(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_command(["simulate", "--seed", "9", "--hours", "0.001"]) == 0
    out = capsys.readouterr().out
    assert out.count("\n") == 1
    pattern = (
        r"seed 9: ok; \d\.\d\d virtual hours of \d nodes?; faults \d+: .+; acknowledged writes checked [\d,]+; "
        r"histories \d+; states compared [\d,]+; converged \d+ times?; priorities [\d,]+; handovers \d+; "
        r"speed [\d,]+ x real time\n"
    )
    assert re.fullmatch(pattern, out), out


@pytest.mark.nightly
def test_cluster_simulator_prints_total_after_several_runs(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_command(["simulate", "--seed", "9", "--hours", "0.001", "--runs", "2"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert [line.split(":")[0] for line in lines] == ["seed 9", "seed 10", "total"]
    assert lines[-1].startswith("total: 2 runs, 0 failed; ")


@pytest.mark.slow
def test_cluster_simulator_stops_at_first_failure_and_prints_command_to_reproduce_it(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with PLANTED_BUGS["acknowledges alone"]():
        code = run_command(["simulate", "--seed", "0", "--hours", "0.01", "--runs", "30", "--trace", "5"])
    out, err = capsys.readouterr()
    assert code == 1
    failed = re.match(r"seed (\d+): FAILED; ", out.splitlines()[-1])
    assert failed, out
    lines = err.splitlines()
    assert lines[-1] == f"redan: replay it by: redan simulate --seed {failed[1]} --hours 0.01"
    assert lines[-2].startswith(f"redan: seed {failed[1]} failed after ")
    assert "quorum: " in lines[-2]
    assert len(lines) <= 7


def test_cluster_simulator_reports_unexpected_exception_and_exits_with_code_1(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvservice.simulation.process.Process.deliver", None)
    assert run_command(["simulate", "--seed", "0", "--runs", "30"]) == 1
    assert "TypeError: 'NoneType' object is not callable" in capsys.readouterr().err


@pytest.mark.parametrize(("option", "value"), [("--seed", "x"), ("--seed", "-1"), ("--hours", "0"), ("--runs", "0")])
def test_cluster_simulator_rejects_invalid_option_values(
    capsys: pytest.CaptureFixture[str], option: str, value: str
) -> None:
    assert run_command(["simulate", option, value]) == 2
    assert f"Invalid value for '{option}'" in capsys.readouterr().err


@pytest.mark.slow
def test_command_printed_to_reproduce_failed_simulation_includes_number_of_shards(capsys):
    with MISTAKES["retires a shard on its own word"].plant():
        assert run_command(["simulate", "--seed", "0", "--hours", "0.01", "--runs", "30", "--shards", "2"]) == 1
    assert capsys.readouterr().err.endswith("--hours 0.01 --shards 2\n")


def test_command_printed_to_reproduce_failed_simulation_includes_read_mode(capsys, monkeypatch):
    monkeypatch.setattr("kvservice.simulation.process.Process.deliver", None)
    assert run_command(["simulate", "--seed", "0", "--runs", "30", "--read-mode", "mixed"]) == 1
    assert capsys.readouterr().err.endswith("--hours 0.1 --read-mode mixed\n")

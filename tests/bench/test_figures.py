"""Tests of benchmark medians, ratios and tables."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import pytest

from bench.lib.comparison import Figures, figure_table
from bench.lib.load import read_output
from bench.lib.report import percentile, significant, spelled
from bench.lib.servers import in_turn
from bench.redis.compare import main as compare_main
from bench.redis.compare import parse

OUTPUT = """
====== SET ======
  2000 requests completed in 0.10 seconds

Latency by percentile distribution:
0.000% <= 0.159 milliseconds (cumulative count 1)
50.000% <= 0.615 milliseconds (cumulative count 1000)
99.805% <= 1.807 milliseconds (cumulative count 1996)
99.902% <= 2.111 milliseconds (cumulative count 1998)
100.000% <= 2.303 milliseconds (cumulative count 2000)

Summary:
  throughput summary: 19607.84 requests per second
  latency summary (msec):
          avg       min       p50       p95       p99       max
        0.651     0.152     0.615     0.975     1.423     2.303
"""


def test_redis_benchmark_output_is_parsed_including_tail_percentile() -> None:
    assert read_output(OUTPUT) == (19607.84, 0.615, 1.423, 2.111, 2.303)


def test_redis_benchmark_parser_ignores_lpush_setup_before_lrange() -> None:
    pushes = OUTPUT.replace("SET", "LPUSH (needed to benchmark LRANGE)").replace("19607.84", "99999.99")
    assert read_output(pushes + OUTPUT).rate == 19607.84


def test_unparsable_redis_benchmark_output_raises_error_with_its_message() -> None:
    with pytest.raises(RuntimeError, match="Connection refused"):
        read_output("", "Could not connect: Connection refused")


def one_figure(redis: list[float], redan: list[float]) -> dict[str, Any]:
    figures = Figures()
    for value in redis:
        figures.add("redis", value, section="s", name="n", unit="u")
    for value in redan:
        figures.add("redan", value, section="s", name="n", unit="u")
    [figure] = figures.as_json()
    return figure


def test_benchmark_compares_servers_by_ratio_of_their_median_results() -> None:
    figure = one_figure([100, 1, 110], [90, 88, 500])
    assert (figure["redis"]["median"], figure["redan"]["median"], figure["ratio"]) == (100, 90, 0.9)


def test_benchmark_result_for_only_one_server_has_no_ratio() -> None:
    figure = one_figure([], [5])
    assert figure["ratio"] is None
    assert "–" in figure_table([figure])


def test_benchmark_alternates_which_server_runs_first() -> None:
    assert [in_turn(number)[0] for number in range(4)] == ["redis", "redan", "redis", "redan"]


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (0, "0"),
        (1234567.0, "1,230,000"),
        (123.4, "123"),
        (1.0, "1"),
        (12.34, "12.3"),
        (0.456, "0.456"),
        (0.00012345, "0.000123"),
    ],
)
def test_benchmark_numbers_are_formatted_with_three_significant_digits(value: float, text: str) -> None:
    assert spelled(value) == text


def test_benchmark_rounding_and_percentile_helpers_return_expected_values() -> None:
    assert significant(123456, 2) == 120000
    assert [percentile(range(1, 101), percent) for percent in (0, 50, 99, 100)] == [1, 50, 99, 100]


def test_redis_comparison_benchmark_rejects_unknown_section() -> None:
    with pytest.raises(SystemExit) as refused:
        parse(["--only", "everything"])
    assert refused.value.code == 2


def test_redis_comparison_benchmark_reports_missing_redis_server(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent / "nowhere"))
    assert compare_main(["--quick"]) == 1
    assert "redis-server" in capsys.readouterr().err

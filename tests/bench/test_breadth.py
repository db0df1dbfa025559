"""The benchmark of every operation summarizes what it has measured, and gives no figure for wrong replies."""

from __future__ import annotations

import pytest

from bench.apps.compare import missing_tools, parse
from bench.breadth import interfaces, summary
from bench.breadth.commands import FAMILIES, LATENCY, MOST_COMMON
from bench.breadth.jobs import COMMON, RARE, Case, Data
from bench.breadth.run import Labels, Run


def test_lists_of_cases_name_cases_that_exist_once():
    names = [case.name for cases in FAMILIES.values() for case in cases]
    assert len(set(names)) == len(names)
    assert {*MOST_COMMON, *LATENCY} <= set(names)


def test_summary_has_geometric_means_and_the_worst_cases():
    run = Run("", is_common_only=False, rounds=1, round_seconds=0)
    for case, use, ratio in (("GET", COMMON, 1), ("SET", COMMON, 4), ("LCS", RARE, 16)):
        run.add(Labels("commands", interfaces.UNPIPELINED, "strings", case, use, "µs", "Redis"), [2 * ratio], [2])
    by_interface, by_family, worst = summary.tables(run.rows)
    assert by_interface.rows == [["RESP, 50 clients", "Redis", 3, pytest.approx(2), pytest.approx(4), "SET: 4"]]
    assert by_family.rows == [["strings", 3, pytest.approx(4), None, "LCS: 16"]]
    assert [row[0] for row in worst.rows] == ["LCS", "SET", "GET"]


@pytest.mark.slow
@pytest.mark.nightly
def test_case_with_an_error_or_another_reply_fails_and_the_others_are_measured(monkeypatch):
    if missing := missing_tools(parse([])):
        pytest.skip(f"{' and '.join(missing)} needed: make bench-tools")
    data = (Data("SET text word"),)
    cases = [Case("error", RARE, "INCR text", ":", data), Case("other", RARE, "GET text", "$5", data)]
    monkeypatch.setattr(interfaces, "FAMILIES", {"strings": [*cases, Case("right", RARE, "GET text", "$4", data)]})
    run = Run("", is_common_only=False, rounds=1, round_seconds=0.001)
    interfaces.commands(run)
    assert [row.labels.case for row in run.rows] == ["right", "right"]
    assert [name.rpartition(", ")[2] for name in run.failures] == ["error", "error", "other", "other"]

"""The published figures come from one full run of `make bench`, and the pages show them."""

from __future__ import annotations

import copy
from itertools import product
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest

from bench import __main__ as runner
from bench import render
from bench.lib.report import ROOT, redan_version
from bench.published import MACHINE, PARTS, Part, Results, last_release, problems, read


@pytest.fixture
def results() -> Results:
    """Return made-up results that may be published, in which Redan has half the rate and twice the latency."""
    versions = {"redan": redan_version(), "redis-server": "8", "etcd": "3", "python": "Python 3"}
    environment = dict.fromkeys([*MACHINE, "commit", "date"], "same") | {"versions": versions, "busy_cores": 0}
    made: Results = {
        name: {"environment": copy.deepcopy(environment), "is_quick": False, "tables": []} for name in PARTS
    }
    for name, nodes in (("one-node", 1), ("three-nodes", 3)):
        common = {"nodes": nodes, "route": "all", "is_limited": False, "cpu_us": [1], "snapshots": 0}
        made[name]["series"] = [
            common
            | {"load": load, "product": side, "rates": [6000 / ms], "local_percent": [90]}
            | {"latency": {"20%": {"rate": 200, "p50": [ms], "p99": [10 * ms]}}}
            for load, (side, ms) in product(
                ("get-1", "set-1", "bullmq"), (("redis", nodes), ("redan", 2 * nodes), ("follower-lease", 4))
            )
        ]
    made["delay"]["series"] = list(made["three-nodes"]["series"])
    made["three-nodes"]["series"].append(made["delay"]["series"][0] | {"product": "lease", "route": "leader"})
    made["breadth"]["tables"] = [{"title": "", "head": ["Family", "Worst case"], "rows": [["sets", "SORT: 2"]]}]
    made["memory"]["tables"] = [
        {"title": "", "head": ["Data", "Redan"], "rows": [["string, bytes", 90]]},
        {"title": "", "head": ["Data", "Bytes a key", "Resident, MiB"], "rows": [["string", 95, 200]]},
    ]
    faults = [["is killed", 10, "900 / 70", "990 / 80"], ["goes silent", 10, "800 / 400", "880 / 500"]]
    made["failover"]["tables"] = [{"head": ["The leader", "Times", "Median", "Longest"], "rows": faults}]
    measures = [
        ["Commands per s", 3, 1, 2, "100%"],
        ["Pause of writes after kill -9 of the leader, ms", None, 40, 120, "100%"],
        ["Pause of writes after kill -9 of a follower, ms", None, 8, 100, "100%"],
    ]
    made["follower-lease"]["tables"] = [{"title": "", "head": [*"abcde"], "rows": measures}]
    made["waits"]["tables"] = [{"rows": [["multi", 1, 2, 10, 20]]}, {"rows": [["multi", 3, 4, 30, 40]]}]
    return made


def test_published_benchmark_results_are_one_full_run_of_this_version() -> None:
    assert list(problems(read())) == [], "run make bench"


def test_figures_of_the_previous_version_stand_only_while_this_one_is_unreleased() -> None:
    assert last_release("## [2.0.0] - Unreleased\n\n## [1.0.0]\n") == "1.0.0"
    assert last_release("## [2.0.0] - 2030-01-02\n\n## [1.0.0]\n") == "2.0.0"


def test_docs_match_stored_benchmark_results() -> None:
    assert render.main(["--check"]) == 0, "run make bench-docs"


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ({"commit": "other"}, "different commits"),
        ({"commit": ""}, "tls was measured with uncommitted changes"),
        ({"versions": {"redan": "0.0.1"}}, "tls is of version 0.0.1"),
        ({"versions": {"redan": redan_version(), "etcd": "other"}}, "different versions of software"),
        *[({field: "other"}, "different machines") for field in MACHINE],
    ],
)
def test_benchmark_result_of_another_origin_is_refused(results: Results, change: dict[str, Any], problem: str) -> None:
    assert list(problems(results)) == []
    results["tls"]["environment"] |= change
    assert next(problems(results)).startswith(problem)


def test_page_names_the_sections_that_were_measured_with_another_version(results: Results) -> None:
    results["memory"]["environment"] |= {"commit": "other"}
    results["memory"]["environment"]["versions"]["redan"] = "9.0.0"
    assert "The tables of memory are of Redan 9.0.0 (commit other)" in render.origin(results)


def test_renderer_refuses_quick_missing_and_unknown_benchmark_results(
    results: Results, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    results["tls"]["is_quick"] = True
    results["other"] = results.pop("start")
    monkeypatch.setattr(render, "read", lambda _folder: results)
    monkeypatch.setattr(render, "ROOT", tmp_path)
    assert render.main([]) == 1
    reasons = [line.strip() for line in capsys.readouterr().err.splitlines()[1:]]
    assert reasons == ["not measured: start", "tls is a quick run", "other is not a result of make bench"]


def test_every_block_of_benchmark_figures_appears_once_in_docs(results: Results) -> None:
    shown = [name for page in render.PAGES for name in render.BLOCK.findall((ROOT / page).read_text(encoding="utf-8"))]
    assert sorted(shown) == sorted(render.blocks(results))


def test_inserting_benchmark_results_into_docs_changes_only_text_between_markers() -> None:
    page = "Before.\n<!-- figures: speed -->\n{}\n<!-- /figures -->\nAfter.\n"
    assert render.render_page(page.format("old") * 2, {"speed": "new"}) == page.format("new") * 2


def rows_of(block):
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in block.splitlines()[2:]]


def test_readme_shows_rates_of_redan_before_those_of_redis_and_its_own_pauses(results):
    assert render.blocks(results)["headlines"].splitlines()[2:] == [
        "- **One node:** 3,000 / 6,000 GETs, 3,000 / 6,000 SETs, 3,000 / 6,000 BullMQ jobs a second.",
        "- **Three nodes:** 1,000 / 2,000 GETs, 1,000 / 2,000 SETs, 1,000 / 2,000 BullMQ jobs a second.",
        "- **Failover:** Redan's writes resume 70 ms after the leader is killed, and 400 ms after it goes silent.",
    ]


def test_get_on_three_nodes_stands_only_in_the_table_of_read_modes(results):
    rows = {name: rows_of(block) for name, block in render.blocks(results).items()}
    assert "GET" not in [row[0] for row in rows["three-nodes"] + rows["follower-lease-rates"]]
    assert [row[1] for row in rows["latency"] if row[0] == "GET"] == ["1"]
    assert rows["read-modes"][1] == [
        "`linearizable`, clients at all nodes",
        "1,000",
        "0.50 (0.50 to 0.50)",
        "1",
        "6 / 60",
    ]


def test_pauses_of_writes_stand_only_in_the_table_of_failovers_and_each_once(results):
    blocks = render.blocks(results)
    assert [row[0] for row in rows_of(blocks["follower-lease"])] == ["Commands per s"]
    assert [(row[0], row[2]) for row in rows_of(blocks["failover"])] == [
        ("The leader is killed", "900 / 70"),
        ("The leader goes silent", "800 / 400"),
        ("The leader is killed, with `follower-lease`", "– / 120"),
        ("A follower is killed", "– / 8"),
        ("A follower is killed, with `follower-lease`", "– / 100"),
    ]


def test_columns_that_repeat_another_table_are_left_out(results):
    blocks = render.blocks(results)
    assert (rows_of(blocks["breadth"]), rows_of(blocks["sizing"])) == ([["sets"]], [["string", "200"]])


def test_follower_leases_have_a_table_of_their_own(results: Results) -> None:
    blocks = render.blocks(results)
    assert not any("follower-lease" in blocks[name] for name in ("three-nodes", "latency", "delay"))
    assert ["SET", "1,500", "0.75 (0.75 to 0.75)", "1.50 (1.50 to 1.50)", "90", "1"] in rows_of(
        blocks["follower-lease-rates"]
    )


def test_table_of_waits_shows_redis_one_node_and_three_nodes_in_that_order(results: Results) -> None:
    _head, _rule, row = render.blocks(results)["waits"].splitlines()
    cells = [cell.strip() for cell in row.split("|")[1:-1]]
    assert cells == ["10,000 mixed writes in MULTI", "1 / 2 / 4", "10 / 20 / 40"]


def test_benchmark_chart_draws_slower_server_with_shorter_bar_and_later_dot(results: Results) -> None:
    chart = ElementTree.fromstring(render.files(results)[render.CHART])
    # The first rectangle of each side is in the legend.
    bars = [float(chart.findall(f"{{*}}rect[@class='{side}']")[1].attrib["width"]) for side in ("redis", "redan")]
    dots = [float(chart.findall(f"{{*}}circle[@class='{side}']")[0].attrib["cx"]) for side in ("redis", "redan")]
    assert bars[0] == 2 * bars[1]
    assert dots[0] < dots[1]


@pytest.mark.nightly
@pytest.mark.parametrize("is_quick", [False, True])
def test_benchmark_run_continues_after_failed_part_and_can_repeat_it(
    is_quick: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    working = Part("bench.waits.growth --keys 10000", "")
    parts = {"first": Part("bench.missing", ""), "second": working}
    monkeypatch.setattr(runner, "PARTS", parts)
    monkeypatch.setattr(runner, "unmet_requirements", lambda *_names, **_options: ())
    for name in ("PUBLISHED", "QUICK"):
        monkeypatch.setattr(runner, name, tmp_path / name)
    folder, options = (tmp_path / "QUICK", ["--quick"]) if is_quick else (tmp_path / "PUBLISHED", [])
    assert runner.main(options) == 1
    [second] = read(folder).values()
    parts["first"] = working
    assert runner.main([*options, "--only", "first"]) == 0
    assert read(folder)["second"] == second
    assert read(folder)["first"]["is_quick"] == is_quick
    assert list(tmp_path.iterdir()) == [folder]

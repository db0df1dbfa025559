"""Fill the published tables and draw the chart from bench/results, so that no figure is typed by hand.

A page has the block NAME of ``blocks`` between ``<!-- figures: NAME -->`` and ``<!-- /figures -->``.

Guarantees: a figure stands in one table, and only the README's headlines and the chart repeat a few. Rendering the
same results again changes nothing. No page is written from results that ``bench.published.problems`` objects to.
Leaves to the caller: the words around the tables.
"""

from __future__ import annotations

import argparse
import re
import sys
from statistics import median
from typing import Final

from bench.apps import tables as apps
from bench.apps.loads import READS
from bench.apps.picture import picture
from bench.lib.comparison import figure_table
from bench.lib.experiment import cell_text, progress, side_by_side, table_text
from bench.lib.report import ROOT, table
from bench.published import PARTS, PUBLISHED, QUICK, Results, by_version, problems, read
from bench.waits.jobs import JOBS

PAGES: Final = ("README.md", "docs/reference/performance.md")
CHART: Final = "docs/reference/performance.svg"
HEADLINE_LOADS: Final = {READS: "GETs", "set-1": "SETs", "bullmq": "BullMQ jobs"}
PAUSE: Final = re.compile(r"Pause of writes after kill -9 of (?P<node>.+), ms")
"""The measures of the part follower-lease that are shown with the failovers."""
BUSY_CORES_MAX: Final = 0.25
BLOCK: Final = re.compile(r"<!-- figures: (?P<name>[a-z-]+) -->\n.*?<!-- /figures -->", re.DOTALL)


def files(results: Results) -> dict[str, str]:
    """Return the content of each page and of the chart, by its path in the repository."""
    texts = blocks(results)
    pages = {page: render_page((ROOT / page).read_text(encoding="utf-8"), texts) for page in PAGES}
    return pages | {CHART: picture(_both_sizes(results))}


def render_page(page: str, texts: dict[str, str]) -> str:
    """Return a page with its blocks filled in."""
    return BLOCK.sub(
        lambda block: f"<!-- figures: {block['name']} -->\n{texts[block['name']]}\n<!-- /figures -->", page
    )


def blocks(results: Results) -> dict[str, str]:
    """Return the Markdown of each block, by its name."""
    both = _both_sizes(results)
    # The table of read modes has every figure of GET on three nodes.
    rest = {"series": [each for each in both["series"] if (each["load"], each["nodes"]) != (READS, 3)]}
    by_data, by_size = results["memory"]["tables"]
    [leases] = results["follower-lease"]["tables"]
    composed = {
        "origin": origin(results),
        "chart": "![Rates and latencies of Redan and Redis, on one node and on three](performance.svg)",
        "headlines": headlines(results),
        "three-nodes": apps.beside_peers(rest, 3),
        "latency": apps.latencies(rest),
        "read-modes": apps.read_modes(both),
        "follower-lease-rates": apps.follower_lease_rates({"": rest, ", with network delay": results["delay"]}),
        "follower-lease": table_text(leases | {"rows": [row for row in leases["rows"] if not PAUSE.match(row[0])]}),
        "failover": failovers(results),
        "limited-user": apps.limited_user(both),
        # The worst cases have a table of their own, and the bytes of a key are in the table by data.
        "breadth": "\n\n".join(_without_column(each, "Worst case") for each in results["breadth"]["tables"]),
        "memory": table_text(by_data),
        "sizing": _without_column(by_size, "Bytes a key"),
        "waits": waits(results["waits"]),
    }
    return composed | {name: tables_of(results[name]) for name in PARTS if name not in composed}


def tables_of(result: apps.Result) -> str:
    """Return the main tables of one part."""
    if "series" in result:
        return apps.beside_peers(result, result["series"][0]["nodes"])
    if "figures" in result:
        return figure_table(result["figures"])
    return "\n\n".join(map(table_text, result["tables"]))


def headlines(results: Results) -> str:
    """Return the README's few lines of figures."""
    facts = _facts({"one-node": results["one-node"]})
    lines = [
        "Redan {redan} / Redis {redis-server}, with every write synced to disk, and servers and clients on {cores} "
        "cores:\n".format_map(facts)
    ]
    for nodes, size in apps.SIZES.items():
        found = apps.pairs(_both_sizes(results), nodes)
        rates = [
            f"{side_by_side(median(side['rates']) for side in reversed(found[load]))} {jobs}"
            for load, jobs in HEADLINE_LOADS.items()
        ]
        lines.append(f"- **{size}:** {', '.join(rates)} a second.")
    pauses = {fault: medians.split(" / ")[-1] for fault, _, medians, _ in results["failover"]["tables"][0]["rows"]}
    lines.append(
        f"- **Failover:** Redan's writes resume {pauses['is killed']} ms after the leader is killed, "
        f"and {pauses['goes silent']} ms after it goes silent."
    )
    return "\n".join(lines)


def failovers(results: Results) -> str:
    """Return the pauses of writes as one table: those beside etcd, and those that the part follower-lease adds."""
    [beside_etcd] = results["failover"]["tables"]
    rows = [[f"The leader {fault}", *map(cell_text, figures)] for fault, *figures in beside_etcd["rows"]]
    for measure, _redis, default, leased, _local in results["follower-lease"]["tables"][0]["rows"]:
        if pause := PAUSE.match(measure):
            fault = f"{pause['node'].capitalize()} is killed"
            for title, ms in ((fault, default), (f"{fault}, with `follower-lease`", leased)):
                if title not in (row[0] for row in rows):
                    rows.append([title, cell_text(None), side_by_side([None, ms]), cell_text(None)])
    return table(["Fault", *beside_etcd["head"][1:]], rows)


def waits(result: apps.Result) -> str:
    """Return the tables of one node and of three as a single table. Redis's figures are those beside one node."""
    one_node, three_nodes = (each["rows"] for each in result["tables"])
    rows = []
    for alone, cluster in zip(one_node, three_nodes, strict=True):
        name, redis_wait, one_node_wait, redis_job, one_node_job = alone
        _, _, three_nodes_wait, _, three_nodes_job = cluster
        description, _ = JOBS[name]
        longest_waits = side_by_side([redis_wait, one_node_wait, three_nodes_wait])
        rows.append([description, longest_waits, side_by_side([redis_job, one_node_job, three_nodes_job])])
    return table(["Job", "Longest wait, ms: Redis / one node / three nodes", "The job's own time, ms"], rows)


def origin(results: Results) -> str:
    """Return what was measured, when, and on which machine."""
    environments = {name: result["environment"] for name, result in results.items()}
    most, *others = sorted(by_version(results).values(), key=len, reverse=True)
    text = (
        "Redan {redan} (commit {commit}), Redis {redis-server} and etcd {etcd} were measured on {day}.\n"
        "The machine had {cores} cores of {cpu}, {memory_gib} GiB of memory, {system} and {file_system}.\n"
        "Redan ran on {python}."
    ).format_map(_facts(most))
    for some in others:
        other = "are of Redan {redan} (commit {commit}), measured on {day} with {cores} cores of {cpu}.".format_map(
            _facts(some)
        )
        text += f"\nThe tables of {', '.join(some)} {other}"
    if busy := [name for name, environment in environments.items() if environment["busy_cores"] > BUSY_CORES_MAX]:
        text += f"\nThe machine had other work when these parts began: {', '.join(busy)}."
    return text


def _without_column(content: apps.Result, name: str) -> str:
    kept = [place for place, title in enumerate(content["head"]) if title != name]
    head, *rows = ([row[place] for place in kept] for row in (content["head"], *content["rows"]))
    return table_text(content | {"head": head, "rows": rows})


def _facts(results: Results) -> dict[str, object]:
    last = max((result["environment"] for result in results.values()), key=lambda environment: environment["date"])
    return last | last["versions"] | {"day": last["date"].split()[0]}


def _both_sizes(results: Results) -> apps.Result:
    return {"series": results["one-node"]["series"] + results["three-nodes"]["series"]}


def main(arguments: list[str]) -> int:
    """Render or check all pages; return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m bench.render")
    parser.add_argument("--check", action="store_true", help="only tell whether the pages show the results")
    parser.add_argument("--quick", action="store_true", help="show a quick run, in copies of the pages under build/")
    options = parser.parse_args(arguments)
    results = read(QUICK if options.quick else PUBLISHED)
    is_preview = options.quick and results.keys() == PARTS.keys()
    if not is_preview and (found := list(problems(results))):
        progress("\n  ".join(["These results cannot be shown; run make bench:", *found]))
        return 1
    is_stale = False
    for name, text in files(results).items():
        path = (QUICK if options.quick else ROOT) / name
        if path.exists() and path.read_text(encoding="utf-8") == text:
            continue
        if options.check:
            is_stale = True
            print(f"{name} is stale: make bench-docs")
        else:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text, encoding="utf-8")
            print(f"Written: {path}")
    return int(is_stale)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

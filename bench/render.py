"""Fill the published tables and draw the chart from bench/results, so that no figure is typed by hand.

A page has the block NAME of ``blocks`` between ``<!-- figures: NAME -->`` and ``<!-- /figures -->``.

Guarantees: rendering the same results again changes nothing, and no page is written from results that
``bench.published.problems`` objects to. Leaves to the caller: the words around the tables.
"""

from __future__ import annotations

import argparse
import re
import sys
from typing import Final

from bench.apps import tables as apps
from bench.apps.picture import picture
from bench.lib.comparison import figure_table
from bench.lib.experiment import cell_text, progress, side_by_side, table_text
from bench.lib.report import ROOT, table
from bench.published import PARTS, PUBLISHED, QUICK, Results, by_version, problems, read
from bench.waits.jobs import JOBS

PAGES: Final = ("README.md", "docs/reference/performance.md", "docs/guides/sizing.md")
CHART: Final = "docs/reference/performance.svg"
HEADLINE_INTERFACES: Final = ("RESP, 50 clients", "RESP, pipelines of 16", "RESP on three nodes, 50 clients")
HEADLINE_DATA: Final = ("string of 64 B", "counter with TTL", "session, 400 B with TTL", "hash of 2 expiring fields")
"""A quick run measures only some of these."""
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
    return {
        "origin": origin(results),
        "chart": "![Rates and latencies of Redan and Redis, on one node and on three](performance.svg)",
        "headline-rates": apps.headlines(both),
        "headline-latencies": apps.headline_latencies(both),
        "headline-costs": headline_costs(results),
        "latency": apps.latencies(both),
        "read-modes": apps.read_modes(both),
        "follower-lease-rates": apps.follower_lease_rates({"": both, ", with network delay": results["delay"]}),
        "limited-user": apps.limited_user(both),
        **{name: tables_of(results[name]) for name in PARTS if name not in ("waits", "memory")},
        "memory": tables_of({"tables": results["memory"]["tables"][:1]}),
        "sizing": tables_of({"tables": results["memory"]["tables"][1:]}),
        "waits": waits(results["waits"]),
    }


def tables_of(result: apps.Result) -> str:
    """Return the main tables of one part."""
    if "series" in result:
        return apps.beside_peers(result, result["series"][0]["nodes"])
    if "figures" in result:
        return figure_table(result["figures"])
    return "\n\n".join(map(table_text, result["tables"]))


def headline_costs(results: Results) -> str:
    """Return the README's ratios of processor time over the whole command set, and of memory."""
    by_interface = {row[0]: row for row in results["breadth"]["tables"][0]["rows"]}
    by_data = {row[0].removesuffix(", bytes"): row[-1] for row in results["memory"]["tables"][0]["rows"]}
    rows = []
    for name in filter(by_interface.__contains__, HEADLINE_INTERFACES):
        _, _, count, _, of_all, _ = by_interface[name]
        rows.append([f"Processor time of {count} cases, {name}", cell_text(of_all)])
    rows += [[f"Memory of a {name}", cell_text(by_data[name])] for name in HEADLINE_DATA if name in by_data]
    return table(["Cost", "Ratio to Redis"], rows)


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

"""Fill the figures of docs from bench/results, so that no number there comes from memory.

Usage: python -m bench.render [--check]. Between ``<!-- figures: NAME -->`` and ``<!-- /figures -->`` stands what NAME
means: a result file, or ``compare`` or ``apps`` with one of its parts. ``apps headlines`` is the few figures that the
README shows. ``origin`` says where the results were measured.

Guarantees: rendering the same results again changes nothing; --check writes nothing and ends with 1 if a page is stale.
Leaves to the caller: the words around the tables.
"""

from __future__ import annotations

import argparse
import json
import re
import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final

from bench.apps import tables as apps
from bench.lib.comparison import figure_table, load_table
from bench.lib.experiment import Cell, table_text
from bench.lib.report import RESULTS, ROOT

PAGES: Final = ("README.md", "docs/reference/performance.md", "docs/internals/decisions.md")
LOADS: Final = ("commands", "limits", "connections", "feeds", "servers")
"""Parts whose figures are loads: one row for each."""
APPS: Final[dict[str, Callable[[apps.Result], str]]] = {
    "one-node": partial(apps.beside_peers, nodes=1),
    "three-nodes": partial(apps.beside_peers, nodes=3),
    "latency": apps.latencies,
    "read-modes": apps.read_modes,
    "limited-user": apps.limited_user,
    "first-script": apps.first_scripts,
    "headlines": apps.headlines,
}
BUSY_CORES_MAX: Final = 0.25
NOT_YET: Final = "*Not measured yet.*"
_BLOCK: Final = re.compile(r"<!-- figures: (?P<name>[a-z_ -]+) -->\n.*?<!-- /figures -->", re.DOTALL)


def render_page(text: str, results: Path = RESULTS) -> str:
    """Return a page with all its figures filled in."""
    return _BLOCK.sub(
        lambda block: f"<!-- figures: {block['name']} -->\n{figures_of(block['name'], results)}\n<!-- /figures -->",
        text,
    )


def figures_of(name: str, results: Path) -> str:
    """Return the Markdown that a name means."""
    if name == "origin":
        return origins(results)
    source, _, part = name.partition(" ")
    try:
        content: dict[str, Any] = json.loads((results / f"{source}.json").read_text())
    except FileNotFoundError:
        return NOT_YET
    if source == "compare":
        return compared(content["runs"], part)
    if source == "degraded":
        return table_text(
            {"title": "", "head": content["head"], "rows": [run["row"] for run in content["runs"].values()]}
        )
    if source == "apps":
        return APPS[part](content)
    return "\n\n".join(map(table_text, tables_of(content)))


def environments(results: Path) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the name and environment of every result, and of every section that was run on its own."""
    for path in results.glob("*.json"):
        content = json.loads(path.read_text())
        for name, run in content.get("runs", {path.stem: content}).items():
            yield run.get("part_of", name), run["environment"]


def origins(results: Path) -> str:
    """Return the commit and machine of each result, and during which of them the machine had other work."""
    measured = sorted(environments(results), key=lambda pair: pair[0])
    names: dict[tuple[str, str, str], dict[str, None]] = {}
    for name, environment in measured:
        names.setdefault((environment["date"].split()[0], environment["commit"], machine(environment)), {})[name] = None
    commonest = max(names, key=lambda origin: len(names[origin]))
    rows: list[list[Cell]] = [[", ".join(names[each]), *each] for each in sorted(names) if each != commonest]
    rows.append(["all others" if rows else "all", *commonest])
    text = table_text({"title": "", "head": ["Results", "Date", "Commit", "Machine"], "rows": rows})
    sides = sorted({peers(environment) for _, environment in measured})
    complete = [each for each in sides if "not installed" not in each]
    text += f"\n\nThe other sides are {'; '.join(complete or sides)}."
    if busy := sorted({name for name, environment in measured if environment["busy_cores"] > BUSY_CORES_MAX}):
        text += f" The machine had other work during: {', '.join(busy)}."
    return text


def compared(runs: dict[str, Any], part: str) -> str:
    """Return one part of the comparison with redis-server."""
    chosen = [figure for run in runs.values() for figure in run["figures"] if figure["section"] == part]
    if not chosen:
        return NOT_YET
    return load_table(chosen) if part in LOADS else figure_table(chosen)


def tables_of(content: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the tables of a result; one that has none is {settings, row: {column: figure or {…}}}."""
    if "tables" in content:
        tables: list[dict[str, Any]] = content["tables"]
        return tables
    own = {key: entry for key, entry in content.items() if key not in ("name", "environment")}
    settings = [f"{entry:,} {_words(key)}" for key, entry in own.items() if not isinstance(entry, dict)]
    flat = {key: flattened(entry) for key, entry in own.items() if isinstance(entry, dict)}
    columns = list(dict.fromkeys(column for figures in flat.values() for column in figures))
    rows: list[list[Cell]] = [[key, *map(figures.get, columns)] for key, figures in flat.items()]
    return [{"title": ", ".join(settings), "head": ["", *columns], "rows": rows}]


def flattened(figures: dict[str, Any], before: str = "") -> dict[str, Cell]:
    """Return nested figures as one level, with names that people read."""
    flat: dict[str, Cell] = {}
    for key, entry in figures.items():
        words = f"{before}, {_words(key)}" if before else _words(key)
        flat |= flattened(entry, words) if isinstance(entry, dict) else {words: entry}
    return flat


def machine(environment: dict[str, Any]) -> str:
    """Return the hardware and system on which figures were measured."""
    system = f"{environment['system']}, {environment['file_system']}, Python {environment['versions']['python']}"
    return f"{environment['cores']} cores of {environment['cpu']}, {system}"


def peers(environment: dict[str, Any]) -> str:
    """Return the versions of the servers with which Redan was compared."""
    versions = environment["versions"]
    return f"Redis {versions['redis-server']}, Valkey {versions['valkey-server']} and etcd {versions['etcd']}"


def _words(key: str) -> str:
    return key.replace("_", " ")


def main(arguments: list[str]) -> int:
    """Render or check all pages; return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m bench.render")
    parser.add_argument("--check", action="store_true", help="only tell whether the pages show the results")
    check = parser.parse_args(arguments).check
    stale: list[str] = []
    for page in PAGES:
        path = ROOT / page
        before = path.read_text(encoding="utf-8")
        after = render_page(before)
        if after != before:
            stale.append(page)
            if not check:
                path.write_text(after, encoding="utf-8")
    for page in stale:
        print(f"{page} {'is stale: make bench-docs' if check else 'filled'}")
    return int(check and bool(stale))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

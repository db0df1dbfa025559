"""The tables of a result of bench/apps, as Markdown. Figures are medians of the rounds."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from bench.apps.loads import COMMANDS, LOADS
from bench.lib.experiment import Cell, Table, cell_text
from bench.lib.report import median, table

Result = dict[str, Any]
Series = dict[str, Any]
"""The rounds of one load on one deployment: load, product, nodes, route, and the lists ``rates`` and ``cpu_us``."""
HEADLINES: Final = ("get-1", "set-1", "get-16", "set-16", "bullmq", "limiter")
SIZES: Final = {1: "One node", 3: "Three nodes"}
PEER_NAMES: Final = {"redis": "Redis", "valkey": "Valkey"}


def beside_peers(result: Result, nodes: int) -> str:
    """Return the rates and processor times of all products, for one size of deployment."""
    rows: list[list[Cell]] = []
    for name, load in LOADS.items():
        peers = [_find(result, name, product, nodes) for product in PEER_NAMES]
        ours, faster = _find(result, name, "redan", nodes), _faster_peer(result, name, nodes)
        if ours or faster:
            rates = [_median(series, "rates") for series in (*peers, ours)]
            costs = [_median(series, "cpu_us") for series in (faster, ours)]
            rows.append([load.title, *rates, _ratio(ours, faster), _spread(ours, faster), *costs])
    head = ["Load", "Redis, /s", "Valkey, /s", "Redan, /s", "Ratio", "In the rounds", "Faster peer, µs", "Redan, µs"]
    return _table(head, rows)


def follower_beside_leader(result: Result) -> str:
    """Return what the clients of a follower get, beside the clients of the leader."""
    rows: list[list[Cell]] = []
    for name, load in LOADS.items():
        leader, follower = (_find(result, name, "redan", 3, route) for route in ("leader", "follower"))
        if leader or follower:
            rates, costs = ([_median(series, what) for series in (leader, follower)] for what in ("rates", "cpu_us"))
            rows.append([load.title, *rates, _ratio(follower, leader), _spread(follower, leader), *costs])
    head = ["Load", "Leader, /s", "Follower, /s", "Ratio", "In the rounds", "Leader, µs", "Follower, µs"]
    return _table(head, rows)


def with_delays(result: Result, shared: Result) -> Table:
    """Return the rates of three nodes beside the faster peer, and with all clients on one connection."""
    rows: list[list[Cell]] = []
    for name, load in LOADS.items():
        if ours := _find(result, name, "redan", 3):
            faster, on_one = _faster_peer(result, name, 3), _find(shared, name, "redan", 3)
            rates = [_median(series, "rates") for series in (faster, ours)]
            rows.append([load.title, *rates, _ratio(ours, faster), _spread(ours, faster), _median(on_one, "rates")])
    return Table("", ["Load", "Faster peer, /s", "Redan, /s", "Ratio", "In the rounds", "One connection, /s"], rows)


def first_scripts(result: Result) -> str:
    """Return the times of first scripts."""
    rows: list[list[Cell]] = [
        [occasion, median(times["first"]), max(times["first"]), median(times["later"])]
        for occasion, times in result["first_scripts"].items()
    ]
    return _table(["After", "First script, ms", "Slowest round, ms", "A later script, ms"], rows)


def headlines(result: Result) -> str:
    """Return the few figures that the README shows."""
    rows: list[list[Cell]] = []
    for name in HEADLINES:
        row: list[Cell] = [f"{LOADS[name].title}, {'commands' if name in COMMANDS else 'jobs'}/s"]
        for nodes in SIZES:
            ours = _find(result, name, "redan", nodes)
            row += [_median(ours, "rates"), _ratio(ours, _faster_peer(result, name, nodes))]
        rows.append(row)
    return _table(["Load", *(word for size in SIZES.values() for word in (size, "Ratio"))], rows)


def all_tables(result: Result) -> str:
    """Return every table that has rows, each under its title."""
    parts = {title: beside_peers(result, nodes) for nodes, title in SIZES.items()}
    parts["Three nodes, all clients at the leader or at one follower"] = follower_beside_leader(result)
    parts["The first script"] = first_scripts(result)
    return "\n\n".join(f"{title}:\n\n{text}" for title, text in parts.items() if text)


def _find(result: Result, load: str, product: str, nodes: int, route: str = "all") -> Series | None:
    wanted = {"load": load, "product": product, "nodes": nodes, "route": route}
    return next((series for series in result["series"] if wanted.items() <= series.items()), None)


def _faster_peer(result: Result, load: str, nodes: int) -> Series | None:
    peers = [series for product in PEER_NAMES if (series := _find(result, load, product, nodes))]
    return max(peers, key=lambda series: median(series["rates"]), default=None)


def _median(series: Series | None, what: str) -> float | None:
    return median(series[what]) if series else None


def _ratio(series: Series | None, base: Series | None) -> str | None:
    return f"{median(series['rates']) / median(base['rates']):.2f}" if series and base else None


def _spread(series: Series | None, base: Series | None) -> str | None:
    if not series or not base:
        return None
    ratios = [rate / other for rate, other in zip(series["rates"], base["rates"], strict=True)]
    return f"{min(ratios):.2f} to {max(ratios):.2f}"


def _table(head: Sequence[str], rows: Sequence[Sequence[Cell]]) -> str:
    return table(head, [list(map(cell_text, row)) for row in rows]) if rows else ""

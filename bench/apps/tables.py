"""The tables of a result of bench/apps, as Markdown. A ratio is the median of the ratios within each round."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from statistics import median
from typing import Any, Final

from bench.apps.loads import LOADS, READS
from bench.lib.experiment import Cell, Table, cell_text, side_by_side
from bench.lib.read_leases import FOLLOWER_LEASE
from bench.lib.report import table

Result = dict[str, Any]
Series = dict[str, Any]
"""The rounds of one load on one deployment, as ``Contestant`` records them."""
PERCENTILES: Final = ("p50", "p99")
SIZES: Final = {1: "One node", 3: "Three nodes"}


def rates(result: Result, nodes: int) -> Table:
    """Return the rates, ratios and processor times for one size of deployment."""
    names = _servers(result)
    others = [product for product in names if product != "redan"]
    rows: list[list[Cell]] = []
    for name, load in LOADS.items():
        found = {product: _find(result, name, product, nodes) for product in names}
        if any(found.values()):
            ratios = [_ratio(found.get("redan"), found[product]) for product in others]
            rows.append([load.title, _medians(found.values(), "rates"), *ratios, _medians(found.values(), "cpu_us")])
    head = ["Load", f"Per second: {' / '.join(names.values())}", *(f"Ratio to {names[each]}" for each in others)]
    return Table("", [*head, "Processor, µs"], rows)


def beside_peers(result: Result, nodes: int) -> str:
    """Return ``rates`` as Markdown."""
    _title, head, rows = rates(result, nodes)
    return _table(head, rows)


def latencies(result: Result) -> str:
    """Return the latencies with random arrivals."""
    names = _servers(result)
    rows: list[list[Cell]] = []
    for ours in _matching(result, product="redan", route="all"):
        sides = [_find(result, ours["load"], product, ours["nodes"]) for product in names]
        for share, own in ours["latency"].items():
            found = [series["latency"][share] if series else None for series in sides]
            load = [LOADS[ours["load"]].title, ours["nodes"], f"{cell_text(own['rate'])} ({share})"]
            rows.append([*load, *(_medians(found, what) for what in PERCENTILES)])
    head = [f"{what}, ms: {side_by_side(names.values())}" for what in PERCENTILES]
    return _table(["Load", "Nodes", "Arrivals/s", *head], rows)


def lightest_latency(series: Series) -> Series:
    """Return the rate and the percentiles of the lightest load with random arrivals."""
    return min(series["latency"].values(), key=lambda each: each["rate"])


def pairs(result: Result, nodes: int) -> dict[str, tuple[Series, Series]]:
    """Return the series of Redis and of Redan for each load that both have run."""
    found = {name: (_find(result, name, "redis", nodes), _find(result, name, "redan", nodes)) for name in LOADS}
    return {name: (theirs, ours) for name, (theirs, ours) in found.items() if theirs and ours}


def read_modes(result: Result) -> str:
    """Return the rate, the cost and the latencies of GET on three nodes, in each read mode."""
    redis = _find(result, READS, "redis", 3)
    sides = {
        "Redis, clients at the primary": redis,
        "`linearizable`, clients at all nodes": _find(result, READS, "redan", 3),
        "`linearizable`, clients at the leader": _find(result, READS, "redan", 3, "leader"),
        "`lease`, clients at the leader": _find(result, READS, "lease", 3, "leader"),
        "`follower-lease`, clients at all nodes": _find(result, READS, FOLLOWER_LEASE, 3),
    }
    leased = sides["`lease`, clients at the leader"]
    if not leased:
        return ""
    rows: list[list[Cell]] = []
    for title, series in sides.items():
        if series:
            ratio = None if series is redis else _ratio(series, redis)
            loads = [series["latency"][share] for share in leased["latency"]]
            latency = [side_by_side(median(load[what]) for what in PERCENTILES) for load in loads]
            rows.append([title, _medians([series], "rates"), ratio, _medians([series], "cpu_us"), *latency])
    arrivals = [f"p50 / p99 at {cell_text(load['rate'])}/s, ms" for load in leased["latency"].values()]
    return _table(["GET", "Per second", "Ratio to Redis", "Processor, µs", *arrivals], rows)


def follower_lease_rates(results: Mapping[str, Result]) -> str:
    """Return what three nodes achieve with follower leases. Each result's key is added to the titles of its loads."""
    rows: list[list[Cell]] = []
    for suffix, result in results.items():
        for name, load in LOADS.items():
            if leased := _find(result, name, FOLLOWER_LEASE, 3):
                ratios = [_ratio(leased, _find(result, name, product, 3)) for product in ("redis", "redan")]
                medians = [_medians([leased], what) for what in ("local_percent", "cpu_us")]
                rows.append([load.title + suffix, _medians([leased], "rates"), *ratios, *medians])
    head = ["Load", "Per second", "Ratio to Redis", "Ratio to the default mode", "Local reads, %", "Processor, µs"]
    return _table(head, rows)


def snapshots(result: Result) -> str:
    """Return how many snapshots and log rewrites the leaders made in their turns, which can explain a wide range."""
    rows: list[list[Cell]] = [
        [LOADS[each["load"]].title, each["product"], each["nodes"], each["snapshots"]]
        for each in result["series"]
        if each["snapshots"]
    ]
    return _table(["Load", "Server", "Nodes", "Snapshots"], rows)


def limited_user(result: Result) -> str:
    """Return a limited user's rate and processor time, beside those of the default user."""
    rows: list[list[Cell]] = []
    for limited in _matching(result, is_limited=True):
        default = _find(result, limited["load"], "redan", limited["nodes"])
        ratios = [_ratio(limited, default, what) for what in ("rates", "cpu_us")]
        rows.append([LOADS[limited["load"]].title, _medians([default, limited], "rates"), *ratios])
    return _table(["Load", "Per second: default / limited user", "Ratio", "Ratio of processor time"], rows)


def follower_beside_leader(result: Result) -> str:
    """Return what the clients of a follower get, beside the clients of the leader."""
    rows: list[list[Cell]] = []
    for name, load in LOADS.items():
        leader, follower = (_find(result, name, "redan", 3, route) for route in ("leader", "follower"))
        if follower or (leader and not _find(result, name, "lease", 3, "leader")):
            both = leader, follower
            rows.append([load.title, _medians(both, "rates"), _ratio(follower, leader), _medians(both, "cpu_us")])
    return _table(["Load", "Per second: leader / follower", "Ratio", "Processor, µs"], rows)


def all_tables(result: Result) -> str:
    """Return every table that has rows, each under its title."""
    parts = {title: beside_peers(result, nodes) for nodes, title in SIZES.items()}
    parts["Three nodes, all clients at the leader or at one follower"] = follower_beside_leader(result)
    parts["Latency with random arrivals"] = latencies(result)
    parts["Reads on three nodes"] = read_modes(result)
    parts["Three nodes with follower leases"] = follower_lease_rates({"": result})
    parts["A limited user"] = limited_user(result)
    parts["Snapshots"] = snapshots(result)
    return "\n\n".join(f"{title}:\n\n{text}" for title, text in parts.items() if text)


def _servers(result: Result) -> dict[str, str]:
    names = {"redis": "Redis", "valkey": "Valkey", "redan": "Redan"}
    return {product: name for product, name in names.items() if _matching(result, product=product)}


def _matching(result: Result, **wanted: object) -> list[Series]:
    return [series for series in result["series"] if wanted.items() <= series.items()]


def _find(result: Result, load: str, product: str, nodes: int, route: str = "all") -> Series | None:
    return next(iter(_matching(result, load=load, product=product, nodes=nodes, route=route, is_limited=False)), None)


def _medians(sides: Iterable[Series | None], what: str) -> str:
    return side_by_side(median(series[what]) if series else None for series in sides)


def _ratios(series: Series, base: Series, what: str = "rates") -> list[float]:
    return [value / other for value, other in zip(series[what], base[what], strict=True)]


def _ratio(series: Series | None, base: Series | None, what: str = "rates") -> str | None:
    if not series or not base:
        return None
    ratios = _ratios(series, base, what)
    return f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def _table(head: Sequence[str], rows: Sequence[Sequence[Cell]]) -> str:
    return table(head, [list(map(cell_text, row)) for row in rows]) if rows else ""

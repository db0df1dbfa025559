"""Condenses the rows of a run into the tables of performance.md. Every mean is a geometric mean of ratios."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import geometric_mean
from typing import Final

from bench.breadth.interfaces import OVER_RESP, PIPELINED, UNPIPELINED
from bench.breadth.jobs import COMMON
from bench.breadth.run import Row
from bench.breadth.tools import PROCESSOR_MS
from bench.lib.experiment import Cell, Table, cell_text

INTERFACES: Final = {
    "RESP, 50 clients": {"part": "commands", "shape": UNPIPELINED},
    "RESP, pipelines of 16": {"part": "commands", "shape": PIPELINED},
    "RESP on three nodes, 50 clients": {"part": "cluster", "shape": UNPIPELINED},
    "RESP on three nodes, pipelines of 16": {"part": "cluster", "shape": PIPELINED},
    "gRPC, beside RESP": {"part": "grpc", "against": OVER_RESP},
    "gRPC, beside etcd": {"part": "grpc", "against": "etcd"},
    "HTTP": {"part": "http"},
    "Python client, its own time": {"part": "python", "unit": "client µs"},
}
"""The labels of the rows that each line summarizes."""
WORST_COUNT: Final = 10


def tables(rows: Sequence[Row]) -> list[Table]:
    """Return the tables for which there are rows."""
    commands = _having(rows, part="commands")
    worst = sorted(commands, key=lambda row: row.ratio, reverse=True)[:WORST_COUNT]
    made = [
        _by_interface(rows),
        _by_family(commands),
        Table(
            "The worst cases over RESP",
            ["Case", "Load", "Use", "Redis, µs", "Redan, µs", "Ratio"],
            [[row.labels.case, row.labels.shape, row.labels.use, row.other, row.redan, row.ratio] for row in worst],
        ),
        Table(
            "Tools, with the processor time of their server",
            ["Tool", "Compared with", "Its time, ms", "Redan, ms", "Ratio"],
            [
                [row.labels.case, row.labels.against, row.other, row.redan, row.ratio]
                for row in _having(rows, unit=PROCESSOR_MS)
            ],
        ),
        Table(
            "",
            ["Data", "Redis", "Redan", "Ratio"],
            [
                [f"{row.labels.case}, {row.labels.unit}", row.other, row.redan, row.ratio]
                for row in _having(rows, part="memory")
            ],
        ),
    ]
    return [table for table in made if table.rows]


def _by_interface(rows: Sequence[Row]) -> Table:
    lines: list[list[Cell]] = []
    for name, labels in INTERFACES.items():
        if some := _having(rows, **labels):
            common = _having(some, use=COMMON)
            lines.append([name, some[0].labels.against, len(some), _mean(common), _mean(some), _worst(common or some)])
    return Table("By interface", ["Interface", "Compared with", "Cases", "Common", "All", "Worst common case"], lines)


def _by_family(commands: Sequence[Row]) -> Table:
    lines: list[list[Cell]] = []
    for family in dict.fromkeys(row.labels.family for row in commands):
        some = _having(commands, family=family)
        means = [_mean(_having(some, shape=shape)) for shape in (UNPIPELINED, PIPELINED)]
        lines.append([family, len(_having(some, shape=UNPIPELINED)), *means, _worst(some)])
    return Table("By family, over RESP", ["Family", "Cases", "50 clients", "Pipelines of 16", "Worst case"], lines)


def _having(rows: Sequence[Row], **labels: str) -> list[Row]:
    return [row for row in rows if labels.items() <= row.labels._asdict().items()]


def _mean(rows: Sequence[Row]) -> float | None:
    return geometric_mean(row.ratio for row in rows) if rows else None


def _worst(rows: Sequence[Row]) -> str:
    row = max(rows, key=lambda row: row.ratio)
    return f"{row.labels.case}: {cell_text(row.ratio)}"

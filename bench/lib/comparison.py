"""One figure of both servers, or of one: the values of all rounds, their medians, and the ratio.

Guarantees: a median is that of values which were measured in alternation with those of the other side.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from bench.lib.report import median, significant, spelled, table
from bench.lib.servers import Side


@dataclass
class Comparison:
    """A figure of both servers."""

    section: str
    name: str
    unit: str
    values: dict[Side, list[float]] = field(default_factory=lambda: {"redis": [], "redan": []})

    def add(self, side: Side, value: float) -> None:
        """Add the value of one round."""
        self.values[side].append(significant(value, 6))

    @property
    def medians(self) -> dict[Side, float]:
        """Return the medians of the sides that have values."""
        return {side: median(values) for side, values in self.values.items() if values}

    @property
    def ratio(self) -> float | None:
        """Return Redan's median divided by Redis's, or None if there are not both."""
        medians = self.medians
        if "redan" not in medians or not medians.get("redis"):
            return None
        return significant(medians["redan"] / medians["redis"], 3)

    def as_json(self) -> dict[str, Any]:
        """Return everything, for a result file."""
        return {
            "section": self.section,
            "name": self.name,
            "unit": self.unit,
            "redis": {"median": self.medians.get("redis"), "values": self.values["redis"]},
            "redan": {"median": self.medians.get("redan"), "values": self.values["redan"]},
            "ratio": self.ratio,
        }


class Figures:
    """The comparisons of a run, made when first asked for, kept in that order."""

    def __init__(self) -> None:
        self._by_name: dict[tuple[str, str, str], Comparison] = {}

    def add(
        self,
        side: Side,
        value: float,
        *,
        section: str,
        name: str,
        unit: str,
    ) -> None:
        """Add the value of one round to the figure of that name."""
        key = (section, name, unit)
        if key not in self._by_name:
            self._by_name[key] = Comparison(section, name, unit)
        self._by_name[key].add(side, value)

    def as_json(self) -> list[dict[str, Any]]:
        """Return all figures."""
        return [figure.as_json() for figure in self._by_name.values()]


def figure_table(figures: Iterable[dict[str, Any]]) -> str:
    """Return figures, as they stand in a result file, as a table."""
    rows = [
        [
            f"{figure['name']}, {figure['unit']}",
            _spelled(figure["redis"]["median"]),
            _spelled(figure["redan"]["median"]),
            _spelled(figure["ratio"]),
        ]
        for figure in figures
    ]
    return table(["Figure", "Redis", "Redan", "Ratio"], rows)


def _spelled(value: float | None) -> str:
    return "–" if value is None else spelled(value)

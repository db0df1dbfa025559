"""The rates and latencies of a result of bench/apps as an SVG chart, with a column for each size of deployment.

The chart follows the reader's colour scheme. It has its own background, because the page around it may not.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from html import escape
from math import ceil, floor, log10
from statistics import median
from typing import Final

from bench.apps.loads import LOADS
from bench.apps.tables import PERCENTILES, SIZES, Result, Series, lightest_latency, pairs
from bench.lib.experiment import side_by_side
from bench.lib.report import spelled
from bench.lib.servers import SIDES

WIDTH: Final = 820
MARGIN: Final = 20
COLUMN_LEFT: Final = {1: 140, 3: 484}
PLOT_WIDTH: Final = 236
ROW_HEIGHT: Final = 36
LINE_HEIGHT: Final = 13
HEADING_HEIGHT: Final = 46
STYLE: Final = """
text { font: 12px system-ui, Helvetica, Arial, sans-serif; fill: #1f2328 }
.title { font-size: 14px; font-weight: 600 } .column { font-weight: 600 } .note { font-size: 11px; fill: #59636e }
.card { fill: #ffffff; stroke: #d1d9e0 } .grid { stroke: #d1d9e0 } .redis { fill: #8c959f } .redan { fill: #2f81f7 }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 } .note { fill: #a5aeb8 } .card { fill: #0d1117; stroke: #3d444d } .grid { stroke: #3d444d }
}
"""

Panel = dict[int, dict[str, Sequence[Series]]]
"""For each number of nodes and each load, the rounds of Redis and of Redan."""


def picture(result: Result) -> str:
    """Return the chart."""
    rates: Panel = {nodes: dict(pairs(result, nodes)) for nodes in SIZES}
    latencies: Panel = {
        nodes: {name: list(map(lightest_latency, pair)) for name, pair in loads.items() if pair[0]["latency"]}
        for nodes, loads in rates.items()
    }
    rates_top = 30 + HEADING_HEIGHT
    latencies_top = rates_top + len(rates[1]) * ROW_HEIGHT + 18 + HEADING_HEIGHT
    height = latencies_top + len(latencies[1]) * ROW_HEIGHT + MARGIN
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}">',
        f"<title>Rates and latencies of Redan and Redis</title><style>{STYLE}</style>",
        f'<rect class="card" x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="8"/>',
        *_legend(),
        *_rates(rates, rates_top),
        *_latencies(latencies, latencies_top),
        "</svg>\n",
    ]
    return "\n".join(parts)


def _legend() -> Iterator[str]:
    for place, side in enumerate(SIDES):
        left = WIDTH - 144 + 66 * place
        yield _bar(left, 30, 11, 11, side)
        yield _text(left + 16, 30, side.title())


def _rates(panel: Panel, top: int) -> Iterator[str]:
    yield from _labels(panel, top, "Per second", "Longer is better. Each pair of bars has its own scale.")
    for left, y, side, own, pair in _lines(panel, top):
        rate = median(own["rates"])
        width = PLOT_WIDTH * rate / max(median(series["rates"]) for series in pair)
        yield _bar(left, y, width, 11, side)
        yield _text(left + width + 6, y, spelled(rate), "note")


def _latencies(panel: Panel, top: int) -> Iterator[str]:
    note = "Further left is better. From the median (dot) to p99 at a fifth of the capacity, on a logarithmic scale."
    yield from _labels(panel, top, "Latency, ms", note)
    values = [median(own[what]) for *_, own, _pair in _lines(panel, top) for what in PERCENTILES]
    lowest = floor(log10(min(values)))
    decades = max(1, ceil(log10(max(values))) - lowest)
    length = len(panel[1]) * ROW_HEIGHT - 6
    for left in COLUMN_LEFT.values():
        for decade in range(decades + 1):
            x = left + PLOT_WIDTH * decade / decades
            yield f'<path class="grid" d="M{x:.1f} {top - 8}v{length}"/>'
            yield _text(x, top + length + 2, spelled(10.0 ** (lowest + decade)), "note", "middle")
    for left, y, side, own, _pair in _lines(panel, top):
        times_ms = [median(own[what]) for what in PERCENTILES]
        start, end = (left + PLOT_WIDTH * (log10(ms) - lowest) / decades for ms in times_ms)
        yield _bar(start, y, end - start, 3, side)
        yield f'<circle class="{side}" cx="{start:.1f}" cy="{y}" r="4.5"/>'
        yield _text(left + PLOT_WIDTH + 6, y, side_by_side(times_ms), "note")


def _labels(panel: Panel, top: int, title: str, note: str) -> Iterator[str]:
    yield _text(MARGIN, top - HEADING_HEIGHT, title, "title")
    yield _text(COLUMN_LEFT[1], top - HEADING_HEIGHT, note, "note")
    for nodes, size in SIZES.items():
        yield _text(COLUMN_LEFT[nodes], top - 20, size, "column")
    for row, name in enumerate(panel[1]):
        yield _text(MARGIN, top + row * ROW_HEIGHT + LINE_HEIGHT // 2, LOADS[name].title)


def _lines(panel: Panel, top: int) -> Iterator[tuple[int, int, str, Series, Sequence[Series]]]:
    """Yield the position and the side of each bar, with its own rounds and those of both sides."""
    for nodes, loads in panel.items():
        for row, pair in enumerate(loads.values()):
            for line, side in enumerate(SIDES):
                yield COLUMN_LEFT[nodes], top + row * ROW_HEIGHT + line * LINE_HEIGHT, side, pair[line], pair


def _bar(left: float, middle: int, width: float, height: int, side: str) -> str:
    size = f'width="{width:.1f}" height="{height}"'
    return f'<rect class="{side}" x="{left:.1f}" y="{middle - height / 2}" {size} rx="2"/>'


def _text(x: float, middle: int, words: str, kind: str = "label", anchor: str = "start") -> str:
    return f'<text class="{kind}" x="{x:.1f}" y="{middle + 4}" text-anchor="{anchor}">{escape(words)}</text>'

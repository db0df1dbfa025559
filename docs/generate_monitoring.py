"""Generates the tables of docs/reference/metrics.md from the declarations of metrics and log events."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from kvservice.node.info_fields import metrics
from kvservice.observability.logs import LEVELS, Event

SOURCE: Final = Path(__file__).resolve().parents[1] / "kvservice"
METRICS: Final = ("node/metrics.py", "grpc/metrics.py", "health/metrics.py")
COUNTER: Final = "CounterMetricFamily"
"""The class that creates a counter. Prometheus appends _total to a counter's name."""
ANY_LEVEL: Final = "any"


def parts() -> dict[str, str]:
    """Return both tables."""
    return {"metrics": metric_table(), "events": event_table()}


def metric_table() -> str:
    """Return every metric with its help."""
    made = (row for name in METRICS for row in metrics_of((SOURCE / name).read_text(encoding="utf-8")))
    rows = sorted({*made, *metrics()})
    return "| metric | meaning |\n|---|---|\n" + "".join(f"| `{name}` | {text} |\n" for name, text in rows)


def metrics_of(source: str) -> Iterator[tuple[str, str]]:
    """Yield the name and help text of each metric in a module, from the first two arguments of its constructor."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Call(func=ast.Name(maker), args=[ast.Constant(str(name)), ast.Constant(str(text)), *_]) if (
                name.startswith("redan_")
            ):
                yield name + "_total" * (maker == COUNTER), text


def event_table() -> str:
    """Return every event with its levels and its meaning, most severe first."""
    levels = levels_by_event()
    order = [*reversed(LEVELS), ANY_LEVEL]
    events = sorted(Event, key=lambda event: order.index(levels[event][0]))
    rows = [f"| `{event}` | {', '.join(levels[event])} | {event.meaning} |\n" for event in events]
    return "| event | level | meaning |\n|---|---|---|\n" + "".join(rows)


def levels_by_event() -> dict[Event, list[str]]:
    """Return the levels at which each event is logged, most severe first."""
    source = "\n".join(path.read_text(encoding="utf-8") for path in sorted(SOURCE.rglob("*.py")))
    called = re.findall(r"\.(debug|info|warning|error)\(\s*Event\.([A-Z_]+)", source)
    listed = re.findall(r"\(Event\.([A-Z_]+), log\.(debug|info|warning|error)\)", source)
    urgent = re.findall(r'write_urgent\("(\w+)", "\w+", Event\.([A-Z_]+)', source)
    found = {*((name, level) for level, name in called + urgent), *listed}
    return {
        event: [level for level in reversed(LEVELS) if (event.name, level) in found] or [ANY_LEVEL] for event in Event
    }

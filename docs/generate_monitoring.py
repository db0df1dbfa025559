"""Writes the tables of docs/guides/monitoring.md: alarms, alerts, metrics and log events.

Guarantees: the tables depend only on the source, so a test can check that the committed page is current.
Leaves to the caller: running it after a metric or an event has changed: ``python docs/generate_monitoring.py``.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import yaml

from kvservice.health.alarms import KINDS
from kvservice.node.info_fields import metrics
from kvservice.observability.logs import LEVELS, Event

PAGE: Final = Path(__file__).resolve().parent / "guides" / "monitoring.md"
SOURCE: Final = PAGE.parents[1] / "kvservice"
ALERTS: Final = PAGE.parents[1] / "helm" / "redan" / "files" / "alerts.yaml"
METRICS: Final = ("node/metrics.py", "grpc/metrics.py", "health/metrics.py")
COUNTER: Final = "CounterMetricFamily"
"""The class that creates a counter. Prometheus appends _total to a counter's name."""
ANY_LEVEL: Final = "any"


def filled(page: str) -> str:
    """Return the page with regenerated tables. Each table is between two HTML comments that name it."""
    tables = {"alarms": alarm_table(), "alerts": alert_table(), "metrics": metric_table(), "events": event_table()}
    for name, table in tables.items():
        mark = re.compile(rf"(<!-- {name}: .*? -->\n).*?(<!-- end of {name} -->)", re.DOTALL)
        assert mark.search(page), f"{PAGE.name} has no place for {name}"
        page = mark.sub(lambda found, table=table: f"{found[1]}{table}{found[2]}", page)  # type: ignore[misc]
    return page


def alarm_table() -> str:
    """Return every kind of alarm that a node raises."""
    rows = [
        f"| [`{name}`](trouble.md#{kind.section}) | {kind.delay_s} s | {kind.meaning} |\n"
        for name, kind in KINDS.items()
    ]
    return "| alarm | after | meaning |\n|---|---|---|\n" + "".join(rows)


def alert_table() -> str:
    """Return every rule for Prometheus."""
    [group] = yaml.safe_load(ALERTS.read_text(encoding="utf-8"))["groups"]
    table = "| alert | after | severity | summary |\n|---|---|---|---|\n"
    for rule in group["rules"]:
        link = f"[{rule['alert']}](trouble.md{rule['annotations']['runbook']})"
        summary = re.sub(r"{{ \$labels\.(\w+) }}", r"*\1*", rule["annotations"]["summary"])
        table += f"| {link} | {rule['for']} | {rule['labels']['severity']} | {summary} |\n"
    return table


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
    found = {*((name, level) for level, name in called), *listed}
    return {
        event: [level for level in reversed(LEVELS) if (event.name, level) in found] or [ANY_LEVEL] for event in Event
    }


if __name__ == "__main__":
    PAGE.write_text(filled(PAGE.read_text(encoding="utf-8")), encoding="utf-8")

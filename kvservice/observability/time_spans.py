"""Words a span of time for an operator."""

from __future__ import annotations

from typing import Final

UNITS: Final = (("days", 86_400), ("hours", 3600), ("minutes", 60))


def span_text(seconds: float) -> str:
    """Return a span in the largest unit of which it has at least two."""
    name, unit_s = next(((name, unit_s) for name, unit_s in UNITS if seconds >= 2 * unit_s), ("seconds", 1))
    return f"{int(seconds // unit_s)} {name}"

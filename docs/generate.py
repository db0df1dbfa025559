"""Writes all generated pages of the reference: ``python -m docs.generate``.

Some pages are generated whole. In the others, each generated part stands between two HTML comments that name it.

Guarantees: the text depends only on the source, so a test can check that the committed pages are current.
Leaves to the caller: the chart's values (``make config-files``) and the figures of benchmarks (``make bench-docs``).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from docs import (
    generate_alarms,
    generate_cli,
    generate_commands,
    generate_grpc,
    generate_http,
    generate_monitoring,
    generate_settings,
)
from kvservice.node.commands.registry import TABLE

REFERENCE: Final = Path(__file__).resolve().parent / "reference"
WHOLE: Final[Mapping[str, Callable[[], str]]] = {
    "commands.md": lambda: generate_commands.page(TABLE),
    "grpc.md": generate_grpc.page,
    "grpc-admin.md": generate_grpc.admin_page,
    "settings.md": generate_settings.page,
}
IN_PARTS: Final[Mapping[str, Callable[[], Mapping[str, str]]]] = {
    "alarms.md": generate_alarms.parts,
    "cli.md": generate_cli.parts,
    "http.md": generate_http.parts,
    "metrics.md": generate_monitoring.parts,
}
PAGES: Final = (*WHOLE, *IN_PARTS)
_PART: Final = re.compile(r"(<!-- generated: (\S+) -->\n).*?(<!-- end of \2 -->)", re.DOTALL)


def filled(page: str, parts: Mapping[str, str]) -> str:
    """Return a page with its generated parts replaced. Raises ValueError unless it has exactly these parts."""
    if unmatched := {found[2] for found in _PART.finditer(page)} ^ set(parts):
        raise ValueError(f"add or remove the comments `generated: NAME` and `end of NAME` for {sorted(unmatched)}")
    return _PART.sub(lambda found: found[1] + parts[found[2]] + found[3], page)


def text_of(name: str) -> str:
    """Return the text that one of PAGES should have."""
    if name in WHOLE:
        return WHOLE[name]()
    return filled((REFERENCE / name).read_text(encoding="utf-8"), IN_PARTS[name]())


def main() -> None:
    """Write the pages."""
    for name in PAGES:
        (REFERENCE / name).write_text(text_of(name), encoding="utf-8")


if __name__ == "__main__":
    main()

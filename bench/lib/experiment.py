"""A measurement whose result is some tables: printed, and kept as JSON under build/.

Guarantees: the same frame for all, so that one renderer knows every result: {"tables": [{title, head, rows}]}, where
cells are texts or numbers. Nothing is asserted about times.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from bench.lib.report import significant, spelled, table, write

Cell = str | float | int | None


class Table(NamedTuple):
    """Figures under a title, which may be empty; a cell that is None was not measured."""

    title: str
    head: Sequence[str]
    rows: Sequence[Sequence[Cell]]

    def as_json(self) -> dict[str, Any]:
        """Return the table for a result file."""
        return {
            "title": self.title,
            "head": list(self.head),
            "rows": [[significant(cell) if isinstance(cell, float) else cell for cell in row] for row in self.rows],
        }


def cell_text(cell: Cell) -> str:
    """Return a cell as people read it."""
    if cell is None:
        return "–"
    return cell if isinstance(cell, str) else spelled(cell)


def side_by_side(cells: Iterable[Cell]) -> str:
    """Return the same figure of several servers as one cell."""
    return " / ".join(map(cell_text, cells))


def table_text(content: dict[str, Any]) -> str:
    """Return a table of a result file as Markdown."""
    rows = [[cell_text(cell) for cell in row] for row in content["rows"]]
    title = f"{content['title']}:\n\n" if content["title"] else ""
    return title + table(content["head"], rows)


def progress(text: str) -> None:
    """Print a line that is no part of the result."""
    print(text, file=sys.stderr, flush=True)


def print_and_save(name: str, *tables: Table) -> None:
    """Print and write a result."""
    content = [each.as_json() for each in tables]
    path = write(name, {"tables": content})
    print("\n\n".join(map(table_text, content)))
    print(f"\nWritten: {path}")

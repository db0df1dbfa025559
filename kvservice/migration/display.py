"""Progress output of an import or export: progress bars on a terminal, otherwise a periodic status line.

Guarantees: standard output gets only the list of items that were not imported, or that a dry run would change. Control
characters in user data are escaped.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from time import monotonic
from typing import Final

from kvservice.migration.rdb_reader import Refusal
from kvservice.settings.printable import printable, quoted

LINE_SECONDS: Final = 10.0
CLEAR_LINE: Final = "\r\x1b[K"


class Display:
    """Standard error and standard output of one command."""

    def __init__(self) -> None:
        self._is_terminal = sys.stderr.isatty()
        self._line_s = monotonic()
        self._has_status = False

    def say(self, text: str) -> None:
        """Print a permanent line."""
        self.clear()
        _write(printable(text) + "\n")

    def status(self, text: str) -> None:
        """Show a line that the next one replaces."""
        if self._is_terminal:
            self._has_status = True
            _write(CLEAR_LINE + printable(text))
        elif monotonic() - self._line_s >= LINE_SECONDS:
            self._line_s = monotonic()
            self.say(text)

    def clear(self) -> None:
        """Remove the status line."""
        if self._has_status:
            self._has_status = False
            _write(CLEAR_LINE)

    def refusal(self, refusal: Refusal) -> None:
        """List something that was not imported."""
        self.clear()
        place = "" if refusal.database is None else f"db{refusal.database} "
        # A closed pipe, as with `| head`, must not abort the import.
        with suppress(BrokenPipeError):
            print(f"{place}{quoted(refusal.key)}: {printable(refusal.reason)}", flush=True)

    @contextmanager
    def bar(self, title: str, total: int | None, unit: str = "bytes") -> Iterator[Callable[[int], None]]:
        """Show the progress of one step; yield the function that advances it."""
        if not self._is_terminal:
            done = 0

            def advance(amount: int) -> None:
                nonlocal done
                done += amount
                self.status(f"{title}: {done:,}{f' of {total:,}' if total else ''} {unit}")

            yield advance
            return
        self.clear()
        from rich.console import Console
        from rich.progress import DownloadColumn, MofNCompleteColumn, Progress

        columns = (*Progress.get_default_columns(), DownloadColumn() if unit == "bytes" else MofNCompleteColumn())
        with Progress(*columns, console=Console(stderr=True), redirect_stdout=sys.stdout.isatty()) as progress:
            task = progress.add_task(title, total=total)
            yield lambda amount: progress.advance(task, amount)


def _write(text: str) -> None:
    with suppress(OSError):
        print(text, end="", file=sys.stderr, flush=True)

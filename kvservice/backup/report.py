"""The interface through which backup, verify and restore report to the user. cli/backup_runs implements it."""

from __future__ import annotations

from typing import Literal, Protocol

Unit = Literal["bytes", "keys", "entries"]


class Report(Protocol):
    """Receives results, warnings and progress."""

    def say(self, text: str) -> None:
        """Report a result."""

    def warn(self, text: str) -> None:
        """Report a warning."""

    def omit(self, text: str) -> None:
        """Report something that the result lacks. The command goes on, but does not end as a full success."""

    def progress(self, step: str, done: int, total: int | None, unit: Unit) -> None:
        """Report the progress of a step. May be called very often."""


def size_text(size_bytes: float) -> str:
    """Format a size for humans."""
    for unit, factor in (("GB", 1e9), ("MB", 1e6), ("kB", 1e3)):
        if size_bytes >= factor:
            return f"{size_bytes / factor:.1f} {unit}"
    return f"{size_bytes} bytes"

"""How backup, verify and restore tell a person what they do. The command line prints it (cli/backup_runs)."""

from __future__ import annotations

from typing import Literal, Protocol

Unit = Literal["bytes", "keys", "entries"]


class Report(Protocol):
    """Takes results, warnings and progress."""

    def say(self, text: str) -> None:
        """Tell a result."""

    def warn(self, text: str) -> None:
        """Tell of something that did not go as asked."""

    def progress(self, step: str, done: int, total: int | None, unit: Unit) -> None:
        """Tell how far a step is; this may be called very often."""


def size_text(size_bytes: float) -> str:
    """Return a size for people."""
    for unit, factor in (("GB", 1e9), ("MB", 1e6), ("kB", 1e3)):
        if size_bytes >= factor:
            return f"{size_bytes / factor:.1f} {unit}"
    return f"{size_bytes} bytes"

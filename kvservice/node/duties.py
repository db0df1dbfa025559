"""Runs the periodic duties of housekeeping, of the Raft ticks and of the shards.

Guarantees: a duty that raises an exception keeps neither the later ones from running, nor itself from running again.
Leaves to the caller: the timer, and deciding whether the node can go on after an exception (process/defects).
"""

from __future__ import annotations

from collections.abc import Callable

Duty = Callable[[], object]
OnFailure = Callable[[str, Exception], bool]
"""Takes the name of a duty and its exception. Returns False if it has stopped the node."""


def raise_again(_name: str, error: Exception) -> bool:
    """Fail the simulated run or the test in which a duty has failed."""
    raise error


class Duties:
    """Named functions that are called in the order in which they are given. Those that are None are left out."""

    def __init__(self, on_failure: OnFailure, **duties: Duty | None) -> None:
        self._on_failure = on_failure
        self.by_name = {name: duty for name, duty in duties.items() if duty is not None}

    def run(self) -> None:
        """Call each duty once."""
        for name, duty in self.by_name.items():
            try:
                duty()
            except Exception as error:
                if not self._on_failure(name, error):
                    return

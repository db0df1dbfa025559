"""Limits the time that ordinary commands take together in one turn of the event loop.

No single one of them needs to be long: a few hundred searches of a list would block the node for seconds. So whoever
runs commands asks here before each one that may be slow. Once the budget is used up:

    a read          waits for the next log entry, which can pause between commands (dispatch/execution/runner)
    an entry        begins in a later turn (dispatch/slicing/long_entries)
    a node command  holds its session, which is released in a later turn (dispatch/connections)

Guarantees: the first command of a turn always runs. A turn in which nobody asks costs nothing.
Leaves to the caller: quick commands, whose time is bounded by the input that a turn reads.
"""

from __future__ import annotations

from collections.abc import Callable
from time import perf_counter_ns
from typing import Final

TURN_NS: Final = 20_000_000
"""A fifth of the heartbeat interval. Postponing a command costs more than running it, so a busy node must rarely do
that: fifty clients with pipelines of sixteen commands take a few milliseconds."""


class TurnBudget:
    """The time of the current turn. It runs from the first question on."""

    def __init__(self, call_soon: Callable[[Callable[[], None]], object], on_renewed: Callable[[], None]) -> None:
        self.budget_ns = TURN_NS
        """The simulator sets 0 or an endless budget, so that no run depends on a real clock."""
        self.until_ns = 0
        """When the budget is used up; 0 if nobody has asked in this turn."""
        self._call_soon = call_soon
        self._on_renewed = on_renewed

    @property
    def is_used_up(self) -> bool:
        """Whether the time is over. Unlike ``claim_time``, this does not start it."""
        return 0 < self.until_ns <= perf_counter_ns()

    def claim_time(self) -> bool:
        """Start the turn's time unless it runs; return whether another command may begin in this turn. Hot path."""
        if self.until_ns:
            return perf_counter_ns() < self.until_ns
        self.until_ns = perf_counter_ns() + self.budget_ns
        self._call_soon(self._renew)
        return True

    def use_up(self) -> None:
        """Note that compiled code, which keeps its own time, has taken the whole budget."""
        self.claim_time()
        self.until_ns = 1

    def _renew(self) -> None:
        self.until_ns = 0
        self._on_renewed()

"""The replay of log entries. The .pxd file has what the front uses."""

from collections.abc import Callable

from kvservice.protocol.table import Args
from kvservice.state_machine.machine import Machine

class Replayer:
    """Applies the commands of a log entry for which no client waits here."""

    def __init__(self, machine: Machine, run_in_python: Callable[[int, list[Args]], int]) -> None:
        """``run_in_python`` applies commands of any kind in a database, and returns the database selected last."""

    def run(self, payload: bytes, start: int, db: int) -> tuple[int, int]:
        """Apply the commands from offset ``start``; return the offset of the first one left, and the database."""

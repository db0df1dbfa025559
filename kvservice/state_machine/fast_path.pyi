"""Loops over the keys of a database, and the replay of log entries. The .pxd file has what the front uses."""

from collections.abc import Callable, Sequence
from typing import TypeVar

from kvservice.keyspace.database import Database
from kvservice.protocol.table import Args
from kvservice.state_machine.machine import Machine

_Command = TypeVar("_Command", bound=Sequence[bytes])

def slot_of(key: bytes) -> int:
    """Return the hash slot of a key."""

def set_all(db: Database, commands: list[_Command]) -> None:
    """Store the value of each ``SET key value``, in order. It checks no slots, and takes no stand-in of a database."""

def delete_all(db: Database, keys: list[bytes]) -> int:
    """Remove keys, as ``Database.delete_all`` does; return how many were live."""

class Replayer:
    """Applies the commands of a log entry for which no client waits here."""

    def __init__(self, machine: Machine, run_in_python: Callable[[int, list[Args]], int]) -> None:
        """``run_in_python`` applies commands of any kind in a database, and returns the database selected last."""

    def run(self, payload: bytes, start: int, db: int) -> tuple[int, int]:
        """Apply the commands from offset ``start``; return the offset of the first one left, and the database."""

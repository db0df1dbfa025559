"""Records key changes for the change feed, in a ring buffer."""

from collections.abc import Callable

from kvservice.keyspace.database import Database
from kvservice.keyspace.values import Value
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.history import Change, Keys, Position, Seen

def take_terms(
    change_type: type[Change], seen: Callable[[Value | None], Seen], text_bytes_max: int, change_bytes: int
) -> None:
    """Receive the definitions of history.py, which imports this module."""

class Recorder:
    """Records the changes of one machine. ``History`` initializes the fields."""

    bytes_max: int
    bytes_used: int
    first: Position
    """The history is complete from this position on."""
    on_change: Callable[[], None] | None
    """Called once, at the next change, while its entry is being applied."""
    _index: int
    """The entry that is being applied."""
    _place: int
    _before: dict[int, dict[bytes, Seen]]
    """The previous values for the next events of the current entry, by database and key."""

    def __init__(self, context: Context) -> None: ...
    def __len__(self) -> int: ...
    def capture(self, db: Database, key: bytes) -> None:
        """Capture a key's value before it changes. A collection has changed already, but only its type is kept."""

    def uncapture(self, db: Database, key: bytes) -> None:
        """Forget the value of a key that was removed without an event, so that the next event does not show it."""

    def add(self, db: Database, kind: bytes, name: bytes, key: bytes) -> None:
        """Record an event, after the key has changed."""

    def _forget(self) -> None:
        """Drop all changes."""

    def _position_of(self, number: int) -> Position:
        """Return the position of a change; the oldest is number 0."""

    def _changes_of(self, first: int, end: int, scopes: list[Keys] | None) -> list[Change]:
        """Return the changes numbered ``first`` to ``end``, filtered by ``scopes`` unless that is None."""

"""The loops of SCAN and KEYS over the table."""

from collections.abc import Callable, Container
from typing import Any, final

from kvservice.keyspace.database import Clock
from kvservice.keyspace.key_table import KeyTable
from kvservice.protocol.glob import Matches

@final
class Selection:
    """Collects the unexpired keys of a database that match a pattern and have a type. None stands for all.

    With ``expect``, it pauses after each piece of keys, and first calls that with the number of keys so far.
    """

    def __init__(
        self,
        table: KeyTable,
        clock: Clock,
        matches: Matches | None,
        classes: Container[type] | None,
        expect: Callable[[int], None] | None,
        /,
    ) -> None: ...
    @property
    def found(self) -> list[Any]:
        """The keys that were selected so far."""

    def take(self, first: int, end: int, /) -> int:
        """Select in a span of the table's places; return how many keys it has, selected or not."""

    def scan(self, cursor: int, count: int, end: int, /) -> int:
        """Select among about ``count`` keys from a cursor on, before the slot ``end``; return the next cursor."""

"""The loops of SCAN and KEYS over slots and their keys."""

from collections.abc import Container, Iterable, Mapping
from typing import Any, final

from kvservice.keyspace.database import Clock, SlotExpiryTimes, SlotValues
from kvservice.keyspace.large_slots import LargeSlot
from kvservice.protocol.glob import Matches

@final
class Selection:
    """Collects the unexpired keys of a database that match a pattern and have a type. None stands for all."""

    def __init__(
        self,
        values: SlotValues,
        expires: SlotExpiryTimes,
        clock: Clock,
        matches: Matches | None,
        classes: Container[type] | None,
        pauses: bool,
        /,
    ) -> None: ...
    @property
    def found(self) -> list[Any]:
        """The keys that were selected so far."""

    def take_keys(self, slot: int, keys: Iterable[bytes], /) -> None:
        """Select among some keys of a slot, whatever their types are."""

    def take_slots(self, slot: int, count: int, /) -> int:
        """Select in whole slots from one on, until these had ``count`` keys; return the next slot."""

    def scan(self, cursor: int, count: int, end: int, indexes: Mapping[int, LargeSlot], /) -> int:
        """Select among about ``count`` keys from a cursor on, before the slot ``end``; return the next cursor."""

"""Looks up a command's collection, and accounts for its changes. collections.py shows the pattern of use."""

from collections.abc import Callable
from typing import TypeAlias, TypeVar

from kvservice.state_machine.context import Context
from kvservice.structures import Collection

_Wanted = TypeVar("_Wanted", bound=Collection)
_LookUp: TypeAlias = Callable[[Context, bytes, type[Collection]], Collection | None]

def take_general_paths(
    read: _LookUp, found: _LookUp, opened: _LookUp, closed: Callable[[Context, bytes, Collection, int, int], None]
) -> None:
    """Register the functions that handle every key."""

def read(ctx: Context, key: bytes, wanted: type[_Wanted]) -> _Wanted | None:
    """For a read: return the collection at a key or None, and count the hit or miss. Raise WrongType.

    For a hash with deadlines the result may be a stand-in that hides expired fields (keyspace/live_fields).
    """

def found(ctx: Context, key: bytes, wanted: type[_Wanted]) -> _Wanted | None:
    """For a write: return the collection at a key or None. The caller must not change it. Raise WrongType."""

def opened(ctx: Context, key: bytes, wanted: type[_Wanted]) -> _Wanted:
    """Return the collection at a key for changing it, or a new one that is not stored yet. Raise WrongType."""

def closed(ctx: Context, key: bytes, value: Collection, cost_before: int, changes: int = 1) -> None:
    """Record the change of a collection that ``opened`` returned."""

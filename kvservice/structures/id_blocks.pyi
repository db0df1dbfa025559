"""The compiled base of ``IdMap``: finding, adding and removing single ids, and reading ranges."""

from typing import Final, Generic, TypeVar

from kvservice.structures.id_map import Block
from kvservice.structures.packed import SharedList

_Held = TypeVar("_Held")

FULL: Final[int]
"""The most ids in a block."""
ALL: Final[int]

def pair_digest(number: int, value: object) -> int:
    """Return what an id and its value add to the digest of their block."""

class IdBlock(Generic[_Held]):
    """The fields of a block."""

    ids: list[int]
    values: list[_Held]
    owner: object
    digest: int | None

    @property
    def count(self) -> int:
        """The number of ids."""

class IdBlocks(Generic[_Held]):
    """Ascending ids with their values, in blocks."""

    _blocks: SharedList[Block[_Held]]
    _firsts: SharedList[int]
    _owner: object
    _hint: tuple[int, int]
    n: int
    heap: int
    """Memory in bytes, if the subclass counts it."""

    def __len__(self) -> int: ...
    def __contains__(self, number: int) -> bool: ...
    @property
    def first(self) -> int | None:
        """The lowest id."""

    @property
    def last(self) -> int | None:
        """The highest id."""

    def get(self, number: int) -> _Held | None:
        """Return the value of an id, or None."""

    def put(self, number: int, value: _Held) -> bool:
        """Set the value of an id; return whether the id is new."""

    def put_above(self, numbers: list[int], value: _Held) -> None:
        """Append ascending ids that are above all others, all with the same value."""

    def pop(self, number: int) -> _Held | None:
        """Remove an id; return its value, or None if it was absent."""

    def between(self, first: int, last: int, count: int = ...) -> list[tuple[int, _Held]]:
        """Return up to ``count`` ids with their values, from ``first`` to ``last`` inclusive."""

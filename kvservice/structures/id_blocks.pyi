"""The compiled base of ``IdMap``: finding, adding and removing single ids, and reading ranges."""

from typing import Final

from kvservice.structures.id_map import Block
from kvservice.structures.packed import SharedList

FULL: Final[int]
"""The most ids in a block."""
ALL: Final[int]

def pair_digest(number: int, value: object) -> int:
    """Return what an id and its value add to the digest of their block."""

class IdBlock[Held]:
    """The fields of a block."""

    ids: list[int]
    values: list[Held]
    owner: object
    digest: int | None

    @property
    def count(self) -> int:
        """The number of ids."""

class IdBlocks[Held]:
    """Ascending ids with their values, in blocks."""

    _blocks: SharedList[Block[Held]]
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

    def get(self, number: int) -> Held | None:
        """Return the value of an id, or None."""

    def put(self, number: int, value: Held) -> bool:
        """Set the value of an id; return whether the id is new."""

    def put_above(self, numbers: list[int], value: Held) -> None:
        """Append ascending ids that are above all others, all with the same value."""

    def pop(self, number: int) -> Held | None:
        """Remove an id; return its value, or None if it was absent."""

    def between(self, first: int, last: int, count: int = ...) -> list[tuple[int, Held]]:
        """Return up to ``count`` ids with their values, from ``first`` to ``last`` inclusive."""

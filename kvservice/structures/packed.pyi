"""Hashes, lists, sets and sorted sets in packed copy-on-write blocks. The package describes their order."""

from collections.abc import Iterator, Sequence
from typing import Any, Self, overload, type_check_only

@type_check_only
class _Collection[Item]:
    """What all four have. An item is an element, a member, or a pair of member and value or score."""

    encoding: int
    """The encoding that Redis would use; 0 is the most compact one."""

    def __len__(self) -> int: ...
    @property
    def cost(self) -> int:
        """Memory in bytes. Shared blocks count in each copy."""

    def at(self, position: int) -> Item:
        """Return the item at a position, which in a sorted set is not its rank. Raise IndexError."""

    def items(self, first: int = 0, count: int = ...) -> list[Item]:
        """Return up to ``count`` items from a position on."""

    def extend(self, items: list[Item]) -> None:
        """Append items as ``items`` returns them."""

    def copy(self) -> Self:
        """Return an independent copy."""

    def digest(self) -> int:
        """Return a checksum of the items and their positions."""

    def free(self, blocks: int) -> bool:
        """Free some blocks of a dropped collection; return whether more is left. What is shared does not count."""

class Table[Item](_Collection[Item]):
    """Members in the order of their positions."""

    def remove(self, key: bytes) -> bool:
        """Remove a member; return whether it existed."""

    def remove_all(self, args: Sequence[bytes], first: int) -> int:
        """Remove the members in ``args[first:]``; return how many existed."""

class Hash(Table[tuple[bytes, bytes]]):
    """Fields with a value."""

    def get(self, key: bytes) -> bytes | None:
        """Return a field's value, or None."""

    def put(self, key: bytes, value: bytes) -> bool:
        """Set a field's value; return whether the field is new."""

    def get_all(self, args: Sequence[bytes], first: int) -> list[bytes | None]:
        """Return the values of the fields in ``args[first:]``."""

    def put_all(self, args: Sequence[bytes], first: int) -> int:
        """Set the alternating fields and values in ``args[first:]``; return how many fields are new."""

class Set(Table[bytes]):
    """A set of strings."""

    def get(self, key: bytes) -> bool:
        """Return whether a member is there."""

    def put(self, key: bytes) -> bool:
        """Add a member; return whether it is new."""

    def get_all(self, args: Sequence[bytes], first: int) -> list[bool]:
        """Return for each member in ``args[first:]`` whether it exists."""

    def put_all(self, args: Sequence[bytes], first: int) -> int:
        """Add the members in ``args[first:]``; return how many are new."""

class Scores(Table[tuple[bytes, float]]):
    """Members with a score, but without ranks: cheaper than a sorted set while a result is gathered."""

    def get(self, key: bytes) -> float | None:
        """Return a member's score, or None."""

    def get_all(self, args: Sequence[bytes], first: int) -> list[float | None]:
        """Return the scores of the members in ``args[first:]``."""

class SortedSet(Scores):
    """Members with a score. Their ranks follow the scores, and the names where those are equal."""

    @property
    def lowest(self) -> float | None:
        """The lowest score; None if there is no member."""

    def put(self, key: bytes, score: float) -> bool:
        """Set a member's score; return whether the member is new."""

    def put_all(self, args: Sequence[bytes], first: int, scores: list[float]) -> None:
        """Set the scores of the members in ``args[first::2]``."""

    def take(self, first: int, count: int) -> list[tuple[bytes, float]]:
        """Remove ``count`` members starting at a rank; return them with their scores, lowest first."""

    def below(self, score: float, key: bytes = b"", equal: bool = False) -> int:
        """Return how many members sort before (score, key); ``equal`` includes an equal member.

        Without a key, count the lower scores; ``equal`` then includes all members with this score. A member's rank
        is ``below(get(member), member)``; ranges by score or name are ranges between two such ranks.
        """

    def range(self, first: int, count: int) -> list[tuple[bytes, float]]:
        """Return members and scores from a rank on, lowest first."""

    def names(self, first: int, count: int) -> list[bytes]:
        """Return members from a rank on, lowest first, without their scores."""

class List(_Collection[bytes]):
    """A list of strings. Finding a position walks over the blocks from the nearer end."""

    def insert(self, position: int, text: bytes) -> None:
        """Insert an element before a position; the position ``len`` appends."""

    def push(self, args: Sequence[bytes], first: int, left: bool) -> None:
        """Push the elements in ``args[first:]`` one by one onto the head or the tail."""

    def remove(self, position: int) -> bytes:
        """Remove and return the element at a position."""

    def pop(self, count: int, left: bool) -> list[bytes]:
        """Remove and return up to ``count`` elements from the head or the tail, outermost first."""

    def drop(self, count: int, left: bool) -> None:
        """Discard up to ``count`` elements from the head or the tail, in whole blocks where possible."""

    def find(self, text: bytes, count: int, reach: int, left: bool) -> list[int]:
        """Return up to ``count`` positions of a value within ``reach`` of the head or the tail, nearest first."""

    def remove_at(self, positions: list[int]) -> None:
        """Remove the elements at ascending positions, visiting each block once."""

    def listpack_bytes(self) -> int:
        """Return the list's size as a listpack, which decides its encoding."""

class TimedFields:
    """A hash, and a deadline in ms for some of its fields."""

    def __init__(self, fields: Hash = ...) -> None: ...
    def __len__(self) -> int: ...
    @property
    def fields(self) -> Hash:
        """Others may add fields and change values here, but not remove any."""

    @property
    def cost(self) -> int:
        """Memory in bytes."""

    @property
    def deadlines(self) -> SortedSet:
        """The fields that have a deadline, with that as their score. For up to 128 fields it is built on each access.

        Read-only. Its positions differ between nodes, so only its ranks may be used.
        """

    @property
    def earliest_ms(self) -> int | None:
        """The earliest deadline, or None."""

    def deadline_of(self, field: bytes) -> int | None:
        """Return a field's deadline, or None."""

    def set_deadline(self, field: bytes, deadline_ms: int) -> None:
        """Set or replace the deadline of a stored field."""

    def persist(self, field: bytes) -> bool:
        """Remove a field's deadline; return whether it had one."""

    def remove(self, field: bytes) -> bool:
        """Remove a field; return whether it was stored."""

    def count_due(self, until_ms: float) -> int:
        """Return how many fields have a deadline at or before ``until_ms``."""

    def first_due(self, until_ms: int, limit: int) -> list[bytes]:
        """Return up to ``limit`` of those fields, by deadline and then by name."""

    def items(self, first: int = 0, count: int = ...) -> list[tuple[bytes, bytes, int]]:
        """Return field, value and deadline, or 0 for none, from a position on."""

    def copy(self) -> Self:
        """Return an independent copy."""

    def digest(self) -> int:
        """Return a checksum of fields, values, positions and deadlines."""

    def free(self, blocks: int) -> bool:
        """Free a part of a dropped hash; return whether more is left."""

class SharedList[Item]:
    """A list of Python objects whose copies share their pages. Its items must not refer to it."""

    def __len__(self) -> int: ...
    def __iter__(self) -> Iterator[Item]: ...
    def __getitem__(self, position: int) -> Item: ...
    def __setitem__(self, position: int, item: Item) -> None: ...
    def __delitem__(self, position: int) -> None: ...
    def insert(self, position: int, item: Item) -> None:
        """Insert an item before a position."""

    def append(self, item: Item) -> None:
        """Append an item."""

    def copy(self) -> Self:
        """Return an independent list of the same items."""

    def free(self, blocks: int) -> bool:
        """Release some items of a dropped list; return whether more are left."""

class Resp:
    """Elements that are encoded as RESP."""

    def parts[Part: bytes](self, kind: type[Part], size: int) -> list[Part]:
        """Return the text in parts of up to ``size`` bytes."""

# Compiled commands call these functions without the cost of a Python call, which a method has.

@overload
def value_of(t: Hash, key: bytes) -> bytes | None: ...
@overload
def value_of(t: Set, key: bytes) -> bool: ...
@overload
def value_of(t: Scores, key: bytes) -> float | None: ...
def put(t: Hash | Set, key: bytes, value: bytes) -> bool:
    """Set the value of a hash's field, or add a member to a set; return whether it is new."""

def remove_member(t: Table[Any], key: bytes) -> bool:
    """Do what ``Table.remove`` does."""

def count_below(t: SortedSet, score: float, key: bytes, equal: bool) -> int:
    """Do what ``SortedSet.below`` does."""

def push_text(t: List, text: bytes, left: bool) -> None:
    """Push an element onto the head or the tail."""

def pop_text(t: List, left: bool) -> bytes:
    """Remove and return the element at the head or the tail. Raise IndexError."""

def fits_listpack(t: List, bytes_max: int) -> bool:
    """Return whether ``listpack_bytes`` is at most ``bytes_max``, which may be negative."""

def update_score(t: SortedSet, key: bytes, score: float) -> bool:
    """Set a member's score; return whether the member is new or had another score."""

def fill[Target: list[Any] | dict[Any, Any]](
    target: Target, value: _Collection[Any], first: int, count: int, names: bool, values: bool, backwards: bool
) -> Target:
    """Append a range of a collection to a list, or put it into a dict; return that.

    The range is one of ranks for a sorted set, which alone can be read ``backwards``; of the numeric order for a set
    with the encoding 0; and otherwise of positions. ``names`` are fields, members or elements; ``values`` are those of
    a hash, or scores.
    """

def resp_of(
    value: _Collection[Any],
    first: int,
    count: int,
    names: bool,
    values: bool,
    backwards: bool,
    protocol: int,
    is_whole: bool,
) -> Resp | None:
    """Encode what ``fill`` gives. A whole reply has a header, and is None if it would take more than 1 MiB."""

def extend_from(
    target: Set | Scores, source: Set | Scores, first: int, count: int, within: Set | Scores | None = None
) -> None:
    """Add the members at some positions of ``source`` that are new to ``target``.

    With ``within``, add only members that it has too, with their scores there.
    """

def combine(
    target: Scores | None,
    sources: list[tuple[Set | SortedSet, float]],
    first: int,
    count: int,
    in_all: bool,
    is_counted: bool,
    join: int,
) -> int:
    """Go through some positions of the first source, and aggregate the members that pass into ``target``, if any.

    A source has a weight. A member passes if all the others have it, or without ``in_all`` if none has. With
    ``is_counted``, and in a set, every score is 1. ``join`` is 0 for the sum, 1 for the minimum and 2 for the maximum.
    Return how many members have passed.
    """

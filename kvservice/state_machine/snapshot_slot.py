"""A copy of some keys of a slot at the start of a snapshot (state_machine/snapshot), handed out in parts.

Immutable values are shared and the others are copied. The copy of a collection shares its blocks, so copying a million
elements takes 2 ms.

Guarantees: a part has about as many keys and elements as requested. It is at most a little over 256 KiB, unless a
single string is larger.
Leaves to the caller: freeing the copies of large collections (``done``) in slices.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from sys import getsizeof
from typing import Any, Final, NamedTuple, cast

from kvservice.keyspace.paged_string import PIECE_BYTES, PagedString
from kvservice.keyspace.value_types import STRING_PIECE_CODE, VALUE_TYPES, type_of
from kvservice.keyspace.values import Value, cost_of
from kvservice.state_machine.behaviour_levels import LONG_STRINGS_ARE_PAGED
from kvservice.structures import COLLECTIONS, LARGE_BYTES, Collection
from kvservice.structures.paging import pages_of
from kvservice.structures.untracked import untracked

CHUNK_BYTES: Final = 256 * 1024
"""A chunk is closed when it has this size: a piece that a thread compresses in about a millisecond."""
NUMBER_BYTES: Final = 9
PAGE_ELEMENTS: Final = 100
"""How far the reader of a collection may be ahead of what was asked for."""

PLAIN: Final = frozenset({bytes, int})

Other = tuple[bytes, int, Any]
"""Key, type code and frozen value, for a value that is neither ``bytes`` nor ``int``."""
InPieces = Collection | PagedString
Plain = dict[bytes, int | bytes | None]


class Part(NamedTuple):
    """Some keys of a slot."""

    values: Plain
    """None stands for what is in ``others``, in this order."""
    others: list[Other]
    continues: bool
    """Whether this is a further piece of the collection in the part before."""
    elements: int
    """How much work it is, counted in keys and elements."""


class SnapshotSlot:
    """Some keys of one slot of one database. It takes over what ``KeyTable.entries_in`` has returned."""

    __slots__ = ("_copies", "_is_plain", "_items", "_level", "_open", "_times", "db", "done", "slot", "values")

    def __init__(
        self, db: int, slot: int, values: dict[bytes, Value], times: list[int | None] | None, level: int
    ) -> None:
        self._level = level
        self.db = db
        self.slot = slot
        self._times = times
        self.values: dict[bytes, Any] = untracked(values)
        self._copies: dict[bytes, Value] = {}
        """Copies of the mutable values."""
        self._is_plain = PLAIN.issuperset(map(type, values.values()))
        if not self._is_plain:
            for key, value in values.items():
                if type(value) not in PLAIN:
                    self._copies[key] = VALUE_TYPES[type(value)].copied(value)
                    self.values[key] = None
            untracked(self._copies)
        self._items: Iterator[tuple[bytes, Any]] = iter(self.values.items())
        """The items of ``values`` that ``next_part`` has not returned yet."""
        self._open: tuple[bytes, PieceReader] | None = None
        """The key of the large value in progress, and the reader of its copy."""
        self.done: list[InPieces] = []
        """Copies of large values that are completely handed out."""

    def times_of(self, values: Plain) -> list[int | None] | None:
        """Return the expiry times of all keys or of a part."""
        if self._times is None or values is self.values:
            return self._times
        return [*map(dict(zip(self.values, self._times, strict=True)).__getitem__, values)]

    def is_small(self) -> bool:
        """Return whether the copy fits into one part and has only ``bytes`` and ``int`` values."""
        if not self._is_plain:
            return False
        return sum(map(getsizeof, self.values.values())) <= CHUNK_BYTES

    def next_part(self, elements_max: int) -> Part | None:
        """Return some more keys, or a piece of a large collection, which comes alone; None at the end."""
        if self._open is not None:
            return self._next_piece(*self._open, elements_max)
        values: Plain = {}
        others: list[Other] = []
        size = elements = 0
        for key, value in self._items:
            if value is not None:
                size += getsizeof(value)
            else:
                copy = self._copies.pop(key)
                cost, kind = cost_of(copy), VALUE_TYPES[type(copy)]
                if cost > LARGE_BYTES and has_pieces(copy, self._level):
                    self._open = key, PieceReader(cast("InPieces", copy))
                    return Part(values, others, False, elements) if values else self.next_part(elements_max)
                if type(copy) in COLLECTIONS:
                    elements += len(copy)  # type: ignore[arg-type]
                size += cost
                others.append((key, kind.code, kind.frozen(copy)))
            values[key] = value
            elements += 1
            if size >= CHUNK_BYTES or elements >= elements_max:
                break
        return Part(values, others, False, elements) if values else None

    def _next_piece(self, key: bytes, reader: PieceReader, elements_max: int) -> Part:
        first = reader.position
        code, frozen = reader.next_piece(elements_max)
        if reader.is_done:
            self._open = None
            self.done.append(reader.value)
        return Part({key: None}, [(key, code, frozen)], first > 0, min(reader.position - first, elements_max))


def has_pieces(value: Value, level: int) -> bool:
    """Return whether a value can be written in pieces at a feature level."""
    return type(value) in COLLECTIONS or (type(value) is PagedString and level >= LONG_STRINGS_ARE_PAGED)


class PieceReader:
    """Cuts a value into pieces. Where it cuts is part of a parcel, and so must be the same in every version."""

    def __init__(self, value: InPieces) -> None:
        self.value = value
        self.position = 0
        """The number of elements, or bytes of a string, in the pieces so far."""
        self._length = len(value)
        self._pages = iter(()) if isinstance(value, PagedString) else pages_of(value, PAGE_ELEMENTS)
        self._unused: list[Any] = []
        """Elements that have been read, but are in no piece yet."""

    @property
    def is_done(self) -> bool:
        """Whether all pieces have been returned."""
        return self.position >= self._length

    def next_piece(self, elements_max: int) -> tuple[int, list[Any]]:
        """Return the code and the frozen form of the next piece: one element, or as many as fit into a chunk."""
        value = self.value
        if isinstance(value, PagedString):
            text = value[self.position : self.position + PIECE_BYTES]
            self.position += len(text)
            return STRING_PIECE_CODE, [0, [text]]
        while len(self._unused) < elements_max and (page := next(self._pages, None)):
            self._unused += page
        items = self._unused[:elements_max]
        while len(items) > 1 and _bytes_of(items) > CHUNK_BYTES:
            del items[len(items) // 2 :]
        del self._unused[: len(items)]
        self.position += len(items)
        return type_of(value).code, [value.encoding, items]


def _bytes_of(items: list[Any]) -> int:
    """Return the size of a list of strings, of fields with values and maybe deadlines, or of members with scores."""
    if type(items[0]) is bytes:
        return sum(map(len, items))
    if len(items[0]) > 2:
        return sum([len(field) + len(value) + NUMBER_BYTES for field, value, _deadline_ms in items])
    if type(items[0][1]) is bytes:
        return sum(map(len, chain.from_iterable(items)))
    return sum([len(member) + NUMBER_BYTES for member, _score in items])

"""The long strings and collections of a bucket at the start of a snapshot (state_machine/snapshot), in parts.

Immutable values are shared and the others are copied. The copy of a collection shares its blocks, so copying a million
elements takes 2 ms.

Guarantees: a part has about as many keys and elements as requested. It is at most a little over 256 KiB, unless a
single string is larger.
Leaves to the caller: freeing the copies of large collections (``done``) in slices.
"""

from __future__ import annotations

from itertools import chain
from typing import Any, Final, NamedTuple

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
    times: list[int | None] | None
    """The expiry times of those keys. Only the first piece of a value has one."""
    others: list[Other] | None
    elements: int
    """How much work it is, counted in keys and elements."""


class ValueCopies:
    """Some keys of one slot of one database, from the ``others`` of ``KeyTable.entries_in``."""

    __slots__ = ("_is_plain", "_keys", "_level", "_reader", "_times", "_values", "db", "done", "slot")

    def __init__(self, db: int, slot: int, entries: list[Any], level: int) -> None:
        self.db = db
        self.slot = slot
        self._level = level
        values = entries[1::3]
        self._is_plain = PLAIN.issuperset(map(type, values))
        if not self._is_plain:
            values = [VALUE_TYPES[type(value)].copied(value) for value in values]
        # A key leaves these lists, at their end, when it is handed out completely.
        self._keys: list[bytes] = untracked(entries[::3])
        self._values: list[Any] = untracked(values)
        self._times: list[int | None] = untracked(entries[2::3])
        self._reader: PieceReader | None = None
        """Of the last value, if that is large and in progress."""
        self.done: list[InPieces] = []
        """Copies of large values that are completely handed out."""

    def __len__(self) -> int:
        return len(self._keys)

    def next_part(self, elements_max: int) -> Part:
        """Return some of the keys that are left, or a piece of a large value, which comes alone."""
        keys, copies = self._keys, self._values
        if self._is_plain and sum(map(cost_of, copies)) + sum(map(len, keys)) <= CHUNK_BYTES:
            values: Plain = dict(zip(reversed(keys), reversed(copies), strict=True))
            return Part(values, self._drop(len(keys)), None, len(values))
        values = {}
        others: list[Other] = []
        size = elements = 0
        for key, copy in zip(reversed(keys), reversed(copies), strict=True):
            cost, its_class = cost_of(copy), type(copy)
            if its_class in PLAIN:
                values[key] = copy
            elif cost > LARGE_BYTES and has_pieces(copy, self._level):
                if values:
                    break
                return self._next_piece(elements_max)
            else:
                if its_class in COLLECTIONS:
                    elements += len(copy)
                kind = VALUE_TYPES[its_class]
                values[key] = None
                others.append((key, kind.code, kind.frozen(copy)))
            size += cost + len(key)
            elements += 1
            if size >= CHUNK_BYTES or elements >= elements_max:
                break
        return Part(values, self._drop(len(values)), others or None, elements)

    def _drop(self, count: int) -> list[int | None] | None:
        """Forget the last keys; return their expiry times, the last first, unless none has one."""
        times = self._times[: -count - 1 : -1]
        del self._keys[-count:], self._values[-count:], self._times[-count:]
        return times if times.count(None) < count else None

    def _next_piece(self, elements_max: int) -> Part:
        key, expiry_ms = self._keys[-1], self._times[-1]
        if self._reader is None:
            self._reader = PieceReader(self._values[-1])
        reader, first = self._reader, self._reader.position
        code, frozen = reader.next_piece(elements_max)
        if reader.is_done:
            self._reader = None
            self.done.append(reader.value)
            self._drop(1)
        times: list[int | None] | None = None if first or expiry_ms is None else [expiry_ms]
        return Part({key: None}, times, [(key, code, frozen)], max(1, min(reader.position - first, elements_max)))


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

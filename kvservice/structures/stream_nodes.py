"""The entries of a stream, grouped into the same nodes as in Redis.

``MAXLEN ~`` trims whole nodes, so every cluster member must group the entries alike. A node accepts entries until its
listpack would be too large or has too many entries. Deleted entries still count.

Guarantees: the nodes equal those of Redis 7.2 for the same commands and settings.
Leaves to the caller: passing ascending ids, and packing fields and values.
Reference: redis/src/t_stream.c, streamAppendItem; redis/src/listpack.c, lpEncodeGetType.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple, cast

import google_crc32c

from kvservice.structures.id_map import Block, DigestedIdMap
from persistence.compiled import load

SEQUENCE_BITS: Final = 64
SEQUENCE_MAX: Final = (1 << SEQUENCE_BITS) - 1

NODE_ENTRIES_MAX: Final = 100
NODE_BYTES_MAX: Final = 4096
"""The defaults of Redis; 0 means no limit."""
LISTPACK_BYTES_MAX: Final = 1 << 30

EMPTY_NODE_BYTES: Final = 13
"""The size of a listpack with only the two counts and the terminator of the fields."""
NUMBER_BYTES: Final = ((12, 3), (15, 4), (23, 5), (31, 6))
"""Pairs of (bits without the sign, listpack bytes including the backlen)."""
LONG_NUMBER_BYTES: Final = 10
NUMBER_DIGITS_MAX: Final = 20
INT64: Final = 1 << 63
_NUMBER: Final = re.compile(rb"0|-?[1-9][0-9]*")


class Kept(NamedTuple):
    """A node's metadata, deleted entries included. Its repr enters the digest, so its names must not change."""

    first_id: int
    """The id of the node's first entry: Redis's master id."""
    fields: list[bytes]
    """The fields of that entry. Later entries with the same fields do not repeat them."""
    last_id: int
    had: int
    """The number of entries ever added to the node."""
    size: int
    """The size of the listpack, assuming that both counts in its header are below 128."""


class Node(Block[bytes]):
    """The entries that Redis would keep in one listpack."""

    __slots__ = ("fields", "first_id", "had", "last_id", "size")

    def __init__(self, ids: list[int], values: list[bytes], kept: Kept) -> None:
        super().__init__(ids, values, None)
        self.first_id, self.fields, self.last_id, self.had, self.size = kept

    @property
    def kept(self) -> Kept:
        """The node's metadata."""
        return Kept(self.first_id, self.fields, self.last_id, self.had, self.size)

    def owned_by(self, owner: object) -> Node:
        """Return a copy of the node that belongs to ``owner``."""
        node = Node(self.ids.copy(), self.values.copy(), self.kept)
        node.owner = owner
        return node

    def content_digest(self) -> int:
        """Return a checksum of the content."""
        return int(google_crc32c.value(repr((self.kept, self.ids)).encode() + b"".join(self.values)))

    def takes(self, texts_bytes: int, entries_max: int, bytes_max: int) -> bool:
        """Return whether the node has room for another entry."""
        had, size = self.had, self.size
        if had >= 1 << 7:
            size += number_bytes(len(self.ids)) + number_bytes(had - len(self.ids)) - 4
        return size + texts_bytes < (bytes_max or LISTPACK_BYTES_MAX) and (not entries_max or had < entries_max)


class Entries(DigestedIdMap[bytes]):
    """The entries of one stream, each with its packed fields and values."""

    __slots__ = ()

    def _own_with_digest(self, at: int) -> Block[bytes]:
        """Return a node without its digest, which is no sum over its entries."""
        if self._blocks[at].digest is not None:
            self._count_unsummed()
        node = super()._own_with_digest(at)
        node.digest = None
        return node

    _own = _own_with_digest

    def add(self, entry_id: int, texts: Sequence[bytes], body: bytes, entries_max: int, bytes_max: int) -> None:
        """Append an entry. Hot path."""
        blocks = self._blocks
        if blocks and cast("Node", blocks[-1]).takes(sum(map(len, texts)), entries_max, bytes_max):
            node = cast("Node", self._own(len(blocks) - 1))
        else:
            fields = [*texts[::2]]
            size = EMPTY_NODE_BYTES + number_bytes(len(fields)) + sum(map(text_bytes, fields))
            node = Node([], [], Kept(entry_id, fields, entry_id, 0, size))
            self.begin(node, entry_id)
        node.ids.append(entry_id)
        node.values.append(body)
        node.last_id = entry_id
        node.had += 1
        node.size += entry_bytes(node.first_id, node.fields, entry_id, texts)
        self.n += 1

    def begin(self, node: Node, entry_id: int) -> None:
        """Append a node whose first entry has, or will have, the id ``entry_id``."""
        node.owner = self._owner
        self._insert(len(self._blocks), node, entry_id)
        self.n += len(node.ids)

    def append(self, entry_id: int, body: bytes) -> None:
        """Load an entry into the last node, whose metadata already counts it. Create a node if there is none."""
        if not self._blocks:
            self.begin(Node([], [], Kept(entry_id, [], entry_id, 0, 0)), entry_id)
        node = self._own(len(self._blocks) - 1)
        node.ids.append(entry_id)
        node.values.append(body)
        self.n += 1

    def nodes(self) -> Sequence[Node]:
        """Return all nodes. The caller must not change them."""
        return cast("Sequence[Node]", self._blocks)

    def ids_by_node(self) -> Iterator[list[int]]:
        """Yield the ids of each node, oldest first. The caller may remove those that it has got."""
        at = 0
        while at < len(self._blocks):
            ids = self._blocks[at].ids.copy()
            yield ids
            at = bisect_right(self._firsts, ids[-1])

    def nodes_of(self, position: int, count: int) -> Iterator[tuple[Node, int, int]]:
        """Yield the nodes that hold ``count`` entries from a position, each with the slice of its entries."""
        start, at = self._block_at(position)
        offset = position - start
        while count > 0 and at < len(self._blocks):
            node = cast("Node", self._blocks[at])
            end = min(len(node.ids), offset + count)
            yield node, offset, end
            count -= end - offset
            at, offset = at + 1, 0


def from_first(first_id: int, entry_id: int) -> tuple[int, int]:
    """Return an id relative to the node's master id, as the listpack stores it: two signed 64-bit numbers."""
    milliseconds = (entry_id >> SEQUENCE_BITS) - (first_id >> SEQUENCE_BITS)
    sequence = (entry_id & SEQUENCE_MAX) - (first_id & SEQUENCE_MAX)
    return (milliseconds + INT64 & SEQUENCE_MAX) - INT64, (sequence + INT64 & SEQUENCE_MAX) - INT64


def number_bytes(number: int) -> int:
    """Return the size of a number in a listpack."""
    if 0 <= number < 1 << 7:
        return 2
    bits = (number if number >= 0 else ~number).bit_length()
    return next((size for bits_max, size in NUMBER_BYTES if bits <= bits_max), LONG_NUMBER_BYTES)


def text_bytes(text: bytes) -> int:
    """Return the size of a string in a listpack, which stores a canonical integer as a number. Hot path."""
    size = len(text)
    if size <= NUMBER_DIGITS_MAX and text[-1:].isdigit() and _NUMBER.fullmatch(text):
        number = int(text)
        if -INT64 <= number < INT64:
            return number_bytes(number)
    size += 1 if size < 1 << 6 else 2 if size < 1 << 12 else 5
    # Add the backlen: the element's size in 7-bit groups.
    return size + (1 if size < 1 << 7 else next(groups for groups in range(2, 6) if size < (1 << 7 * groups) - 1))


def entry_bytes_in_python(first_id: int, fields: list[bytes], entry_id: int, texts: Sequence[bytes]) -> int:
    """Return the size of an entry in the listpack of a node with this master id and these fields."""
    milliseconds, sequence = from_first(first_id, entry_id)
    size = 2 + number_bytes(milliseconds) + number_bytes(sequence)
    count = len(texts) // 2
    if [*texts[::2]] == fields:
        return size + sum(map(text_bytes, texts[1::2])) + number_bytes(count + 3)
    return size + number_bytes(count) + sum(map(text_bytes, texts)) + number_bytes(2 * count + 4)


_compiled: Final[Any] = load("kvservice.structures.entries_compiled")
entry_bytes: Final[Callable[[int, list[bytes], int, Sequence[bytes]], int]] = (
    _compiled.entry_bytes if _compiled else entry_bytes_in_python
)

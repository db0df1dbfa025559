"""The entries of a stream, grouped into the same nodes as in Redis.

``MAXLEN ~`` trims whole nodes, so every cluster member must group the entries alike. A node accepts entries until its
listpack would be too large or has too many entries. Deleted entries still count.

A full node of short entries is compressed. A write decompresses it, and it stays so until another node is written to.
The oldest node stays so for good, because trimming changes it again and again.

Guarantees: the nodes equal those of Redis 7.2 for the same commands and settings.
Leaves to the caller: passing ascending ids, and packing fields and values.
Reference: redis/src/t_stream.c, streamAppendItem; redis/src/listpack.c, lpEncodeGetType.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple, cast

import google_crc32c

from kvservice.structures.entries import ENTRY_BYTES as ENTRY_BYTES
from kvservice.structures.entries import NodeFields, ids_repr
from kvservice.structures.id_blocks import IdBlocks
from kvservice.structures.id_map import Block, DigestedIdMap
from kvservice.structures.node_compression import compressed, decompressed
from kvservice.structures.untracked import untracked

SEQUENCE_BITS: Final = 64
SEQUENCE_MAX: Final = (1 << SEQUENCE_BITS) - 1

COMPRESSED_BYTES: Final = 330
"""What a compressed node costs beyond its content."""
COMPRESSED_FROM: Final = 1.5
"""A node is compressed if it costs this many times as much as its listpack."""
UNCOMPRESSED_BYTES_MAX: Final = 128 * 1024
"""A node that costs more is never compressed, because reading one entry would take too long."""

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


class Node(NodeFields, Block[bytes]):
    """The entries that Redis would keep in one listpack."""

    __slots__ = ()

    def __init__(self, ids: list[int], values: list[bytes], kept: Kept) -> None:
        super().__init__(ids, values, None)
        self.first_id, self.fields, self.last_id, self.had, self.size = kept
        untracked(self.fields)

    @property
    def kept(self) -> Kept:
        """The node's metadata."""
        return Kept(self.first_id, self.fields, self.last_id, self.had, self.size)

    @property
    def cost(self) -> int:
        """Memory in bytes."""
        return ENTRY_BYTES * len(self.ids) + sum(map(len, self.values))

    def owned_by(self, owner: object) -> Node:
        """Return a copy of the node that belongs to ``owner``."""
        node = untracked(Node.__new__(Node))
        node.ids, node.values = untracked(self.ids.copy()), untracked(self.values.copy())
        node.owner, node.digest = owner, None
        node.first_id, node.fields, node.last_id = self.first_id, self.fields, self.last_id
        node.had, node.size = self.had, self.size
        return node

    def content_digest(self) -> int:
        """Return a checksum of the content."""
        return int(google_crc32c.value(b"(%a, %b)%b" % (self.kept, ids_repr(self.ids), b"".join(self.values))))


class CompressedNode(Node):
    """A node that has no owner, and so is copied before it changes."""

    __slots__ = ("_content", "_count")

    def __init__(self, node: Node) -> None:
        untracked(self)
        self._content, self._count = compressed(node.ids, node.values), node.count
        self.first_id, self.fields, self.last_id, self.had, self.size = node.kept
        self.owner = None
        self.digest = node.content_digest() if node.digest is None else node.digest

    @property
    def ids(self) -> list[int]:  # type: ignore[override]
        """The ids, which the caller must not change."""
        return decompressed(self._content)[0]

    @property
    def values(self) -> list[bytes]:  # type: ignore[override]
        """The bodies, which the caller must not change."""
        return decompressed(self._content)[1]

    @property
    def count(self) -> int:
        """The number of entries."""
        return self._count

    @property
    def cost(self) -> int:
        """Memory in bytes."""
        return COMPRESSED_BYTES + len(self._content)


class Entries(DigestedIdMap[bytes]):
    """The entries of one stream, each with its packed fields and values."""

    __slots__ = ("_opened_id",)

    def __init__(self) -> None:
        super().__init__()
        self._opened_id = 0
        """The last id of the node that was decompressed last, other than the oldest."""

    def copy(self) -> Entries:
        """Return a copy."""
        new = super().copy()
        new.heap, new._opened_id = self.heap, self._opened_id
        return new

    def _own_with_digest(self, at: int) -> Block[bytes]:
        """Return a node that is not compressed. It has no digest, which is no sum over its entries."""
        stored = self._blocks[at]
        if stored.digest is not None:
            self._count_unsummed()
        if type(stored) is CompressedNode and at:
            self._compress(bisect_right(self._firsts, self._opened_id) - 1)
            self._opened_id = stored.last_id
        node = cast("Node", super()._own_with_digest(at))
        if type(stored) is CompressedNode:
            self.heap += node.cost - stored.cost
        node.digest = None
        return node

    _own = _own_with_digest

    def _compress(self, at: int) -> None:
        """Compress a node if that saves memory. The oldest and the newest are left as they are."""
        if not 0 < at < len(self._blocks) - 1 or type(node := self._blocks[at]) is not Node:
            return
        if COMPRESSED_FROM * node.size < (cost := node.cost) <= UNCOMPRESSED_BYTES_MAX:
            smaller = self._blocks[at] = CompressedNode(node)
            self.heap += smaller.cost - cost

    def begin_for(self, entry_id: int, texts: list[bytes]) -> Node:
        """Append an empty node for an entry that the last one has no room for."""
        fields = texts[::2]
        size = EMPTY_NODE_BYTES + number_bytes(len(fields)) + sum(map(text_bytes, fields))
        node = Node([], [], Kept(entry_id, fields, entry_id, 0, size))
        self.begin(node, entry_id)
        return node

    def begin(self, node: Node, entry_id: int) -> None:
        """Append a node whose first entry has, or will have, the id ``entry_id``."""
        node.owner = self._owner
        if self._blocks and (fields := self.nodes()[-1].fields) == node.fields:
            node.fields = fields  # Equal lists share their memory.
        self._insert(len(self._blocks), node, entry_id)
        self.n += len(node.ids)
        self.heap += node.cost
        self._compress(len(self._blocks) - 2)

    def append(self, entry_id: int, body: bytes) -> None:
        """Load an entry into the last node, whose metadata already counts it. Create a node if there is none."""
        if not self._blocks:
            self.begin(Node([], [], Kept(entry_id, [], entry_id, 0, 0)), entry_id)
        node = self._own(len(self._blocks) - 1)
        node.ids.append(entry_id)
        node.values.append(body)
        self.n += 1
        self.heap += ENTRY_BYTES + len(body)

    def pop(self, number: int) -> bytes | None:
        """Remove an entry; return its body, or None if it was absent."""
        body = IdBlocks.pop(self, number)
        if body is not None:
            self.heap -= ENTRY_BYTES + len(body)
        return body

    def drop_first(self, count: int) -> None:
        """Remove the oldest entries."""
        left = count
        for node in self.nodes():
            if node.count > left:
                self.heap -= ENTRY_BYTES * left + (sum(map(len, node.values[:left])) if left else 0)
                break
            left -= node.count
            self.heap -= node.cost
        super().drop_first(count)

    def nodes(self) -> Sequence[Node]:
        """Return all nodes. The caller must not change them."""
        return self._blocks  # type: ignore[return-value]

    def ids_by_node(self) -> Iterator[list[int]]:
        """Yield the ids of each node, oldest first. The caller may remove those that it has got."""
        at = 0
        while at < len(self._blocks):
            ids = self._blocks[at].ids.copy()
            yield ids
            at = bisect_right(self._firsts, ids[-1])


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
    """Return the size of a string in a listpack, which stores a canonical integer as a number."""
    size = len(text)
    if size <= NUMBER_DIGITS_MAX and text[-1:].isdigit() and _NUMBER.fullmatch(text):
        number = int(text)
        if -INT64 <= number < INT64:
            return number_bytes(number)
    size += 1 if size < 1 << 6 else 2 if size < 1 << 12 else 5
    # Add the backlen: the element's size in 7-bit groups.
    return size + (1 if size < 1 << 7 else next(groups for groups in range(2, 6) if size < (1 << 7 * groups) - 1))

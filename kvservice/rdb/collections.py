"""Collections of the keyspace in the RDB format, and back.

Written are the types of Redis 7.0, so that it and all later versions restore them.

Guarantees: reading gives a collection with the encoding that Redis 7.2 would choose, or BadPayload, also where a member
comes twice. Writing gives the bytes of Redis 7.0 for what was made there in the same order; sets and large hashes have
no order there. It goes in pieces, so that whoever writes a large collection may do other things in between.
Leaves to the caller: that a collection does not change while it is written.
Reference: redis/src/rdb.c, rdbSaveObject and rdbLoadObject.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any, Final

from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.keyspace.pausing import paced
from kvservice.keyspace.values import compact
from kvservice.rdb.listpack import NO_LIMIT, intset_of, listpack_from, listpack_of
from kvservice.rdb.streams import TYPES as STREAMS
from kvservice.rdb.streams import stream_of, stream_pieces
from kvservice.rdb.strings import (
    BadPayload,
    encoded_bytes,
    encoded_length,
    encoded_scored,
    encoded_strings,
    length_at,
)
from kvservice.rdb.values import (
    HASH,
    HASH_LISTPACK,
    PACKED_NODE,
    QUICKLIST,
    QUICKLIST_ZIPLISTS,
    SET,
    SET_INTSET,
    SET_LISTPACK,
    SORTED_SET,
    SORTED_SET_LISTPACK,
    TEXT_SORTED_SET,
    reader_of,
)
from kvservice.structures import Collection, Hash, List, Set, SortedSet, Stream
from persistence.compiled import load

SMALL, LARGE = 0, 1
"""Forms of a list, hash or sorted set."""
INTSET, LISTPACK, HASHTABLE = range(3)
"""Forms of a set."""

NODE_BYTES: Final = (4096, 8192, 16384, 32768, 65536)
"""Bytes of a list's node, by list-max-listpack-size from -1 on. A positive one is its number of elements."""
COUNTED_NODE_BYTES: Final = 8192

PIECE: Final = 500
"""Members written at once: some 0.2 ms."""
LIST_PIECE: Final = 4000
"""The same for a list: as many small elements as a node has."""

CLASSES: Final[dict[bytes, type[Collection]]] = {b"list": List, b"set": Set, b"hash": Hash, b"zset": SortedSet}

_compiled: Final[Any] = load("kvservice.rdb.compiled")


# -- writing -----------------------------------------------------------------------------------------------------------


def body_pieces(value: Collection, limits: EncodingLimits) -> Iterator[bytes]:
    """Yield a collection piece by piece, beginning with the byte of its type; an empty piece is work done."""
    if isinstance(value, Stream):
        return stream_pieces(value)
    if isinstance(value, List):
        return _list(value, limits.list_max_listpack_size)
    if isinstance(value, Set):
        if value.form == INTSET:
            return _packed(SET_INTSET, intset_of(sorted(map(int, value.items()))))
        return _unpacked(SET, len(value), lambda first, count: encoded_strings(value.items(first, count)))
    if isinstance(value, Hash):
        if value.form == SMALL:
            return _packed(HASH_LISTPACK, listpack_of(list(chain.from_iterable(value.items()))))
        return _unpacked(
            HASH,
            len(value),
            lambda first, count: encoded_strings(list(chain.from_iterable(value.items(first, count)))),
        )
    if value.form == SMALL:
        texts = [text for member, score in value.range(0, len(value)) for text in (member, score_text(score))]
        return _packed(SORTED_SET_LISTPACK, listpack_of(texts))
    size = len(value)
    # From the greatest to the smallest, as Redis does.
    return _unpacked(
        SORTED_SET, size, lambda first, count: encoded_scored(value.range(size - first - count, count)[::-1])
    )


def score_text(score: float) -> bytes:
    """Return a score as Redis 7.0 writes it into a small sorted set, which knows no -0."""
    return b"%.17g" % (score + 0.0)


def _packed(kind: int, packed: bytes) -> Iterator[bytes]:
    yield bytes((kind,))
    yield encoded_bytes(packed)


def _unpacked(kind: int, size: int, encoded: Callable[[int, int], bytes]) -> Iterator[bytes]:
    yield bytes((kind,)) + encoded_length(size)
    for first in range(0, size, PIECE):
        yield encoded(first, min(PIECE, size - first))


def _list(value: List, node_size: int) -> Iterator[bytes]:
    limits = node_limits(node_size)
    size = len(value)
    nodes: list[bytes] = []
    texts: list[bytes] = []
    for first in range(0, size, LIST_PIECE):
        texts += value.items(first, LIST_PIECE)
        is_last = first + LIST_PIECE >= size
        at = 0
        while at < len(texts):
            node, end = listpack_from(texts, at, *limits)
            if end == len(texts) and not is_last:
                break  # more may fit in
            nodes.append(bytes((PACKED_NODE,)) + encoded_bytes(node))
            at = end
        del texts[:at]
        yield b""
    yield bytes((QUICKLIST,)) + encoded_length(len(nodes))
    yield from nodes


def node_limits(node_size: int) -> tuple[int, int]:
    """Return the bytes and elements that a list's node may have by a list-max-listpack-size."""
    if node_size >= 0:
        return COUNTED_NODE_BYTES, max(node_size, 1)
    return NODE_BYTES[min(-node_size, len(NODE_BYTES)) - 1], NO_LIMIT


# -- reading -----------------------------------------------------------------------------------------------------------


def collection_of(body: bytes, limits: EncodingLimits) -> Collection:
    """Return the collection that a body holds. Raise BadPayload."""
    if _compiled is not None:
        try:
            value: Collection | None = _compiled.collection_of(body, limits, node_limits(limits.list_max_listpack_size))
        except ValueError:
            raise BadPayload from None
        if value is not None:
            return value
    return _collection_in_python(body, limits)


def _collection_in_python(body: bytes, limits: EncodingLimits) -> Collection:
    if body[:1] and body[0] in STREAMS:
        return stream_of(body)
    reader = reader_of(body)
    value = CLASSES[reader.type_name]()
    count = 0
    items: Any  # of the kind that the class takes
    for items in paced(reader.read(body, 1)):
        count += len(items)
        value.extend(items)
    if not count or len(value) != count:
        raise BadPayload  # nothing, or a member twice
    if isinstance(value, List):
        value.form = _list_form(body, value, limits.list_max_listpack_size)
    elif isinstance(value, Set):
        value.form = _set_form(body[0], value, limits)
    elif isinstance(value, Hash):
        # What was packed was short enough.
        longest = limits.hash_max_listpack_value if body[0] == HASH else NO_LIMIT
        value.form = _form(value, limits.hash_max_listpack_entries, longest)
    elif isinstance(value, SortedSet):
        longest = limits.zset_max_listpack_value if body[0] in (SORTED_SET, TEXT_SORTED_SET) else NO_LIMIT
        value.form = _form(value, limits.zset_max_listpack_entries, longest)
        if value.form == SMALL:
            value = _without_negative_zero(value)
    return value


def _form(value: Hash | SortedSet, entries_max: int, bytes_max: int) -> int:
    if len(value) > entries_max:
        return LARGE
    if bytes_max == NO_LIMIT:
        return SMALL
    texts = chain.from_iterable(value.items())
    return LARGE if any(type(text) is bytes and len(text) > bytes_max for text in texts) else SMALL


def _without_negative_zero(value: SortedSet) -> SortedSet:
    """Return a small sorted set as Redis has it, which knows no -0 there."""
    plain = SortedSet()
    plain.extend([(member, score + 0.0) for member, score in value.items()])
    return plain


def _list_form(body: bytes, value: List, node_size: int) -> int:
    if body[0] in (QUICKLIST, QUICKLIST_ZIPLISTS) and length_at(body, 1)[0] != 1:
        return LARGE
    bytes_max, count_max = node_limits(node_size)
    texts = value.items(0, min(count_max, bytes_max) + 1)  # each takes more than a byte
    node, end = listpack_from(texts, 0, bytes_max, count_max)
    return SMALL if end == len(value) and len(node) <= bytes_max else LARGE


def _set_form(kind: int, value: Set, limits: EncodingLimits) -> int:
    count = len(value)
    if kind == SET_LISTPACK:
        return LISTPACK if count <= limits.set_max_listpack_entries else HASHTABLE
    if count > limits.set_max_intset_entries:
        return HASHTABLE
    members = value.items()
    if kind == SET_INTSET or all(type(compact(member)) is int for member in members):
        return INTSET
    is_small = count <= limits.set_max_listpack_entries and max(map(len, members)) <= limits.set_max_listpack_value
    return LISTPACK if is_small else HASHTABLE

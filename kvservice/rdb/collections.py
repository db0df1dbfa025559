"""Converts the keyspace's collections to and from the RDB format.

It writes the types of Redis 7.0, so that this and every later version can restore them, unless a value needs a newer
one (rdb/expiring_hashes, rdb/streams).

Guarantees: reading returns a collection with the encoding that Redis 7.2 would choose, or raises BadPayload, also for a
duplicate member. Writing produces the bytes that Redis 7.0 would after the same commands, except for the order of sets
and large hashes, which Redis leaves undefined. Writing yields pieces, so the caller can pause between them.
Leaves to the caller: keeping a collection unchanged while it is written.
Reference: redis/src/rdb.c, rdbSaveObject and rdbLoadObject.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any, Final

from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.keyspace.pausing import paced
from kvservice.keyspace.values import compact
from kvservice.rdb import compiled, expiring_hashes, hash_templates
from kvservice.rdb.listpack import NO_LIMIT, intset_of, listpack_of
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
from kvservice.structures import Collection, ExpiringHash, Hash, List, Set, SortedSet, Stream
from kvservice.structures.paging import pages_of
from replication.feature_level import NEWEST_LEVEL

SMALL, LARGE = 0, 1
"""The encodings of a list, hash or sorted set."""
INTSET, LISTPACK, HASHTABLE = range(3)
"""The encodings of a set."""

NODE_BYTES: Final = (4096, 8192, 16384, 32768, 65536)
"""The size limit of a list node for list-max-listpack-size -1 to -5. A positive setting counts elements."""
COUNTED_NODE_BYTES: Final = 8192

PIECE: Final = 500
"""Members per piece: about 0.2 ms."""
LIST_PIECE: Final = 4000
"""Elements per piece of a list: as many small elements as fit into a node."""

CLASSES: Final[dict[bytes, type[Collection]]] = {b"list": List, b"set": Set, b"hash": Hash, b"zset": SortedSet}


# -- writing -----------------------------------------------------------------------------------------------------------


def packed_body(value: object) -> bytes | None:
    """Return the body of a small collection that Redis keeps in one block; None for any other value."""
    if type(value) is Hash and value.encoding == SMALL:
        rdb_type, packed = HASH_LISTPACK, listpack_of([*chain.from_iterable(value.items())])
    elif type(value) is Set and value.encoding == INTSET:
        rdb_type, packed = SET_INTSET, intset_of(sorted(map(int, value.items())))
    elif type(value) is SortedSet and value.encoding == SMALL:
        texts = [text for member, score in value.range(0, len(value)) for text in (member, score_text(score))]
        rdb_type, packed = SORTED_SET_LISTPACK, listpack_of(texts)
    else:
        return None
    return rdb_type.to_bytes() + encoded_bytes(packed)


def body_pieces(value: Collection, limits: EncodingLimits) -> Iterator[bytes]:
    """Yield a collection's body in pieces. An empty piece only gives the caller a chance to pause."""
    if isinstance(value, Stream):
        return stream_pieces(value)
    if isinstance(value, ExpiringHash):
        if value.earliest_ms is not None:
            return expiring_hashes.redis_pieces(value, is_small=value.encoding == SMALL)
        value = value.fields
    if (body := packed_body(value)) is not None:
        return iter((body,))
    if isinstance(value, List):
        return _list(value, limits.list_max_listpack_size)
    if isinstance(value, Set):
        return _unpacked(SET, len(value), lambda first, count: encoded_strings(value.items(first, count)))
    if isinstance(value, Hash):
        return _unpacked(
            HASH,
            len(value),
            lambda first, count: encoded_strings(list(chain.from_iterable(value.items(first, count)))),
        )
    size = len(value)
    # From the greatest to the smallest, as Redis does.
    return _unpacked(
        SORTED_SET, size, lambda first, count: encoded_scored(value.range(size - first - count, count)[::-1])
    )


def score_text(score: float) -> bytes:
    """Format a score as Redis 7.0 writes it into a small sorted set, where -0 becomes 0."""
    return b"%.17g" % (score + 0.0)


def _unpacked(rdb_type: int, size: int, encoded: Callable[[int, int], bytes]) -> Iterator[bytes]:
    yield bytes((rdb_type,)) + encoded_length(size)
    for first in range(0, size, PIECE):
        yield encoded(first, min(PIECE, size - first))


def _list(value: List, node_size: int) -> Iterator[bytes]:
    limits = node_limits(node_size)
    left = len(value)
    nodes: list[bytes] = []
    texts: list[bytes] = []
    for page in pages_of(value, LIST_PIECE):
        texts += page
        left -= len(page)
        at = 0
        while at < len(texts):
            node, end = compiled.listpack_from(texts, at, *limits)
            if end == len(texts) and left:
                break  # more may fit in
            nodes.append(bytes((PACKED_NODE,)) + encoded_bytes(node))
            at = end
        del texts[:at]
        yield b""
    yield bytes((QUICKLIST,)) + encoded_length(len(nodes))
    yield from nodes


def node_limits(node_size: int) -> tuple[int, int]:
    """Return the maximum bytes and elements of a list node for a list-max-listpack-size."""
    if node_size >= 0:
        return COUNTED_NODE_BYTES, max(node_size, 1)
    return NODE_BYTES[min(-node_size, len(NODE_BYTES)) - 1], NO_LIMIT


# -- reading -----------------------------------------------------------------------------------------------------------


def collection_of(body: bytes, limits: EncodingLimits, level: int = NEWEST_LEVEL) -> Collection:
    """Return the collection that a body holds, as a cluster of some feature level reads it. Raise BadPayload."""
    if body[:1] and body[0] in STREAMS:
        return stream_of(body, level)
    if body[:1] and body[0] in expiring_hashes.TYPES:
        return _expiring_hash(body, limits)
    try:
        value = compiled.collection_of(body, limits, node_limits(limits.list_max_listpack_size))
    except ValueError:
        raise BadPayload from None
    return _any_collection(body, limits) if value is None else value


def _any_collection(body: bytes, limits: EncodingLimits) -> Collection:
    """Read a list, set, hash or sorted set. The compiled reader leaves out old formats and rare scores."""
    reader = reader_of(body)
    value = CLASSES[reader.type_name]()
    count = 0
    items: Any  # whatever the class's ``extend`` takes
    for items in paced(reader.read(body, 1)):
        count += len(items)
        value.extend(items)
    if not count or len(value) != count:
        raise BadPayload  # empty, or a duplicate member
    if isinstance(value, List):
        value.encoding = _list_encoding(body, value, limits.list_max_listpack_size)
    elif isinstance(value, Set):
        value.encoding = _set_encoding(body[0], value, limits)
    elif isinstance(value, Hash):
        # Redis does not check the element lengths of a value that arrives packed.
        longest = limits.hash_max_listpack_value if body[0] == HASH else NO_LIMIT
        value.encoding = _encoding(value, limits.hash_max_listpack_entries, longest)
    elif isinstance(value, SortedSet):
        longest = limits.zset_max_listpack_value if body[0] in (SORTED_SET, TEXT_SORTED_SET) else NO_LIMIT
        value.encoding = _encoding(value, limits.zset_max_listpack_entries, longest)
        if value.encoding == SMALL:
            value = _without_negative_zero(value)
    return value


def hash_of_template(body: bytes, limits: EncodingLimits) -> Hash:
    """Return the hash in a payload's body of rdb/hash_templates. Raise BadPayload."""
    value, count = Hash(), 0
    for fields in paced(hash_templates.fields_of(body)):
        count += len(fields)
        value.extend(fields)
    if not count or len(value) != count:
        raise BadPayload
    value.encoding = _encoding(value, limits.hash_max_listpack_entries, limits.hash_max_listpack_value)
    return value


def _expiring_hash(body: bytes, limits: EncodingLimits) -> Hash | ExpiringHash:
    value, count = ExpiringHash(), 0
    for fields in paced(expiring_hashes.fields_of(body)):
        count += len(fields)
        value.extend(fields)
    if not count or len(value) != count:
        raise BadPayload
    is_packed = body[0] in (expiring_hashes.LISTPACK, expiring_hashes.LISTPACK_RC)
    longest = NO_LIMIT if is_packed else limits.hash_max_listpack_value
    value.encoding = _encoding(value.fields, limits.hash_max_listpack_entries, longest)
    return value.fields if value.earliest_ms is None else value


def _encoding(value: Hash | SortedSet, entries_max: int, bytes_max: int) -> int:
    if len(value) > entries_max:
        return LARGE
    if bytes_max == NO_LIMIT:
        return SMALL
    texts = chain.from_iterable(value.items())
    return LARGE if any(type(text) is bytes and len(text) > bytes_max for text in texts) else SMALL


def _without_negative_zero(value: SortedSet) -> SortedSet:
    """Replace scores of -0 with 0, as Redis does in a small sorted set."""
    normalized = SortedSet()
    normalized.extend([(member, score + 0.0) for member, score in value.items()])
    return normalized


def _list_encoding(body: bytes, value: List, node_size: int) -> int:
    if body[0] in (QUICKLIST, QUICKLIST_ZIPLISTS) and length_at(body, 1)[0] != 1:
        return LARGE
    bytes_max, count_max = node_limits(node_size)
    texts = value.items(0, min(count_max, bytes_max) + 1)  # each takes more than a byte
    node, end = compiled.listpack_from(texts, 0, bytes_max, count_max)
    return SMALL if end == len(value) and len(node) <= bytes_max else LARGE


def _set_encoding(rdb_type: int, value: Set, limits: EncodingLimits) -> int:
    count = len(value)
    if rdb_type == SET_LISTPACK:
        return LISTPACK if count <= limits.set_max_listpack_entries else HASHTABLE
    if count > limits.set_max_intset_entries:
        return HASHTABLE
    members = value.items()
    if rdb_type == SET_INTSET or all(type(compact(member)) is int for member in members):
        return INTSET
    is_small = count <= limits.set_max_listpack_entries and max(map(len, members)) <= limits.set_max_listpack_value
    return LISTPACK if is_small else HASHTABLE

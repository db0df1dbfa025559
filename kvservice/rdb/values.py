"""Reads lists, sets, hashes and sorted sets from the RDB format into Python lists.

It reads what Redis 7.2 and earlier versions write. rdb/collections does the writing.

Guarantees: for any input, a non-empty collection or BadPayload.
Leaves to the caller: rejecting duplicate members, which show when the collection is built.
Not read here: streams (rdb/streams), and hashes whose fields expire (rdb/expiring_hashes).
Reference: redis/src/rdb.c, rdbLoadObject.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from kvservice.rdb.listpack import (
    numbers_of_intset,
    texts_of_listpack,
)
from kvservice.rdb.strings import (
    BadPayload,
    Scored,
    byte_at,
    bytes_at,
    length_at,
    scored_at,
    string_at,
    strings_at,
)
from kvservice.rdb.ziplist import texts_of_ziplist

STRING, LIST, SET, TEXT_SORTED_SET, HASH, SORTED_SET = range(6)
LIST_ZIPLIST, SET_INTSET, SORTED_SET_ZIPLIST, HASH_ZIPLIST, QUICKLIST_ZIPLISTS = range(10, 15)
HASH_LISTPACK, SORTED_SET_LISTPACK, QUICKLIST, SET_LISTPACK = 16, 17, 18, 20
MODULE, ZIPMAP, ARRAY = 7, 9, 28
"""Types that Redan does not store, except for the documents of the JSON module (rdb/documents)."""

PLAIN_NODE, PACKED_NODE = 1, 2
"""The containers of a quicklist node: a single raw element, or a listpack."""

Pair = tuple[bytes, bytes]
Items = list[bytes] | list[Pair] | list[Scored]
Pieces = Iterator[Items]
"""Items in several lists, so that a million of them are never in memory at once."""

PIECE: Final = 500

_SCORE: Final = re.compile(rb"[-+]?(?:inf|(?:\d+\.?\d*|\.\d+)(?:e[-+]?\d+)?)", re.IGNORECASE)


class Reader(NamedTuple):
    """How a type of the format is read."""

    type_name: bytes
    read: Callable[[bytes, int], Pieces]
    """Takes a body and the position after its type byte."""


def reader_of(body: bytes) -> Reader:
    """Return the reader for a body's type. Raise BadPayload."""
    reader = READERS.get(byte_at(body, 0))
    if reader is None:
        raise BadPayload
    return reader


def _unpacked(pieces_at: Callable[[bytes, int, int], tuple[Items, int]]) -> Callable[[bytes, int], Pieces]:
    """Return a reader for items that are preceded by their count."""

    def read(body: bytes, at: int) -> Pieces:
        count, at = length_at(body, at)
        if count > len(body) - at:
            raise BadPayload  # each takes a byte at least
        for first in range(0, count, PIECE):
            items, at = pieces_at(body, at, min(PIECE, count - first))
            yield items

    return read


def _packed(items_of: Callable[[bytes], Items]) -> Callable[[bytes, int], Pieces]:
    """Return a reader for items that are packed into one string."""

    def read(body: bytes, at: int) -> Pieces:
        yield items_of(string_at(body, at)[0])

    return read


def _quicklist(body: bytes, at: int) -> Pieces:
    count, at = length_at(body, at)
    for _ in range(count):
        container, at = length_at(body, at)
        node, at = string_at(body, at)
        if container not in (PLAIN_NODE, PACKED_NODE):
            raise BadPayload
        yield [node] if container == PLAIN_NODE else texts_of_listpack(node)


def _quicklist_of_ziplists(body: bytes, at: int) -> Pieces:
    count, at = length_at(body, at)
    for _ in range(count):
        node, at = string_at(body, at)
        yield texts_of_ziplist(node)


def _intset(packed: bytes) -> list[bytes]:
    return [b"%d" % number for number in numbers_of_intset(packed)]


def _pairs_at(body: bytes, at: int, count: int) -> tuple[list[Pair], int]:
    texts, at = strings_at(body, at, 2 * count)
    return _pairs(texts), at


def _pairs(texts: list[bytes]) -> list[Pair]:
    if len(texts) % 2:
        raise BadPayload
    return list(zip(texts[::2], texts[1::2], strict=True))


def _scores(texts: list[bytes]) -> list[Scored]:
    return [(member, _score(text)) for member, text in _pairs(texts)]


def _score(text: bytes) -> float:
    if not _SCORE.fullmatch(text):
        raise BadPayload
    return float(text)


TEXT_INFINITIES: Final = {254: float("inf"), 255: float("-inf")}


def _text_scores_at(body: bytes, at: int, count: int) -> tuple[list[Scored], int]:
    pairs: list[Scored] = []
    for _ in range(count):
        member, at = string_at(body, at)
        size = byte_at(body, at)
        at += 1
        if size in TEXT_INFINITIES:
            pairs.append((member, TEXT_INFINITIES[size]))
        else:
            pairs.append((member, _score(bytes_at(body, at, size))))
            at += size
    return pairs, at


READERS: Final = {
    LIST: Reader(b"list", _unpacked(strings_at)),
    SET: Reader(b"set", _unpacked(strings_at)),
    TEXT_SORTED_SET: Reader(b"zset", _unpacked(_text_scores_at)),
    HASH: Reader(b"hash", _unpacked(_pairs_at)),
    SORTED_SET: Reader(b"zset", _unpacked(scored_at)),
    LIST_ZIPLIST: Reader(b"list", _packed(texts_of_ziplist)),
    SET_INTSET: Reader(b"set", _packed(_intset)),
    SORTED_SET_ZIPLIST: Reader(b"zset", _packed(lambda packed: _scores(texts_of_ziplist(packed)))),
    HASH_ZIPLIST: Reader(b"hash", _packed(lambda packed: _pairs(texts_of_ziplist(packed)))),
    QUICKLIST_ZIPLISTS: Reader(b"list", _quicklist_of_ziplists),
    HASH_LISTPACK: Reader(b"hash", _packed(lambda packed: _pairs(texts_of_listpack(packed)))),
    SORTED_SET_LISTPACK: Reader(b"zset", _packed(lambda packed: _scores(texts_of_listpack(packed)))),
    QUICKLIST: Reader(b"list", _quicklist),
    SET_LISTPACK: Reader(b"set", _packed(texts_of_listpack)),
}

"""Reads the hashes of Redis 8.10 that share their field names through a template. Redan stores them as plain hashes.

A payload has the names before the values: 0 and a listpack, or 1, a count and that many strings. In type 29 the values
are a listpack whose first element is the template's id, and in type 31 one string for each name.
A file has each template once, in a record of its own: the opcode 242, an id, a count and that many strings. In type 30
a key has only the listpack, and in type 32 the id and the strings.

Guarantees: for any input, reading yields fields or raises BadPayload.
Leaves to the caller: rejecting an empty hash and duplicate fields, and keeping the templates of a file.
Reference: public readers of RDB version 15, such as redis-replicator. Nothing here was compared with a real server.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from kvservice.keyspace.values import compact
from kvservice.rdb.listpack import texts_of_listpack
from kvservice.rdb.strings import BadPayload, length_at, string_at, strings_at
from kvservice.rdb.values import PIECE, Pair

LISTPACK, LISTPACK_BY_ID, ARRAY, ARRAY_BY_ID = range(29, 33)
IN_PAYLOADS: Final = frozenset({LISTPACK, ARRAY})
TYPES: Final = IN_PAYLOADS | {LISTPACK_BY_ID, ARRAY_BY_ID}
TEMPLATE: Final = 0xF2
PACKED_NAMES, COUNTED_NAMES = 0, 1


def fields_of(body: bytes) -> Iterator[list[Pair]]:
    """Yield the fields of a payload's body in pieces. An empty piece only gives the caller a chance to pause."""
    form, at = length_at(body, 1)
    names: list[bytes] = []
    if form == PACKED_NAMES:
        packed, at = string_at(body, at)
        names = texts_of_listpack(packed)
    elif form == COUNTED_NAMES:
        count, at = length_at(body, at)
        while len(names) < count:
            some, at = strings_at(body, at, min(PIECE, count - len(names)))
            names += some
            yield []
    else:
        raise BadPayload
    values = id_and_values(string_at(body, at)[0])[1] if body[0] == LISTPACK else None
    if values is not None and len(values) != len(names):
        raise BadPayload
    for first in range(0, len(names), PIECE):
        some = names[first : first + PIECE]
        if values is None:
            texts, at = strings_at(body, at, len(some))
        else:
            texts = values[first : first + PIECE]
        yield [*zip(some, texts, strict=True)]


def id_and_values(packed: bytes) -> tuple[int, list[bytes]]:
    """Return the id of the template and the values in a hash's listpack. Raise BadPayload."""
    texts = texts_of_listpack(packed)
    template_id = compact(texts[0]) if texts else None
    if type(template_id) is not int:
        raise BadPayload
    return template_id, texts[1:]

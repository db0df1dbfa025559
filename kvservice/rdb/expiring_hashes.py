"""Converts hashes whose fields expire to and from the RDB format.

Redis has four types. 24: the earliest deadline (8 bytes), a count, and for each field its deadline less that one plus 1
as a length, its name and its value. 25: the earliest deadline, and a listpack of name, value and deadline, ordered by
deadline. 22 and 23, from the release candidates of 7.4, lack the earliest deadline. 0 means none in all four.
Valkey has one, which it also numbers 22: a count, and for each field its name, its value and its deadline (8 bytes; -1
means none). Neither server reads the other's. In Redan's bodies and import records it has the number ``VALKEY_HASH``.

Guarantees: for any input, reading yields fields or raises BadPayload. A deadline after the latest that Redis accepts,
in the year 4199, is read as that one.
Leaves to the caller: rejecting duplicate fields, and keeping a hash unchanged while it is written.
Reference: DUMP of Redis 8.8 and Valkey 9.1; redis/src/rdb.c, rdbLoadObject.
"""

from __future__ import annotations

from collections.abc import Iterator
from struct import Struct
from typing import Final

from kvservice.keyspace.values import compact
from kvservice.rdb.listpack import listpack_of, texts_of_listpack
from kvservice.rdb.strings import (
    BadPayload,
    bytes_at,
    encoded_bytes,
    encoded_length,
    encoded_strings,
    length_at,
    string_at,
    strings_at,
)
from kvservice.structures import ExpiringHash
from kvservice.structures.expiring_hash import DEADLINE_MAX_MS

TABLE_RC, LISTPACK_RC, TABLE, LISTPACK = range(22, 26)
VALKEY_HASH: Final = 122
"""No server has a type with this number."""
VALKEY_HASH_IN_VALKEY: Final = 22
TYPES: Final = frozenset({TABLE_RC, LISTPACK_RC, TABLE, LISTPACK, VALKEY_HASH})

DEADLINE: Final = Struct("<q")
PIECE: Final = 500

Field = tuple[bytes, bytes, int]
"""Name, value, and deadline in ms or 0."""


def fields_of(body: bytes) -> Iterator[list[Field]]:
    """Yield the fields of a body in pieces. Raise BadPayload."""
    rdb_type, at, base_ms = body[0], 1, 0
    if rdb_type in (TABLE, LISTPACK):
        base_ms, at = _deadline_at(body, at) - 1, at + DEADLINE.size
    if rdb_type in (LISTPACK, LISTPACK_RC):
        yield _packed_fields(texts_of_listpack(string_at(body, at)[0]))
        return
    count, at = length_at(body, at)
    for first in range(0, count, PIECE):
        fields: list[Field] = []
        for _ in range(min(PIECE, count - first)):
            if rdb_type == VALKEY_HASH:
                (name, value), at = strings_at(body, at, 2)
                written_ms, at = _deadline_at(body, at), at + DEADLINE.size
                deadline_ms = 0 if written_ms == -1 else _checked(written_ms)
            else:
                written_ms, at = length_at(body, at)
                (name, value), at = strings_at(body, at, 2)
                deadline_ms = written_ms and _checked(base_ms + written_ms)
            fields.append((name, value, deadline_ms))
        yield fields


def _packed_fields(texts: list[bytes]) -> list[Field]:
    if len(texts) % 3:
        raise BadPayload
    fields: list[Field] = []
    for name, value, deadline_ms in zip(texts[::3], texts[1::3], map(compact, texts[2::3]), strict=True):
        if type(deadline_ms) is not int:
            raise BadPayload
        fields.append((name, value, deadline_ms and _checked(deadline_ms)))
    return fields


def _deadline_at(body: bytes, at: int) -> int:
    return int(DEADLINE.unpack(bytes_at(body, at, DEADLINE.size))[0])


def _checked(deadline_ms: int) -> int:
    if deadline_ms < 0:
        raise BadPayload
    return min(max(deadline_ms, 1), DEADLINE_MAX_MS)


def redis_pieces(value: ExpiringHash, *, is_small: bool) -> Iterator[bytes]:
    """Yield, in pieces, the body that Redis 7.4 and later write for a hash that has a deadline."""
    earliest_ms = value.earliest_ms
    assert earliest_ms is not None
    if is_small:
        fields = sorted(value.items(), key=lambda field: field[2] or DEADLINE_MAX_MS + 1)
        texts = [each for name, text, deadline_ms in fields for each in (name, text, b"%d" % deadline_ms)]
        yield bytes((LISTPACK,)) + DEADLINE.pack(earliest_ms) + encoded_bytes(listpack_of(texts))
        return
    yield bytes((TABLE,)) + DEADLINE.pack(earliest_ms) + encoded_length(len(value))
    for first in range(0, len(value), PIECE):
        yield b"".join(
            [
                encoded_length(deadline_ms and deadline_ms - earliest_ms + 1) + encoded_strings([name, text])
                for name, text, deadline_ms in value.items(first, PIECE)
            ]
        )


def valkey_pieces(value: ExpiringHash) -> Iterator[bytes]:
    """Yield, in pieces, the body that Valkey 9 writes, with Valkey's number for the type."""
    yield bytes((VALKEY_HASH_IN_VALKEY,)) + encoded_length(len(value))
    for first in range(0, len(value), PIECE):
        fields = value.items(first, PIECE)
        yield b"".join([encoded_strings([name, text]) + DEADLINE.pack(due_ms or -1) for name, text, due_ms in fields])

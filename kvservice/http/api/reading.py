"""Reads one key of any type: the value of a string, or one page of a collection.

Guarantees: a digest always covers the whole value, even if the value is truncated. The version is never newer than the
    rest of the response.
Leaves to the caller: handling changes between pages. Lists and sorted sets are paged by position, so entries may shift.
"""

from __future__ import annotations

from codecs import getincrementaldecoder
from collections.abc import Iterator
from typing import Annotated, Any, Final

from msgspec import UNSET, Meta, Struct, UnsetType
from msgspec.structs import astuple

from kvservice.commands.internal.txn import digest_of
from kvservice.grpc.commands import bytes_of, integer_of, list_of
from kvservice.grpc.kv import TTL_NO_KEY
from kvservice.grpc.status import InvalidField
from kvservice.grpc.versions import read_version
from kvservice.http.api.call import Call
from kvservice.http.api.errors import no_such_key
from kvservice.http.api.listing import LENGTH_COMMANDS, KeySummary, summarize
from kvservice.http.api.sending import string_field
from kvservice.http.api.values import (
    Binary,
    Bytes,
    Cursor,
    KeyQuery,
    Limit,
    Version,
    number_to_json,
    query_bytes,
    to_json,
)
from kvservice.keyspace.values import compact
from kvservice.protocol.reply import Status
from kvservice.protocol.reply_size import size_of

SCAN_COMMANDS: Final = {"hash": b"HSCAN", "set": b"SSCAN", "zset": b"ZSCAN"}
TEXT_COMMANDS: Final = {"string": b"GET", "ReJSON-RL": b"JSON.GET"}
PAGE_BYTES: Final = 4 * 1024 * 1024
"""A larger page is read again with fewer entries, because hashing and encoding it blocks the event loop."""


class ReadQuery(KeyQuery):
    """Which part of a key to read."""

    cursor: Cursor = "0"
    limit: Limit = 50
    match: Annotated[str, Meta(description="Hash, set, sorted set: only names that match, as in HSCAN.")] = ""
    reverse: Annotated[bool, Meta(description="List, sorted set, stream: read in reverse order.")] = False
    truncate: Annotated[int, Meta(ge=0, description="Truncate each value to this many bytes; 0 = no limit.")] = 0
    with_version: Annotated[bool, Meta(description="Read the version too, if the user may GET the key.")] = False


class Entry(Struct, omit_defaults=True):
    """Hash: field, value. List: index, value. Set: member. Sorted set: member, score. Stream: id, fields."""

    field: Bytes | UnsetType = UNSET
    index: int | UnsetType = UNSET
    member: Bytes | UnsetType = UNSET
    id: str | UnsetType = UNSET
    value: Bytes | UnsetType = UNSET
    score: float | str | UnsetType = UNSET
    fields: list[tuple[Bytes, Bytes]] | UnsetType = UNSET
    digest: str | UnsetType = UNSET
    ttl_ms: Annotated[int, Meta(description="Only for a hash field that expires.")] | UnsetType = UNSET
    truncated: bool = False


class Key(KeySummary, omit_defaults=True):
    """A string or JSON document has value and digest. Other types have entries and a cursor, null on the last page."""

    value: Bytes | UnsetType = UNSET
    digest: str | UnsetType = UNSET
    truncated: bool = False
    entries: list[Entry] | UnsetType = UNSET
    cursor: str | UnsetType | None = UNSET
    version: Version | UnsetType = UNSET


async def get_key(call: Call, query: ReadQuery) -> Key:
    """Read a key of any type.

    A small hash or set is returned in one page regardless of the limit, as with HSCAN. With match, a page may be empty
    and still have a cursor, and the members of a sorted set are in no particular order.
    """
    call.select(query.db)
    name = query_bytes(query.key)
    # The version is read first, so that a write which compares it fails after any change during the other reads.
    version = await _version_of(call, name) if query.with_version else UNSET
    [summary] = await summarize(call, [name])
    if not summary.type:
        # A user who may only GET can still read strings. For others, TYPE has failed, and its error is wanted.
        answered = await call.run(b"TYPE", name) if call.may(b"TYPE", name) else None
        summary.type = answered.text.decode() if isinstance(answered, Status) else "string"
    kind = summary.type
    key = Key(*astuple(summary))
    key.version = version
    if kind in LENGTH_COMMANDS:
        key.length = integer_of(await call.run(LENGTH_COMMANDS[kind], name))
        limit = query.limit
        elements, key.cursor = await _page(call, kind, query, limit)
        while limit > 1 and (size_bytes := size_of(elements)) > PAGE_BYTES:
            limit = max(1, min(limit, key.length) * PAGE_BYTES // size_bytes)
            elements, key.cursor = await _page(call, kind, query, limit)
        key.entries = _entries(kind, elements, query)
        if kind == "hash":
            key.entries = await _with_ttls(call, name, elements[::2], key.entries)
    elif kind in TEXT_COMMANDS and (value := bytes_of(await call.run(TEXT_COMMANDS[kind], name))) is not None:
        key.length, key.digest = len(value), digest_of(value)
        key.truncated = 0 < query.truncate < len(value)
        key.value = _cut(value, query.truncate) if key.truncated else string_field(value)
    else:
        raise no_such_key()
    return key


async def _version_of(call: Call, name: bytes) -> int | UnsetType:
    """Return the version of a key, or UNSET if the user may not GET it."""
    if not call.may(b"GET", name):
        return UNSET
    return (await read_version(call.session, name)).version


async def _with_ttls(call: Call, name: bytes, fields: list[bytes], entries: list[Entry]) -> list[Entry]:
    """Add the TTLs of fields, if the user may read them. Fields that have gone since the scan are left out."""
    command = (b"HPTTL", name, b"FIELDS", b"%d" % len(fields), *fields)
    if not fields or not call.may(*command):
        return entries
    ttls_ms = list_of(await call.run(*command))
    for entry, ttl_ms in zip(entries, ttls_ms, strict=True):
        entry.ttl_ms = ttl_ms if ttl_ms >= 0 else UNSET
    return [entry for entry, ttl_ms in zip(entries, ttls_ms, strict=True) if ttl_ms != TTL_NO_KEY]


async def _page(call: Call, kind: str, query: ReadQuery, limit: int) -> tuple[list[Any], str | None]:
    """Return the elements of a page in the format of the Redis reply, and the next cursor."""
    key, cursor = query_bytes(query.key), query_bytes(query.cursor)
    if kind in ("hash", "set") or (kind == "zset" and query.match):
        if query.reverse:
            raise InvalidField("reverse", "a search has no order" if kind == "zset" else f"a {kind} has no order")
        call.session.skips_slow_log = True  # as for the scans of http/api/listing
        options = (b"COUNT", b"%d" % limit, b"MATCH", query_bytes(query.match or "*"))
        following, elements = list_of(await call.run(SCAN_COMMANDS[kind], key, cursor, *options))
        if kind == "zset":
            elements = [[member, float(score)] for member, score in _pairs(elements)]
        return elements, None if following == b"0" else following.decode()
    if query.match:
        raise InvalidField("match", f"is for hashes, sets and sorted sets, and this is a {kind}")
    # The ordered types read one entry beyond the page, to learn whether there is a next one.
    if kind == "stream":
        backwards = (b"XREVRANGE", key, b"+" if cursor == b"0" else cursor, b"-")
        command = backwards if query.reverse else (b"XRANGE", key, cursor, b"+")
        elements = list_of(await call.run(*command, b"COUNT", b"%d" % (limit + 1)))
        return elements[:limit], elements[limit][0].decode() if len(elements) > limit else None
    start = compact(cursor)
    if type(start) is not int or start < 0:
        raise InvalidField("cursor", f"is not the cursor of a {kind}")
    end = start + limit
    if kind == "zset":
        order = [b"REV"] if query.reverse else []
        flat = list_of(await call.run(b"ZRANGE", key, cursor, b"%d" % end, *order, b"WITHSCORES"))
        elements = [list(pair) for pair in _pairs(flat)]
    elif query.reverse:
        elements = list_of(await call.run(b"LRANGE", key, b"%d" % (-1 - end), b"%d" % (-1 - start)))[::-1]
    else:
        elements = list_of(await call.run(b"LRANGE", key, cursor, b"%d" % end))
    return elements[:limit], str(end) if len(elements) > limit else None


def _entries(kind: str, elements: list[Any], query: ReadQuery) -> list[Entry]:
    bytes_max = query.truncate

    def with_value(value: bytes, field: Bytes | UnsetType = UNSET, index: int | UnsetType = UNSET) -> Entry:
        is_cut = 0 < bytes_max < len(value)
        shown = _cut(value, bytes_max) if is_cut else to_json(value)
        return Entry(field, index, value=shown, digest=digest_of(value), truncated=is_cut)

    match kind:
        case "hash":
            return [with_value(value, to_json(field)) for field, value in _pairs(elements)]
        case "list":
            numbered = enumerate(elements, int(query.cursor))
            return [with_value(value, index=-1 - index if query.reverse else index) for index, value in numbered]
        case "set":
            return [Entry(member=to_json(member)) for member in elements]
        case "zset":
            return [
                Entry(member=to_json(member), score=number_to_json(score), digest=digest_of(score))
                for member, score in elements
            ]
    return [
        Entry(
            id=entry_id.decode(),
            fields=[(to_json(field), _cut(value, bytes_max)) for field, value in _pairs(fields)],
            truncated=0 < bytes_max < max(map(len, fields[1::2])),
        )
        for entry_id, fields in elements
    ]


def _pairs(flat: list[Any]) -> Iterator[tuple[Any, Any]]:
    return zip(flat[::2], flat[1::2], strict=True)


def _cut(value: bytes, bytes_max: int) -> Bytes:
    """Truncate a value. UTF-8 text is cut at a character boundary, so that it remains text."""
    if not 0 < bytes_max < len(value):
        return to_json(value)
    try:
        return getincrementaldecoder("utf-8")().decode(value[:bytes_max])
    except UnicodeDecodeError:
        return Binary(value[:bytes_max])

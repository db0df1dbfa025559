"""The paginated list of keys, with the type, TTL and size of each, and the count of the keys that match a search.

Guarantees: a key that exists from the first page to the last appears on one of them. A page examines at most about
    EXAMINED_MAX keys, in slices, so it may be empty and still have a cursor. The slices are left out of the slow log:
    they are bounded, and on a loaded machine they would push out the applications' commands.
Reference: commands/generic/scan, which defines the cursors.
"""

from __future__ import annotations

from binascii import crc32
from collections import Counter
from typing import Annotated, Final

from msgspec import UNSET, Meta, Struct, UnsetType

from kvservice.commands.generic.scan import POSITION_BITS
from kvservice.grpc.commands import integer_of, list_of
from kvservice.health.survey import PREFIX
from kvservice.http.api.call import Call
from kvservice.http.api.values import Bytes, Cursor, Database, Limit, Strict, query_bytes, to_json
from kvservice.keyspace.slots import slot_of
from kvservice.protocol.glob import matcher
from kvservice.protocol.reply import Status

SLICE_KEYS: Final = 1000
"""SCAN takes a few milliseconds for this many keys."""
EXAMINED_MAX: Final = 20 * SLICE_KEYS
PREFIXES_MAX: Final = 100
"""Each key may have a prefix of its own, and only the common ones help to narrow a search."""
NO_TYPE: Final = "none"
"""What TYPE answers for a key that does not exist."""


class SearchQuery(Strict):
    """Which keys to find."""

    prefix: Annotated[str, Meta(description="Only keys that begin with these bytes.")] = ""
    match: Annotated[str, Meta(description="Only keys that match this pattern, as in SCAN.")] = ""
    cursor: Cursor = "0"
    db: Database = 0

    def among(self, keys: list[bytes]) -> list[bytes]:
        """Return the keys that have the prefix and match the pattern."""
        prefix = query_bytes(self.prefix)
        found = [key for key in keys if key.startswith(prefix)]
        # As in SCAN, a single star also matches the empty name.
        return found if self.match in ("", "*") else [*filter(matcher(query_bytes(self.match)), found)]


class KeysQuery(SearchQuery):
    """Which keys to list."""

    limit: Limit = 50


class KeySummary(Struct):
    """A key without its value. Fields that the user may not read are omitted."""

    key: Bytes
    type: Annotated[str, Meta(description="string, hash, list, set, zset or stream.")] | UnsetType = UNSET
    ttl_ms: Annotated[int | None, Meta(description="Time to live; null if it does not expire.")] | UnsetType = UNSET
    bytes: Annotated[int, Meta(description="Memory used by the key.")] | UnsetType = UNSET


class KeyPage(Struct):
    """Keys in no particular order. The cursor is null on the last page."""

    keys: list[KeySummary]
    examined: int
    cursor: str | None
    total: Annotated[int, Meta(description="DBSIZE, on the first page and if the user may run it.")] | UnsetType = UNSET


class PrefixCount(Struct):
    """The number of keys with a prefix."""

    prefix: Bytes
    keys: int


class CountPage(Struct):
    """How many of the examined keys match. Add up the pages until the cursor is null."""

    keys: int
    prefixes: Annotated[
        list[PrefixCount], Meta(description="The most common longer prefixes, up to the next colon or slash.")
    ]
    has_more_prefixes: bool
    examined: int
    cursor: str | None


async def list_keys(call: Call, query: KeysQuery) -> KeyPage:
    """List keys with their types.

    A page may be empty and still have a cursor. Continue until the cursor is null.
    """
    call.select(query.db)
    call.session.skips_slow_log = True
    count = SLICE_KEYS if query.prefix or query.match else query.limit
    cursor, examined = query_bytes(query.cursor), 0
    found: list[bytes] = []
    for _ in range(EXAMINED_MAX // SLICE_KEYS):
        cursor, keys = list_of(await call.run(b"SCAN", cursor, b"COUNT", b"%d" % count))
        found += query.among(keys)
        if len(found) > query.limit:
            # The page ends inside this slice. Keys with the same cursor must stay on one page.
            last = sorted(map(_cursor_at, found))[query.limit - 1]
            found, keys = ([key for key in some if _cursor_at(key) <= last] for some in (found, keys))
            cursor = b"%d" % (last + 1)
        examined += len(keys)
        if cursor == b"0" or len(found) >= query.limit:
            break
    summaries = [summary for summary in await summarize(call, found) if summary.type != NO_TYPE]
    total = integer_of(await call.run(b"DBSIZE")) if query.cursor == "0" and call.may(b"DBSIZE") else UNSET
    return KeyPage(summaries, examined, None if cursor == b"0" else cursor.decode(), total)


async def count_keys(call: Call, query: SearchQuery) -> CountPage:
    """Count the keys that match, and group them by prefix.

    One request examines up to 20,000 keys. Continue until the cursor is null.
    """
    call.select(query.db)
    call.session.skips_slow_log = True
    cursor, examined, count = query_bytes(query.cursor), 0, 0
    prefixes: Counter[bytes] = Counter()
    for _ in range(EXAMINED_MAX // SLICE_KEYS):
        cursor, keys = list_of(await call.run(b"SCAN", cursor, b"COUNT", b"%d" % SLICE_KEYS))
        found = query.among(keys)
        examined += len(keys)
        count += len(found)
        prefixes.update(key[: part.end()] for key in found if (part := PREFIX.match(key, len(query.prefix))))
        if cursor == b"0":
            break
    common = [PrefixCount(to_json(prefix), number) for prefix, number in prefixes.most_common(PREFIXES_MAX)]
    return CountPage(count, common, len(prefixes) > PREFIXES_MAX, examined, None if cursor == b"0" else cursor.decode())


def _cursor_at(key: bytes) -> int:
    return (slot_of(key) << POSITION_BITS) + crc32(key)


async def summarize(call: Call, keys: list[bytes]) -> list[KeySummary]:
    """Return the type, TTL and size of keys. A field is omitted if the user may not read it or reading it fails."""
    names = ([b"TYPE"], [b"PTTL"], [b"MEMORY", b"USAGE"])
    commands = [[*name, key] for name in names for key in keys if call.may(*name, key)]
    replies = await call.session.run(list(commands)) if commands else []
    summaries = {key: KeySummary(to_json(key)) for key in keys}
    for (name, *_, key), reply in zip(commands, replies, strict=True):
        match name, reply:
            case b"TYPE", Status(text=kind):
                summaries[key].type = kind.decode()
            case b"PTTL", int(ttl_ms):
                summaries[key].ttl_ms = ttl_ms if ttl_ms >= 0 else None
            case b"MEMORY", int(size_bytes):
                summaries[key].bytes = size_bytes
    return list(summaries.values())

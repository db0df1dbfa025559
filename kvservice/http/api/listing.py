"""The paginated list of keys, with the type, TTL, size and length of each, and the count of the keys that match.

Guarantees: a key that exists from the first page to the last appears on one of them. A page examines at most about
    EXAMINED_MAX keys, in slices, so it may be empty and still have a cursor. The slices are left out of the slow log:
    they are bounded, and on a loaded machine they would push out the applications' commands.
Reference: commands/generic/scan, which defines the cursors.
"""

from __future__ import annotations

from binascii import crc32
from collections import Counter
from typing import Annotated, Final, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from kvservice.commands.generic.scan import POSITION_BITS
from kvservice.grpc.commands import integer_of, list_of
from kvservice.health.survey import PREFIX
from kvservice.http.api.call import Call
from kvservice.http.api.values import Bytes, Cursor, Database, Limit, Strict, from_json, query_bytes, to_json
from kvservice.keyspace.slots import slot_of
from kvservice.protocol.glob import matcher
from kvservice.protocol.reply import Status

SLICE_KEYS: Final = 1000
"""SCAN takes a few milliseconds for this many keys."""
EXAMINED_MAX: Final = 20 * SLICE_KEYS
PREFIXES: Final = 100
"""Each key may have a prefix of its own, and only the common ones help to narrow a search."""
NO_TYPE: Final = "none"
"""What TYPE answers for a key that does not exist."""
LENGTH_COMMANDS: Final = {"hash": b"HLEN", "list": b"LLEN", "set": b"SCARD", "zset": b"ZCARD", "stream": b"XLEN"}


class SearchQuery(Strict):
    """Which keys to find."""

    prefix: Annotated[str, Meta(description="Only keys that begin with these bytes.")] = ""
    match: Annotated[str, Meta(description="Only keys that match this pattern, as in SCAN.")] = ""
    type: Annotated[
        Literal["", "string", "hash", "list", "set", "zset", "stream", "ReJSON-RL"],
        Meta(description="Only keys of this type."),
    ] = ""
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


class CountQuery(SearchQuery):
    """Which keys to count."""

    prefix_limit: Annotated[int, Meta(ge=1, le=EXAMINED_MAX, description="The most prefixes on a page.")] = PREFIXES


class KeySummary(Struct):
    """A key without its value. Fields that the user may not read are omitted."""

    key: Bytes
    type: Annotated[str, Meta(description="string, hash, list, set, zset, stream or ReJSON-RL.")] | UnsetType = UNSET
    ttl_ms: Annotated[int | None, Meta(description="Time to live; null if it does not expire.")] | UnsetType = UNSET
    bytes: Annotated[int, Meta(description="Memory used by the key.")] | UnsetType = UNSET
    length: Annotated[int, Meta(description="Entries; in /v1/key also the bytes of a string.")] | UnsetType = UNSET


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
    count = SLICE_KEYS if query.prefix or query.match or query.type else query.limit
    cursor, examined = query_bytes(query.cursor), 0
    found: list[bytes] = []
    for _ in range(EXAMINED_MAX // SLICE_KEYS):
        cursor, keys, matching = await _scan(call, query, cursor, count)
        found += matching
        if len(found) > query.limit:
            # The page ends inside this slice. Keys with the same cursor must stay on one page.
            last = sorted(map(_cursor_at, found))[query.limit - 1]
            found, keys = ([key for key in some if _cursor_at(key) <= last] for some in (found, keys))
            cursor = b"%d" % (last + 1)
        examined += len(keys)
        if cursor == b"0" or len(found) >= query.limit:
            break
    summaries = [summary for summary in await summarize(call, found) if summary.type != NO_TYPE]
    await _add_lengths(call, summaries)
    total = integer_of(await call.run(b"DBSIZE")) if query.cursor == "0" and call.may(b"DBSIZE") else UNSET
    return KeyPage(summaries, examined, None if cursor == b"0" else cursor.decode(), total)


async def count_keys(call: Call, query: CountQuery) -> CountPage:
    """Count the keys that match, and group them by prefix.

    One request examines up to 20,000 keys. Continue until the cursor is null.
    """
    call.select(query.db)
    call.session.skips_slow_log = True
    cursor, examined, count = query_bytes(query.cursor), 0, 0
    prefixes: Counter[bytes] = Counter()
    for _ in range(EXAMINED_MAX // SLICE_KEYS):
        cursor, keys, found = await _scan(call, query, cursor, SLICE_KEYS)
        examined += len(keys)
        count += len(found)
        prefixes.update(key[: part.end()] for key in found if (part := PREFIX.match(key, len(query.prefix))))
        if cursor == b"0":
            break
    common = [PrefixCount(to_json(prefix), number) for prefix, number in prefixes.most_common(query.prefix_limit)]
    return CountPage(count, common, len(prefixes) > len(common), examined, None if cursor == b"0" else cursor.decode())


async def _scan(call: Call, query: SearchQuery, cursor: bytes, count: int) -> tuple[bytes, list[bytes], list[bytes]]:
    """Scan one slice. Return the next cursor, the keys that were examined, and those that match."""
    command = (b"SCAN", cursor, b"COUNT", b"%d" % count)
    following, examined = list_of(await call.run(*command))
    candidates = examined
    if query.type:
        # With TYPE, SCAN does not reveal how many keys it has examined, so the slice is scanned both ways.
        following, candidates = list_of(await call.run(*command, b"TYPE", query.type.encode()))
    return following, examined, query.among(candidates)


async def _add_lengths(call: Call, summaries: list[KeySummary]) -> None:
    """Add the length of each collection, unless the user may not read it or the key has another type by now."""
    wanted = [
        (one, [LENGTH_COMMANDS[one.type], from_json(one.key)]) for one in summaries if one.type in LENGTH_COMMANDS
    ]
    allowed = [(summary, command) for summary, command in wanted if call.may(*command)]
    replies = await call.session.run([command for _, command in allowed]) if allowed else []
    for (summary, _), reply in zip(allowed, replies, strict=True):
        if isinstance(reply, int):
            summary.length = reply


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

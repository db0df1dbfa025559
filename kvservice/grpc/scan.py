"""Paging for the Scan calls. A page token (grpc/page_tokens) holds the SCAN cursor, which depends only on key names.

Guarantees: a key that exists throughout a scan appears on some page. A page's keys and values together stay below
gRPC's default message limit.
Leaves to the caller: sending the pages.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple, cast

from kvservice.errors import CrossSlot
from kvservice.grpc.backend import Backend
from kvservice.grpc.commands import bytes_of, check_database, check_key, list_of, succeeded
from kvservice.grpc.page_tokens import new_token, place_in
from kvservice.grpc.responses import Layout
from kvservice.grpc.session import ApiSession, Steps
from kvservice.grpc.status import InvalidField
from kvservice.protocol.reply import Reply
from redan.kv.v1 import kv_pb2

PAGE_SIZE_DEFAULT: Final = 1000
PAGE_SIZE_MAX: Final = 10_000
PAGE_BYTES: Final = 2 * 1024 * 1024
"""The limit for a page's keys, and separately for its values.

Together they stay under the 4 MiB that clients accept by default, unless a single key is longer.
"""
CURSOR_BYTES: Final = 8
STREAMED_PAGE: Final = Layout(kv_pb2.DESCRIPTOR.message_types_by_name["ScanStreamResponse"])


class ScanQuery(NamedTuple):
    """The parameters and current cursor of a scan."""

    database: int
    match: bytes
    page_size: int
    with_values: bool
    cursor: int
    has_shards: bool


class Page(NamedTuple):
    """One page of keys and the next cursor, which is 0 at the end."""

    entries: Sequence[object]
    """Each is a key, or the fields of a ScanEntry."""
    cursor: int
    log_index: int
    """The log index at which the keys were listed. Their values may be newer."""


def scan_query_of(request: kv_pb2.ScanRequest | kv_pb2.ScanStreamRequest, backend: Backend) -> ScanQuery:
    """Validate a request and return its scan parameters. Raise InvalidField."""
    database = check_database(request.database, backend.machine)
    match = check_key(request.match, "match", backend.config)
    cursor = cursor_in(backend, request.page_token, _asked(database, match))
    has_shards = backend.machine.shards.plan is not None
    return ScanQuery(database, match, page_size_of(request.page_size), request.with_values, cursor, has_shards)


def page_size_of(asked: int) -> int:
    """Validate a requested page size and apply the default. Raise InvalidField."""
    if asked > PAGE_SIZE_MAX:
        raise InvalidField("page_size", f"must be between 0 and {PAGE_SIZE_MAX}, got {asked}")
    return asked or PAGE_SIZE_DEFAULT


def token_of(backend: Backend, query: ScanQuery, cursor: int) -> str:
    """Return the token of the page of keys that begins at a cursor; empty at the end."""
    return token_at(backend, _asked(query.database, query.match), cursor)


def token_at(backend: Backend, asked: bytes, cursor: int) -> str:
    """Return the page token for a cursor of the query ``asked``; empty for cursor 0."""
    return new_token(backend, asked, cursor.to_bytes(CURSOR_BYTES)) if cursor else ""


def cursor_in(backend: Backend, token: str, asked: bytes) -> int:
    """Return the cursor of a token, 0 of an empty one. Raise InvalidField."""
    if not token:
        return 0
    place = place_in(backend, token, asked)
    if len(place) != CURSOR_BYTES:
        raise InvalidField("page_token", "is not a page token")
    return int.from_bytes(place)


def read_page(query: ScanQuery, last_index: Callable[[], int]) -> Steps[Page]:
    """Return the page at the scan's cursor. ``last_index`` returns the log index of the last reply."""
    cursor, keys = yield from _scan(query, query.page_size)
    size = query.page_size
    while size > 1 and sum(map(len, keys)) > PAGE_BYTES:
        # The keys are too long for one page, so retry with fewer. SCAN is read-only, so a retry only costs time.
        size //= min(8, size)
        cursor, keys = yield from _scan(query, max(1, size))
    index = last_index()
    if not query.with_values or not keys:
        return Page(keys, cursor, index)
    values = yield partial(_values_of, keys, by_key=query.has_shards)
    entries: list[tuple[bytes, bytes | None, bool]] = []
    total = 0
    for key, item in zip(keys, values, strict=True):
        value = bytes_of(item)
        if value is not None and total + len(value) > PAGE_BYTES:
            entries.append((key, None, True))
        else:
            total += len(value or b"")
            entries.append((key, value, False))
    return Page(entries, cursor, index)


async def _values_of(keys: list[bytes], session: ApiSession, *, by_key: bool) -> list[Reply]:
    """Read strings in one command, or in one for each key, since with shards a command's keys must share a slot."""
    replies = await session.run([[b"MGET", key] for key in keys] if by_key else [[b"MGET", *keys]])
    try:
        return [value for reply in replies for value in cast("list[Reply]", succeeded(reply))]
    except CrossSlot:
        # The cluster has been prepared for shards meanwhile.
        return await _values_of(keys, session, by_key=True)


def _scan(query: ScanQuery, count: int) -> Steps[tuple[int, list[bytes]]]:
    args = [b"SCAN", b"%d" % query.cursor, b"COUNT", b"%d" % count]
    if query.match:
        args += [b"MATCH", query.match]
    cursor, keys = list_of((yield args))
    return int(cursor), keys


def _asked(database: int, match: bytes) -> bytes:
    return b"%d:%b" % (database, match)

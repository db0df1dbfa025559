"""The Range and DeleteRange calls, which work on keys in byte order.

The position in a page token (grpc/page_tokens) is the last key that was examined.

Guarantees: a key that exists throughout a listing appears on exactly one page. Before a DeleteRange, every node with
room builds its ordered key index, so that the deletion does not stall other clients.
Leaves to the caller: nothing.
Reference: commands/internal/key_ranges.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from kvservice.commands.internal.key_ranges import (
    AT_ONCE_KEYS,
    DELETE_RANGE,
    DELETED_MAX,
    DOWN,
    IN_ORDER,
    KEYS,
    ORDERED,
    RANGE,
    TOO_LONG,
    UP,
    VALUES,
    prefix_end,
)
from kvservice.grpc.backend import Backend
from kvservice.grpc.commands import check_database, check_key, check_range, integer_of, list_of, succeeded
from kvservice.grpc.page_tokens import new_token, place_in
from kvservice.grpc.scan import PAGE_SIZE_DEFAULT, PAGE_SIZE_MAX
from kvservice.grpc.session import Steps
from kvservice.grpc.status import InvalidField
from kvservice.grpc.steps import Caller, Fields
from redan.kv.v1 import kv_pb2

RENEWED_MS: Final = 600_000
"""How often use of the ordered key index is recorded in the log. Nodes drop an unused index after an hour."""


class Listing(NamedTuple):
    """The key range and direction of a query."""

    database: int
    first: bytes
    end: bytes | None
    """The exclusive end of the range; None if unbounded."""
    reverse: bool = False

    @property
    def asked(self) -> bytes:
        """The query as bytes, which page tokens are bound to."""
        end = b"-" if self.end is None else self.end
        return b"range:%d:%d:%d:%b:%b" % (self.database, self.reverse, len(self.first), self.first, end)

    def behind(self, place: bytes) -> Listing:
        """Return the part of the range that remains after the key ``place``."""
        return self._replace(end=place) if self.reverse else self._replace(first=place + b"\0")


class RangeCalls:
    """Implements KVService.Range and KVService.DeleteRange."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    def range(self, request: kv_pb2.RangeRequest, caller: Caller) -> Steps[Fields]:
        """Return a page of keys."""
        if request.limit > PAGE_SIZE_MAX:
            raise InvalidField("limit", f"must be between 0 and {PAGE_SIZE_MAX}, got {request.limit}")
        listing = _listing_of(request, self._backend, reverse=request.reverse)
        left = listing
        if request.page_token:
            left = listing.behind(place_in(self._backend, request.page_token, listing.asked))
        args = [
            RANGE,
            left.first,
            left.end or b"",
            b"%d" % (request.limit or PAGE_SIZE_DEFAULT),
            KEYS if request.keys_only else VALUES,
            DOWN if request.reverse else UP,
        ]
        place, *page = list_of((yield caller.read(request, args)))
        return {
            "entries": _entries_of(page),
            "next_page_token": "" if place is None else new_token(self._backend, listing.asked, place),
        }

    def delete_range(self, request: kv_pb2.DeleteRangeRequest, caller: Caller) -> Steps[Fields]:
        """Remove the keys of a range."""
        if request.limit > DELETED_MAX:
            raise InvalidField("limit", f"must be between 0 and {DELETED_MAX}, got {request.limit}")
        if request.WhichOneof("keys") is None:
            raise InvalidField("keys", "one of prefix and range is required")
        listing = _listing_of(request, self._backend)
        yield from self._put_in_order(caller, listing)
        args = [DELETE_RANGE, listing.first, listing.end or b"", b"%d" % request.limit]
        deleted = integer_of((yield caller.once(request, args)))
        return {"deleted": deleted}

    def _put_in_order(self, caller: Caller, listing: Listing) -> Steps[None]:
        """Make every node build its ordered key index if it may lack one, and wait until the leader has it."""
        machine = self._backend.machine
        db = machine.databases[listing.database]
        if db.range_logged_ms > machine.clock.stamp_ms - RENEWED_MS or db.key_count <= AT_ONCE_KEYS:
            return
        caller.choose(listing.database)
        for command in (IN_ORDER, ORDERED):
            succeeded((yield [command, listing.first, listing.end or b""]))


def _listing_of(
    request: kv_pb2.RangeRequest | kv_pb2.DeleteRangeRequest, backend: Backend, *, reverse: bool = False
) -> Listing:
    """Return the key range of a request; all keys if it names none. Raise InvalidField."""
    database, config = check_database(request.database, backend.machine), backend.config
    if request.WhichOneof("keys") == "range":
        return Listing(database, *check_range(request.range, config), reverse)
    prefix = check_key(request.prefix, "prefix", config)
    return Listing(database, prefix, prefix_end(prefix), reverse)


def _entries_of(page: list[Any]) -> Iterable[tuple[Any, ...]]:
    """Return the fields of a RangeEntry for each type, key and value."""
    entries = zip(page[1::3], page[::3], page[2::3], strict=True)
    if TOO_LONG not in page[2::3]:
        return entries
    return [(key, kind, None, True) if value == TOO_LONG else (key, kind, value) for key, kind, value in entries]

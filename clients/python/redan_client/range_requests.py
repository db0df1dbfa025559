"""The calls about keys in their order as values: ranges, what is expected of a key, and changes.

Guarantees and what is left to the caller: as redan_client.requests.
Reference: proto/redan/kv/v1/kv.proto.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, Literal, NamedTuple

from redan_client.calls import Argument, Call, RequestIds, Text, encoded
from redan_client.stubs import kv_pb2

type ChangeKind = Literal["stored", "removed", "flushed", "swapped"]
PAGE_KEYS_MAX: Final = 10_000


class RangeEntry(NamedTuple):
    """A key returned by a range read, with its type and value."""

    key: bytes
    value: bytes | None
    """The string; None if the key holds another type, or if only keys were asked for."""
    type: str
    """The key's type, such as `string` or `hash`."""
    value_omitted: bool
    """Whether the value was left out because the response would be too large. Use `get` to read it."""


@dataclass(frozen=True, slots=True)
class Swap:
    """The result of compare_and_swap; truthy if the key was changed."""

    swapped: bool
    current: bytes | None
    """The key's current value if the swap failed; None if there is none, or if `swapped` is true."""

    def __bool__(self) -> bool:
        return self.swapped


@dataclass(frozen=True, order=True, slots=True)
class Position:
    """A position in the history of changes, valid on every node."""

    index: int
    """The index of an entry in the replicated log."""
    place: int
    """The offset of the change within that log entry, counted from 0."""


@dataclass(frozen=True, slots=True)
class Change:
    """One change of a key."""

    kind: ChangeKind
    """stored: the key was created or changed. removed: it was deleted. flushed: all keys of the database were deleted.
    swapped: the database was swapped with another one (SWAPDB), so read its keys again.
    """
    event: str
    """The name of the equivalent Redis keyspace event, such as `set`, `hset`, `del` or `expired`."""
    key: bytes
    """The changed key; empty if the database was flushed or swapped."""
    type: str
    """The key's new type, such as `string`; empty if the key was deleted."""
    value: bytes | None
    """The new value of a string key; None for other types, and for values over 1 MiB: read those with `get`."""
    previous_type: str
    """The key's previous type, if requested; empty if the key did not exist."""
    previous_value: bytes | None
    """The key's previous value, if requested; None in the same cases as `value`."""
    position: Position


_KINDS: Final[dict[int, ChangeKind]] = {
    kv_pb2.CHANGE_KIND_STORED: "stored",
    kv_pb2.CHANGE_KIND_REMOVED: "removed",
    kv_pb2.CHANGE_KIND_FLUSHED: "flushed",
    kv_pb2.CHANGE_KIND_SWAPPED: "swapped",
}


class RangeRequests(RequestIds):
    """Makes them for one client."""

    def range(
        self, keys: Mapping[str, Any], page_size: int, reverse: bool, keys_only: bool, token: str
    ) -> Call[tuple[list[RangeEntry], str]]:
        """Read a page of a range, and what to ask the next one with."""
        request = kv_pb2.RangeRequest(limit=page_size, page_token=token, reverse=reverse, keys_only=keys_only, **keys)
        return self._read("Range", request, _page)

    def delete_range(self, keys: Mapping[str, Any], limit: int) -> Call[int]:
        """Remove the keys of a range."""
        request = kv_pb2.DeleteRangeRequest(limit=limit, **keys)
        return self._write("DeleteRange", request, lambda response: int(response.deleted))

    def compare_and_swap(
        self, key: Text, expected: Argument | None, value: Argument | None, expires: Mapping[str, Any]
    ) -> Call[Swap]:
        """Replace a string that is as expected."""
        request = kv_pb2.CompareAndSwapRequest(
            key=encoded(key),
            expected=None if expected is None else encoded(expected),
            value=None if value is None else encoded(value),
            **expires,
        )
        return self._write(
            "CompareAndSwap",
            request,
            lambda response: Swap(response.swapped, response.current if response.HasField("current") else None),
        )

    def watch(self, keys: Mapping[str, Any], with_previous: bool, position: Position | None) -> kv_pb2.WatchRequest:
        """Return what to ask for changes with."""
        start = None if position is None else kv_pb2.WatchPosition(index=position.index, place=position.place)
        return kv_pb2.WatchRequest(database=self.database, with_previous=with_previous, start=start, **keys)


def keys_between(prefix: Text | None, start: Text | None, end: Text | None) -> dict[str, Any]:
    """Build a request's prefix or range field, if any. Raise ValueError for a prefix with start or end."""
    if start is None and end is None:
        return {} if prefix is None else {"prefix": encoded(prefix)}
    if prefix is not None:
        raise ValueError("prefix excludes start and end")
    return {"range": kv_pb2.KeyRange(first=encoded(start or b""), end=encoded(end or b""))}


def change_of(change: kv_pb2.KeyChange) -> Change:
    """Return a change as Python has it."""
    return Change(
        kind=_KINDS.get(change.kind, "stored"),
        event=change.event,
        key=change.key,
        type=change.type,
        value=change.value if change.HasField("value") else None,
        previous_type=change.previous_type,
        previous_value=change.previous_value if change.HasField("previous_value") else None,
        position=Position(change.index, change.place),
    )


def _page(response: kv_pb2.RangeResponse) -> tuple[list[RangeEntry], str]:
    entries = [
        RangeEntry(entry.key, entry.value if entry.HasField("value") else None, entry.type, entry.value_omitted)
        for entry in response.entries
    ]
    return entries, response.next_page_token

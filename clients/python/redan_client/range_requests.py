"""The calls about keys in their order as values: ranges, what is expected of a key, and changes.

Guarantees and what is left to the caller: as redan_client.requests.
Reference: proto/redan/kv/v1/kv.proto.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, Literal, NamedTuple, TypeAlias

from redan_client.calls import Argument, Call, RequestIds, Text, encoded
from redan_client.stubs import kv_pb2

ChangeKind: TypeAlias = Literal["stored", "removed", "flushed", "swapped"]
PAGE_KEYS_MAX: Final = 10_000


class RangeEntry(NamedTuple):
    """A key of a range."""

    key: bytes
    value: bytes | None
    """The string; None if the key holds another type, or if only keys were asked for."""
    type: str
    """Type of what it holds, such as `string` or `hash`."""
    value_omitted: bool
    """Whether the string was too long for the page; `get` reads it."""


@dataclass(frozen=True, slots=True)
class Swap:
    """What became of a compare_and_swap; true if the key was changed."""

    swapped: bool
    current: bytes | None
    """The string that is there instead of the expected one; None if there is none, or if `swapped` is true."""

    def __bool__(self) -> bool:
        return self.swapped


@dataclass(frozen=True, order=True, slots=True)
class Position:
    """A place in the history of all changes, the same on every node."""

    index: int
    """Index of an entry of the log."""
    place: int
    """The number of earlier changes in this entry."""


@dataclass(frozen=True, slots=True)
class Change:
    """One change of a key."""

    kind: ChangeKind
    """stored: the key was created or changed. removed: it is gone. flushed: all keys of the database are gone. swapped:
    the database has the keys of another one, which have to be read again.
    """
    event: str
    """What was done, by the names of Redis's keyspace events, such as `set`, `hset`, `del` or `expired`."""
    key: bytes
    """Empty if all keys changed."""
    type: str
    """Type of what the key holds now, such as `string`; empty if it is gone."""
    value: bytes | None
    """The string that the key holds now; None for other types, and for more than 1 MiB, which `get` reads."""
    previous_type: str
    """Type of what it held before, if asked for; empty if there was no key."""
    previous_value: bytes | None
    """The string that it held before, if asked for; None as `value` is."""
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

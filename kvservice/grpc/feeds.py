"""Groups change-feed clients (gRPC Watch) by subscription: clients with the same keys and options share a feed.

A response is encoded once per feed. A change is matched to feeds by one dictionary lookup for its key and one for each
distinct prefix length, so a thousand prefixes of one length cost no more than one. Only ranges are checked one by one.

Guarantees: a response that follows the client's position is delivered whole, and one that precedes it is skipped.
Leaves to the caller: response headers, and the remainder of a response for a client whose position is inside it
(grpc/change_feed).
"""

from __future__ import annotations

from asyncio import Future
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import Final, NamedTuple

from kvservice.commands.internal.key_ranges import prefix_end
from kvservice.grpc.changes import encoded
from kvservice.keyspace.events import WHOLE
from kvservice.state_machine.tables.history import Change, Keys, Position

RESPONSE_BYTES: Final = 1024 * 1024
"""A response ends with the change that reaches this size. That adds at most 2 MiB, and clients accept 4 MiB."""
BYTES_WAITING_MAX: Final = 4 * 1024 * 1024
"""A client with more queued than this stops getting live responses, and catches up from the history later."""
SCOPES_MAX: Final = 16
"""With up to this many feeds, changes are filtered by key range before they are read from the history."""


class Scope(NamedTuple):
    """The key range that a change feed covers."""

    database: int
    first: bytes
    end: bytes | None
    """The exclusive end of the range; None if unbounded."""

    def among(self, changes: list[Change]) -> list[Change]:
        """Return the changes that affect this range."""
        database, first, end = self
        return [
            change
            for change in changes
            if change.db == database
            and ((first <= change.key and (end is None or change.key < end)) or change.kind == WHOLE)
        ]

    @property
    def is_single_key(self) -> bool:
        """Whether the range is exactly one key."""
        return self.end == self.first + b"\0"

    @property
    def is_prefix(self) -> bool:
        """Whether the range is exactly the keys that begin with ``first``."""
        return self.end == prefix_end(self.first)


class FeedResponse(NamedTuple):
    """An encoded response, and the span of the log that it covers."""

    encoded: bytes
    start: Position
    end: Position
    """The position at which the next response starts."""

    def SerializeToString(self) -> bytes:  # noqa: N802 - protobuf's name
        """Return the response in wire format."""
        return self.encoded


class Draft:
    """A response under construction."""

    __slots__ = ("end", "pieces", "size_bytes", "start")

    def __init__(self, start: Position) -> None:
        self.start = self.end = start
        self.pieces: list[bytes] = []
        self.size_bytes = 0

    def fill(self, changes: list[Change], feed: Feed) -> list[Change]:
        """Encode at least one change, and more until the response is full; return the remaining changes."""
        piece, count = encoded(changes, feed.with_previous, feed.index_base(), RESPONSE_BYTES - self.size_bytes)
        self.pieces.append(piece)
        self.size_bytes += len(piece)
        self.end = changes[count - 1].behind
        return changes[count:]


def add_to(drafts: list[Draft], changes: list[Change], feed: Feed) -> None:
    """Append changes to the last draft, starting a new one whenever it is full."""
    while changes:
        if not drafts or drafts[-1].size_bytes >= RESPONSE_BYTES:
            drafts.append(Draft(changes[0].position))
        changes = drafts[-1].fill(changes, feed)


class Watcher:
    """One client of a change feed."""

    __slots__ = ("bytes_waiting", "feed", "is_live", "needs_check", "next", "waiting", "woken")

    def __init__(self, feed: Feed, start: Position) -> None:
        self.feed = feed
        self.next = start
        """The first position that has not been queued for this client."""
        self.is_live = False
        """Whether the client gets its feed's live responses. Otherwise it is catching up from the history."""
        self.needs_check = False
        """Whether something has happened since the client's last response that may end its stream."""
        self.waiting: deque[FeedResponse] = deque()
        """Responses that are queued and not yet sent."""
        self.bytes_waiting = 0
        self.woken: Future[None] | None = None

    def give(self, packet: FeedResponse) -> None:
        """Queue the next response."""
        self.waiting.append(packet)
        self.bytes_waiting += len(packet.encoded)
        self.next = packet.end
        self.wake()

    def take(self) -> FeedResponse:
        """Dequeue the next response to send."""
        packet = self.waiting.popleft()
        self.bytes_waiting -= len(packet.encoded)
        return packet

    def fall_behind(self) -> None:
        """Stop live responses; the client continues from ``next`` in the history."""
        self.is_live = False
        self.wake()

    def wake(self) -> None:
        """Wake the client's task if it is waiting for a response."""
        if self.woken is not None and not self.woken.done():
            self.woken.set_result(None)


class Feed:
    """The clients that watch the same keys with the same options."""

    __slots__ = ("index_base", "scope", "watchers", "with_previous")

    def __init__(self, scope: Scope, with_previous: bool, index_base: Callable[[], int]) -> None:
        self.scope = scope
        self.index_base = index_base
        self.with_previous = with_previous
        self.watchers: dict[Watcher, None] = {}


class Feeds:
    """All feeds of a node."""

    def __init__(self, index_base: Callable[[], int]) -> None:
        self._index_base = index_base
        """Returns what is added to the log indexes that clients see."""
        self._all: dict[tuple[Scope, bool], Feed] = {}
        self._by_length: dict[int | None, dict[tuple[int, bytes], list[Feed]]] = {}
        """Feeds by prefix length, then by database and prefix. Single-key feeds are under the length None."""
        self._of_range: list[Feed] = []

    def __bool__(self) -> bool:
        return bool(self._all)

    def __iter__(self) -> Iterator[Feed]:
        return iter(self._all.values())

    @property
    def scopes(self) -> list[Keys] | None:
        """The key ranges of all feeds, or None if there are more than SCOPES_MAX."""
        return [tuple(scope) for scope, _ in self._all] if len(self._all) <= SCOPES_MAX else None  # type: ignore[misc]

    def join(self, scope: Scope, start: Position, *, with_previous: bool) -> Watcher:
        """Add a client to the feed for a key range, creating the feed if necessary."""
        feed = self._all.get((scope, with_previous))
        if feed is None:
            feed = self._all[scope, with_previous] = Feed(scope, with_previous, self._index_base)
            self._enter(feed)
        watcher = Watcher(feed, start)
        feed.watchers[watcher] = None
        return watcher

    def leave(self, watcher: Watcher) -> None:
        """Remove a client, and its feed if no other client uses it."""
        feed = watcher.feed
        watcher.is_live = False
        del feed.watchers[watcher]
        if not feed.watchers:
            del self._all[feed.scope, feed.with_previous]
            self._remove(feed)

    def _enter(self, feed: Feed) -> None:
        scope = feed.scope
        if scope.is_single_key or scope.is_prefix:
            by_place = self._by_length.setdefault(None if scope.is_single_key else len(scope.first), {})
            by_place.setdefault((scope.database, scope.first), []).append(feed)
        else:
            self._of_range.append(feed)

    def _remove(self, feed: Feed) -> None:
        scope = feed.scope
        if not scope.is_single_key and not scope.is_prefix:
            self._of_range.remove(feed)
            return
        length, place = None if scope.is_single_key else len(scope.first), (scope.database, scope.first)
        by_place = self._by_length[length]
        by_place[place].remove(feed)
        if not by_place[place]:
            del by_place[place]
        if not by_place:
            del self._by_length[length]

    def concerned(self, changes: list[Change]) -> dict[Feed, list[Change]]:
        """Return the affected feeds, each with its changes in log order."""
        found: dict[Feed, list[Change]] = defaultdict(list)
        if WHOLE not in map(attrgetter("kind"), changes):
            self._sort(changes, found)
            return found
        # A flush or swap affects every feed of its database, and must keep its place among the other changes.
        for change in changes:
            if change.kind != WHOLE:
                self._sort([change], found)
                continue
            for feed in self._all.values():
                if feed.scope.database == change.db:
                    found[feed].append(change)
        return found

    def _sort(self, changes: list[Change], found: dict[Feed, list[Change]]) -> None:
        """Append changes of individual keys to the lists of the feeds that they affect. Hot path."""
        for length, by_place in self._by_length.items():
            for change in changes:
                if feeds := by_place.get((change.db, change.key[:length])):
                    for feed in feeds:
                        found[feed].append(change)
        for feed in self._of_range:
            if its := feed.scope.among(changes):
                found[feed] += its

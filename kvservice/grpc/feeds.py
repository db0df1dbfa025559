"""Who watches which keys: those who watch the same keys in the same way share one feed, and its responses.

A response is encoded once for all of a feed. A change finds the feeds that it concerns by its key and by each length
that a watched prefix has, so a thousand prefixes cost it no more than one does. Only ranges are looked at one by one.

Guarantees: a response that lies behind what a client was given is taken whole, one before it is left out.
Leaves to the caller: the heads of responses, and the rest of one for a client that came in its middle (grpc/watching).
"""

from __future__ import annotations

from asyncio import Future
from collections import defaultdict, deque
from collections.abc import Iterator
from operator import attrgetter
from typing import Final, NamedTuple

from kvservice.commands.internal.key_ranges import behind_prefix
from kvservice.grpc.changes import encoded
from kvservice.keyspace.events import WHOLE
from kvservice.state_machine.tables.history import Change, Keys, Position

RESPONSE_BYTES: Final = 1024 * 1024
"""A response ends with the change that reaches it: at most 2 MiB more, and clients take 4 MiB by default."""
BYTES_WAITING_MAX: Final = 4 * 1024 * 1024
"""Who has more to read than that is given nothing more, and reads the history later."""
SCOPES_MAX: Final = 16
"""Up to so many are compared with each change before it is read from the history."""


class Scope(NamedTuple):
    """Which keys are watched."""

    database: int
    first: bytes
    end: bytes | None
    """The key behind the last one; None for no end."""

    def among(self, changes: list[Change]) -> list[Change]:
        """Return the changes that concern one of them."""
        database, first, end = self
        return [
            change
            for change in changes
            if change.db == database
            and ((first <= change.key and (end is None or change.key < end)) or change.kind == WHOLE)
        ]

    @property
    def is_single_key(self) -> bool:
        """Whether it is only one."""
        return self.end == self.first + b"\0"

    @property
    def is_prefix(self) -> bool:
        """Whether it is all keys that begin with ``first``."""
        return self.end == behind_prefix(self.first)


class Packet(NamedTuple):
    """A response, and which part of the log it is about."""

    encoded: bytes
    start: Position
    end: Position
    """Where the next response goes on."""

    def SerializeToString(self) -> bytes:  # noqa: N802 - as messages have it
        """Return the response as it is sent."""
        return self.encoded


class Draft:
    """The changes of a response that is being made."""

    __slots__ = ("end", "pieces", "size_bytes", "start")

    def __init__(self, start: Position) -> None:
        self.start = self.end = start
        self.pieces: list[bytes] = []
        self.size_bytes = 0

    def fill(self, changes: list[Change], *, with_previous: bool) -> list[Change]:
        """Take at least one of some changes, and more until the response is long enough; return the others."""
        piece, count = encoded(changes, with_previous, RESPONSE_BYTES - self.size_bytes)
        self.pieces.append(piece)
        self.size_bytes += len(piece)
        self.end = changes[count - 1].behind
        return changes[count:]


def add_to(drafts: list[Draft], changes: list[Change], *, with_previous: bool) -> None:
    """Encode changes into the last of some responses, and into new ones once that is long enough."""
    while changes:
        if not drafts or drafts[-1].size_bytes >= RESPONSE_BYTES:
            drafts.append(Draft(changes[0].position))
        changes = drafts[-1].fill(changes, with_previous=with_previous)


class Watcher:
    """One who watches."""

    __slots__ = ("bytes_waiting", "feed", "is_forbidden", "is_live", "next", "waiting", "woken")

    def __init__(self, feed: Feed, start: Position) -> None:
        self.feed = feed
        self.next = start
        """The first position that it has not been given."""
        self.is_live = False
        """Whether it is given what happens; else it reads the history."""
        self.is_forbidden = False
        """Whether it was found to have lost its right since its last response."""
        self.waiting: deque[Packet] = deque()
        """What it was given and has not sent."""
        self.bytes_waiting = 0
        self.woken: Future[None] | None = None

    def give(self, packet: Packet) -> None:
        """Take a response that begins where the last one ended."""
        self.waiting.append(packet)
        self.bytes_waiting += len(packet.encoded)
        self.next = packet.end
        self.wake()

    def take(self) -> Packet:
        """Return what is to be sent next."""
        packet = self.waiting.popleft()
        self.bytes_waiting -= len(packet.encoded)
        return packet

    def fall_behind(self) -> None:
        """Be given nothing any more: from ``next`` on it reads the history."""
        self.is_live = False
        self.wake()

    def wake(self) -> None:
        """End its pause."""
        if self.woken is not None and not self.woken.done():
            self.woken.set_result(None)


class Feed:
    """Those who watch the same keys in the same way."""

    __slots__ = ("scope", "watchers", "with_previous")

    def __init__(self, scope: Scope, with_previous: bool) -> None:
        self.scope = scope
        self.with_previous = with_previous
        self.watchers: dict[Watcher, None] = {}


class Feeds:
    """All feeds of a node."""

    def __init__(self) -> None:
        self._all: dict[tuple[Scope, bool], Feed] = {}
        self._by_length: dict[int | None, dict[tuple[int, bytes], list[Feed]]] = {}
        """Feeds by the length of their prefix, then by database and prefix. Those of single keys are under None."""
        self._of_range: list[Feed] = []

    def __bool__(self) -> bool:
        return bool(self._all)

    def __iter__(self) -> Iterator[Feed]:
        return iter(self._all.values())

    @property
    def scopes(self) -> list[Keys] | None:
        """The keys of all, if they are few."""
        return [tuple(scope) for scope, _ in self._all] if len(self._all) <= SCOPES_MAX else None  # type: ignore[misc]

    def join(self, scope: Scope, start: Position, *, with_previous: bool) -> Watcher:
        """Return a new watcher of some keys."""
        feed = self._all.get((scope, with_previous))
        if feed is None:
            feed = self._all[scope, with_previous] = Feed(scope, with_previous)
            self._enter(feed)
        watcher = Watcher(feed, start)
        feed.watchers[watcher] = None
        return watcher

    def leave(self, watcher: Watcher) -> None:
        """Forget a watcher."""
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
        """Return the feeds that have some of these changes, each with its own in order."""
        found: dict[Feed, list[Change]] = defaultdict(list)
        if WHOLE not in map(attrgetter("kind"), changes):
            self._sort(changes, found)
            return found
        for change in changes:
            if change.kind != WHOLE:
                self._sort([change], found)
                continue
            for feed in self._all.values():
                if feed.scope.database == change.db:
                    found[feed].append(change)
        return found

    def _sort(self, changes: list[Change], found: dict[Feed, list[Change]]) -> None:
        """Add changes of single keys to those of their feeds; hot."""
        for length, by_place in self._by_length.items():
            for change in changes:
                if feeds := by_place.get((change.db, change.key[:length])):
                    for feed in feeds:
                        found[feed].append(change)
        for feed in self._of_range:
            if its := feed.scope.among(changes):
                found[feed] += its

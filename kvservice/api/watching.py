"""Watch: a stream of the changes of some keys, from the history that every node keeps (keyspace/history).

States of one who watches::

    BEHIND ── reads the history from its place on ──► at its end ──► LIVE
       ▲                                                              │
       └────── more came than it has read (api/feeds) ────────────────┘

Whoever is live is given the responses of its feed, which are made once for all who watch the same keys. Changes that
come while these are being given wait together for the next ones, and then as long again: so a thousand who watch get
fewer and longer responses, and the node has time for others. Whoever is behind further than the history goes is told
COMPACTED.

Guarantees: each change is told once, in the order of the log, if the client resumes with ``next`` of the last response.
Leaves to the caller: decoding, admission, errors as status (kvservice.api.calls).
Reference: etcd's Watch, whose revisions are indexes of entries here.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop, Lock, TimerHandle, current_task, sleep
from collections.abc import AsyncGenerator, Iterator
from itertools import islice
from secrets import token_bytes
from time import perf_counter
from typing import Final

from kvservice.api.calls import CallContext
from kvservice.api.commands import check_database, check_key, check_range, succeeded, ttl_ms
from kvservice.api.edge import Edge, SessionEnded
from kvservice.api.feeds import Feed, Feeds, Packet, Scope, Watcher
from kvservice.api.session import ApiSession
from kvservice.api.status import InvalidField
from kvservice.commands.key_ranges import behind_prefix
from kvservice.commands.news import WATCH
from kvservice.commands.once import ONCE
from kvservice.errors import Loading, RequestError, ShuttingDown, WrongPassword
from kvservice.keyspace.events import WHOLE
from kvservice.keyspace.history import Change, Other, Position, Seen
from kvservice.node_commands.acl_access import range_denial
from redan.kv.v1 import kv_pb2

RESPONSE_BYTES: Final = 1024 * 1024
"""A response ends with the change that reaches it: at most 2 MiB more, and clients take 4 MiB by default."""
CHANGES_TOGETHER: Final = 200
"""So many changes are encoded in one turn of the event loop: 1 ms."""
GIVEN_TOGETHER: Final = 32
"""So many clients are given their responses in one turn of the event loop: sending them takes 3 ms."""
RENEWED_SECONDS: Final = 600.0
"""How often the log is told that somebody still watches."""
LOOK_SECONDS: Final = 0.002
LOOKS_MAX: Final = 500
"""This node may learn of the first Watch a little later than the leader."""
NAME_BYTES: Final = 16
"""Of an entry that is waited for."""
PROGRESS_MS: Final = range(100, 3_600_001)
PROGRESS_SECONDS: Final = 10.0


class Compacted(RequestError):  # noqa: N818 - named as the rest of the tree
    """The changes that were asked for are not kept any more."""

    grpc_status = "OUT_OF_RANGE"
    reason = "COMPACTED"

    def __init__(self, first_index: int) -> None:
        super().__init__(f"this node has all changes from entry {first_index} on, and not all before it")
        self.metadata = {"first_index": str(first_index)}


class NotReached(RequestError):  # noqa: N818 - named as the rest of the tree
    """The log is not as far as the place that was asked for, which is of another cluster or of a lost state."""

    grpc_status = "OUT_OF_RANGE"
    reason = "NOT_REACHED"


def after(change: Change) -> Position:
    """Return the position behind a change."""
    index, place = change.position
    return index, place + 1


class Watching:
    """All who watch at one node."""

    def __init__(self, edge: Edge, loop: AbstractEventLoop) -> None:
        self._edge = edge
        self._loop = loop
        self._machine = edge.service.machine
        self._history = self._machine.news.history
        self._history.bytes_max = edge.config.watch_history_bytes
        self._history.on_change = self._changed
        self._history.on_restart = self._changed
        self._feeds = Feeds()
        self._passed: Position = (0, 0)
        """Up to here changes were passed on to feeds."""
        self._has_more = False
        """Whether there are changes behind that."""
        self._is_busy = False
        """Whether changes are being passed on, or soon will be."""
        self._given: Iterator[tuple[Watcher, Packet]] = iter(())
        """What is still to be given."""
        self._began = 0.0
        """When the first of that was."""
        self._reading = Lock()
        """Held by the one who reads the history: in each turn of the event loop only one does."""
        self._renewal: TimerHandle | None = None

    async def watch(self, request: kv_pb2.WatchRequest, context: CallContext) -> AsyncGenerator[Packet, None]:
        """Tell of changes until the client has gone."""
        scope, pause_seconds = self._scope_of(request), _pause_of(request)
        try:
            with self._edge.session(context) as session:
                task = current_task()
                assert task is not None
                session.on_killed = task.cancel
                self._check_rights(session, scope)
                await self._keep(session)
                start = (request.start.index, request.start.place) if request.HasField("start") else self._now
                if start > self._now:
                    await self._reach(session, start)
                watcher = self._join(scope, start, with_previous=request.with_previous)
                try:
                    self._check(watcher)
                    yield self._packet([], start, start)
                    while True:
                        packet = await self._next(watcher, pause_seconds)
                        self._check_rights(session, scope)
                        yield packet
                finally:
                    self._feeds.leave(watcher)
        except SessionEnded:
            raise ShuttingDown from None

    @property
    def _now(self) -> Position:
        """The position behind all that is applied."""
        return self._machine.index + 1, 0

    def _scope_of(self, request: kv_pb2.WatchRequest) -> Scope:
        config = self._edge.config
        database = check_database(request.database, config)
        match request.WhichOneof("keys"):
            case "key":
                key = check_key(request.key, "key", config)
                return Scope(database, key, key + b"\0")
            case "prefix":
                prefix = check_key(request.prefix, "prefix", config)
                return Scope(database, prefix, behind_prefix(prefix))
            case "range":
                return Scope(database, *check_range(request.range, config))
        raise InvalidField("keys", "has to be a key, a prefix or a range")

    def _check_rights(self, session: ApiSession, scope: Scope) -> None:
        """Raise NoPermission if the caller may not read all that it wants to watch."""
        rights = self._edge.service.this_node.rights
        if rights.are_set:
            user = rights.find(session.user)
            if user is None or rights.came_too_early(session):
                raise WrongPassword
            if (found := range_denial(user, "get", scope.first, scope.end or b"")) is not None:
                raise found.error(session.user)

    async def _keep(self, session: ApiSession) -> None:
        """Let every node keep changes from now on, unless they do."""
        if self._is_kept():
            return
        [reply] = await session.run([[WATCH]])
        succeeded(reply)
        for _ in range(LOOKS_MAX):
            if self._is_kept():
                return
            await sleep(LOOK_SECONDS)
        raise Loading("this node is far behind the leader")

    async def _reach(self, session: ApiSession, start: Position) -> None:
        """Wait until this node is as far as a client has been at another one. Raise NotReached if no node is."""
        name = token_bytes(NAME_BYTES)
        # Once this entry is applied here, so is all that was committed before.
        [reply] = await session.run([[ONCE, name, WATCH]])
        succeeded(reply)
        for _ in range(LOOKS_MAX):
            if start <= self._now:
                return
            if self._machine.once.knows(name):
                raise NotReached(f"the log has {self._machine.index} entries, and none of number {start[0]}")
            await sleep(LOOK_SECONDS)
        raise Loading("this node is far behind the leader")

    def _is_kept(self) -> bool:
        """Whether changes are kept, and will be until this node has said that somebody watches."""
        watched_ms = self._machine.news.table.watched_ms
        return watched_ms > self._machine.clock.stamp_ms - RENEWED_SECONDS * 1000

    def _check(self, watcher: Watcher) -> None:
        """Raise Compacted if something is missing of what a client has not been given."""
        if watcher.next < self._history.first:
            raise Compacted(self._history.first_index)

    async def _next(self, watcher: Watcher, pause_seconds: float) -> Packet:
        """Return the next response; one without changes after a pause."""
        while not watcher.waiting:
            if not watcher.is_live:
                async with self._reading:
                    packet = self._read(watcher)
                    await sleep(0)
                if packet is not None:
                    return packet
                continue
            watcher.woken = self._loop.create_future()
            timer = self._loop.call_later(pause_seconds, watcher.wake)
            try:
                await watcher.woken
            finally:
                timer.cancel()
            if watcher.is_live and not watcher.waiting:
                if not self._is_busy:
                    watcher.next = max(watcher.next, self._now)
                return self._packet([], watcher.next, watcher.next)
        return watcher.take()

    def _read(self, watcher: Watcher) -> Packet | None:
        """Return some of the history for a client that is behind; at its end it is live."""
        self._check(watcher)
        start, size = watcher.next, 0
        encoded: list[bytes] = []
        changes = self._history.since(start, CHANGES_TOGETHER)
        for change in changes:
            watcher.next = after(change)
            if watcher.feed.scope.has(change):
                encoded.append(_encoded(change, watcher.feed.with_previous))
                size += len(encoded[-1])
                if size >= RESPONSE_BYTES:
                    break
        else:
            if len(changes) < CHANGES_TOGETHER:
                watcher.is_live = True
                watcher.next = max(watcher.next, self._now)
        return self._packet(encoded, start, watcher.next) if encoded else None

    # -- passing on ---------------------------------------------------------------------------------------------------

    def _join(self, scope: Scope, start: Position, *, with_previous: bool) -> Watcher:
        if not self._feeds:
            self._passed = self._now
        if self._renewal is None:
            self._renewal = self._loop.call_later(RENEWED_SECONDS, self._renew)
        return self._feeds.join(scope, start, with_previous=with_previous)

    def _changed(self) -> None:
        """Learn of a change, whose entry is still being applied, or that all were forgotten."""
        self._has_more = True
        if not self._is_busy and self._feeds:
            self._is_busy = True
            self._loop.call_soon(self._pass_on)

    def _pass_on(self) -> None:
        """Give changes to the feeds that they concern, some in each turn, and then the feeds' responses to clients."""
        self._has_more = False
        if self._passed < self._history.first:
            # An entry was larger than the history, or the state was replaced.
            for feed in self._feeds:
                feed.close()
                for watcher in feed.watchers:
                    watcher.fall_behind()
            self._passed = self._now
            self._rest_after(0.0)
            return
        changes = self._history.since(self._passed, CHANGES_TOGETHER)
        for change in changes:
            encoded: dict[bool, bytes] = {}
            for feed in self._feeds.concerned(change):
                if feed.with_previous not in encoded:
                    encoded[feed.with_previous] = _encoded(change, feed.with_previous)
                feed.add(change.position, encoded[feed.with_previous])
        if len(changes) == CHANGES_TOGETHER:
            self._passed = after(changes[-1])
            self._loop.call_soon(self._pass_on)
            return
        self._passed = self._now
        self._began = perf_counter()
        self._given = iter(
            [(watcher, packet) for feed in self._feeds for packet in self._packets(feed) for watcher in feed.watchers]
        )
        self._give()

    def _packets(self, feed: Feed) -> list[Packet]:
        """Return the next responses of a feed."""
        packets: list[Packet] = []
        begin = size = 0
        places, encoded = feed.close()
        for at, change in enumerate(encoded, 1):
            size += len(change)
            if size >= RESPONSE_BYTES or at == len(encoded):
                index, place = places[at - 1]
                end = self._passed if at == len(encoded) else (index, place + 1)
                packets.append(self._packet(encoded[begin:at], places[begin], end))
                begin, size = at, 0
        return packets

    def _give(self) -> None:
        """Give some clients their responses, which they send in this turn of the event loop."""
        some = list(islice(self._given, GIVEN_TOGETHER))
        for watcher, packet in some:
            if watcher.is_live and watcher.next < packet.end:
                if watcher.next <= packet.start:
                    watcher.give(packet)
                else:
                    self._give_rest(watcher, packet)
        if some:
            self._loop.call_soon(self._give)
        else:
            self._rest_after(perf_counter() - self._began)

    def _give_rest(self, watcher: Watcher, packet: Packet) -> None:
        """Give a client that came in the middle of a response the rest of it."""
        if watcher.next < self._history.first:
            watcher.fall_behind()
            return
        rest = [
            _encoded(change, watcher.feed.with_previous)
            for change in self._history.since(watcher.next, len(self._history))
            if change.position < packet.end and watcher.feed.scope.has(change)
        ]
        if rest:
            watcher.give(self._packet(rest, watcher.next, packet.end))

    def _rest_after(self, seconds: float) -> None:
        """Leave the event loop to others for as long as the last responses took, if there are more changes."""
        self._is_busy = self._has_more and bool(self._feeds)
        if self._is_busy:
            self._loop.call_later(seconds, self._pass_on)

    def _renew(self) -> None:
        """Tell the log that somebody still watches."""
        self._renewal = None
        if self._feeds:
            self._edge.service.ask(0, [[WATCH]], lambda _replies: None)
            self._renewal = self._loop.call_later(RENEWED_SECONDS, self._renew)

    # -- responses ----------------------------------------------------------------------------------------------------

    def _packet(self, encoded: list[bytes], start: Position, end: Position) -> Packet:
        """Return a response with some encoded changes."""
        place = kv_pb2.WatchPosition(index=end[0], place=end[1])
        head = kv_pb2.WatchResponse(header=self._edge.header(), next=place).SerializeToString()
        return Packet(b"".join([head, *encoded]), start, end)


def _pause_of(request: kv_pb2.WatchRequest) -> float:
    """Return after how many seconds without a change progress is told. Raise InvalidField."""
    if not request.HasField("progress_interval"):
        return PROGRESS_SECONDS
    milliseconds = ttl_ms(request.progress_interval, "progress_interval")
    if milliseconds not in PROGRESS_MS:
        raise InvalidField("progress_interval", f"is {milliseconds} ms, allowed are 100 ms to an hour")
    return milliseconds / 1000


def _encoded(change: Change, with_previous: bool) -> bytes:
    """Return a change as it stands in a response."""
    return kv_pb2.WatchResponse(changes=[_message_of(change, with_previous)]).SerializeToString()


def _message_of(change: Change, with_previous: bool) -> kv_pb2.KeyChange:
    index, place = change.position
    message = kv_pb2.KeyChange(
        index=index, place=place, kind=_kind_of(change), event=change.name.decode(), key=change.key,
        type=_type_of(change.now), value=_text_of(change.now),
    )  # fmt: skip
    if with_previous:
        message.previous_type = _type_of(change.before)
        if (text := _text_of(change.before)) is not None:
            message.previous_value = text
    return message


def _kind_of(change: Change) -> kv_pb2.ChangeKind:
    if change.kind == WHOLE:
        return kv_pb2.CHANGE_KIND_FLUSHED if change.name == b"flushdb" else kv_pb2.CHANGE_KIND_SWAPPED
    return kv_pb2.CHANGE_KIND_REMOVED if change.now is None else kv_pb2.CHANGE_KIND_STORED


def _type_of(value: Seen) -> str:
    if value is None:
        return ""
    return value.type_name.decode() if isinstance(value, Other) else "string"


def _text_of(value: Seen) -> bytes | None:
    if type(value) is int:
        return b"%d" % value
    return value if type(value) is bytes else None

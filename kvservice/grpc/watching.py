"""Watch: a stream of the changes of some keys, from the history that every node keeps (state_machine/tables/history).

States of one who watches::

    BEHIND ── reads the history from its place on ──► at its end ──► LIVE
       ▲                                                              │
       └────── more came than it has read (grpc/feeds) ────────────────┘

Whoever is live is given the responses of its feed, which are made once for all who watch the same keys. Responses are
given in rounds, and a round of many is followed by a longer pause: so a thousand who watch get fewer and longer
responses, and the node has time for others. Those who are behind read one after the other, each as far as it can. If
each read only a little at a time, none would catch up while keys change quickly. Whoever is behind further than the
history goes is told COMPACTED.

Guarantees: each change is told once, in the order of the log, if the client resumes with ``next`` of the last response.
Leaves to the caller: decoding, admission, errors as status (kvservice.grpc.calls).
Reference: etcd's Watch, whose revisions are indexes of entries here.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop, Lock, TimerHandle, current_task, sleep
from collections.abc import AsyncGenerator, Iterator
from itertools import islice
from secrets import token_bytes
from typing import Final

from kvservice.commands.internal.key_ranges import behind_prefix
from kvservice.commands.internal.notifications import WATCH
from kvservice.commands.internal.request_ids import ONCE
from kvservice.errors import Loading, RedanError, RequestError, ShuttingDown, WrongPassword
from kvservice.grpc.calls import CallContext
from kvservice.grpc.changes import CHANGES_TOGETHER
from kvservice.grpc.commands import check_database, check_key, check_range, succeeded, ttl_ms
from kvservice.grpc.edge import Edge, SessionEnded
from kvservice.grpc.feeds import BYTES_WAITING_MAX, Draft, Feed, Feeds, Packet, Scope, Watcher, add_to
from kvservice.grpc.session import ApiSession
from kvservice.grpc.status import InvalidField
from kvservice.node.acl.checks import range_denial
from kvservice.state_machine.tables.history import Position
from redan.kv.v1 import kv_pb2

GIVEN_TOGETHER: Final = 32
"""So many clients are given their responses in one turn of the event loop: sending them takes 3 ms."""
ROUND_SECONDS_MIN: Final = 0.001
SECONDS_A_WATCHER: Final = 0.0001
"""A round begins no sooner than so long after the one before, for each watcher of that: 0.1 s for a thousand."""
READ_BYTES: Final = BYTES_WAITING_MAX // 2
READ_TURNS_MAX: Final = 100
"""A client that is behind reads so much of the history, in so many turns of the event loop, before the next one may."""
SHARED_BYTES_MAX: Final = 32 * 1024 * 1024
"""Of responses from the history that are kept for others who are behind."""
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


class Watching:
    """All who watch at one node."""

    def __init__(self, edge: Edge, loop: AbstractEventLoop) -> None:
        self._edge = edge
        self._loop = loop
        self._machine = edge.service.machine
        self._history = self._machine.notifications.history
        self._history.bytes_max = edge.config.watch_history_bytes
        self._history.on_restart = self._changed
        self._feeds = Feeds()
        self._callers: dict[Watcher, ApiSession] = {}
        self._passed: Position = (0, 0)
        """Up to here changes were passed on to feeds."""
        self._drafts: dict[Feed, list[Draft]] = {}
        """The responses of the next round."""
        self._settled: Position = (0, 0)
        """Up to here all who are live were given their changes."""
        self._is_busy = False
        """Whether a round is under way, or the pause behind it."""
        self._given: Iterator[tuple[Watcher, Packet]] = iter(())
        """What is still to be given."""
        self._next_round_s = 0.0
        self._reading = Lock()
        """Held by the one who reads the history: in each turn of the event loop only one does."""
        self._readers = 0
        """How many hold that or wait for it."""
        self._shared: dict[tuple[Feed, Position], Packet] = {}
        """What they were given, by its start: after a failover many go on at the same place."""
        self._shared_bytes = 0
        self._renewal: TimerHandle | None = None
        edge.service.this_node.rights.on_change.append(self._rights_changed)
        edge.service.divergence.on_refusing.append(self._rights_changed)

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
                self._callers[watcher] = session
                try:
                    self._check_rights(session, scope)
                    self._check(watcher)
                    watcher.is_live = not self._history.since(start, 1)
                    yield self._packet(Draft(start))
                    while True:
                        packet = await self._next(watcher, pause_seconds)
                        self._check_rights(session, scope)
                        yield packet
                finally:
                    del self._callers[watcher]
                    self._feeds.leave(watcher)
        except SessionEnded:
            raise ShuttingDown from None

    @property
    def _now(self) -> Position:
        """The position behind all that is applied."""
        machine = self._machine
        return self._history.next_in(machine.index) if machine.is_paused else (machine.index + 1, 0)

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
        """Raise NoPermission if the caller may not read all that it wants to watch, or why this node tells nobody."""
        if (refusal := self._edge.service.divergence.refusal) is not None:
            raise type(refusal)
        rights = self._edge.service.this_node.rights
        if rights.are_set:
            user = rights.find(session.user)
            if user is None or rights.came_too_early(session):
                raise WrongPassword
            if (found := range_denial(user, "get", scope.first, scope.end or b"")) is not None:
                raise found.error(session.user)

    def _rights_changed(self) -> None:
        # Not at once: an entry is being applied.
        if self._callers:
            self._loop.call_soon(self._wake_forbidden)

    def _wake_forbidden(self) -> None:
        """End the pause of those who have lost their right: it is checked before each response."""
        for watcher, session in self._callers.items():
            try:
                self._check_rights(session, watcher.feed.scope)
            except RedanError:
                watcher.is_forbidden = True
                watcher.wake()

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
        watched_ms = self._machine.notifications.table.watched_ms
        return watched_ms > self._machine.clock.stamp_ms - RENEWED_SECONDS * 1000

    def _check(self, watcher: Watcher) -> None:
        """Raise Compacted if something is missing of what a client has not been given."""
        if watcher.next < self._history.first:
            raise Compacted(self._history.first_index)

    async def _next(self, watcher: Watcher, pause_seconds: float) -> Packet:
        """Return the next response; one without changes after a pause, or if the client has lost its right."""
        while not watcher.waiting:
            if watcher.is_forbidden:
                watcher.is_forbidden = False
                return self._packet(Draft(watcher.next))
            if not watcher.is_live:
                await self._catch_up(watcher)
                continue
            watcher.woken = self._loop.create_future()
            timer = self._loop.call_later(pause_seconds, watcher.wake)
            try:
                await watcher.woken
            finally:
                timer.cancel()
            if watcher.is_live and not watcher.waiting:
                watcher.next = max(watcher.next, self._settled if self._is_busy else self._now)
                return self._packet(Draft(watcher.next))
        return watcher.take()

    async def _catch_up(self, watcher: Watcher) -> None:
        """Give a client that is behind some of the history; at its end it is live. Raise Compacted."""
        self._readers += 1
        try:
            async with self._reading:
                self._check(watcher)
                for _ in range(READ_TURNS_MAX):
                    self._read(watcher)
                    await sleep(0)
                    # What it was given is sent before it is told COMPACTED.
                    if watcher.is_live or watcher.bytes_waiting >= READ_BYTES or watcher.next < self._history.first:
                        return
        finally:
            self._readers -= 1
            if not self._readers:
                self._shared, self._shared_bytes = {}, 0

    def _read(self, watcher: Watcher) -> None:
        """Give a client that is behind the responses that others got from its place on, and one more of the history."""
        while (packet := self._shared.get((watcher.feed, watcher.next))) is not None:
            watcher.give(packet)
            if watcher.bytes_waiting >= READ_BYTES:
                return
        changes = self._history.since(watcher.next, CHANGES_TOGETHER)
        if its := watcher.feed.scope.among(changes):
            draft = Draft(watcher.next)
            its = draft.fill(its, with_previous=watcher.feed.with_previous)
            if not its:
                draft.end = changes[-1].behind
            packet = self._packet(draft)
            watcher.give(packet)
            # A short one from the end of the history would give each who follows one more response.
            if (its or len(changes) == CHANGES_TOGETHER) and self._shared_bytes < SHARED_BYTES_MAX:
                self._shared[watcher.feed, packet.start] = packet
                self._shared_bytes += len(packet.encoded)
        if its:
            return
        if len(changes) == CHANGES_TOGETHER:
            watcher.next = changes[-1].behind
        else:
            watcher.is_live = True
            watcher.next = max(watcher.next, self._now)

    # -- passing on ---------------------------------------------------------------------------------------------------

    def _join(self, scope: Scope, start: Position, *, with_previous: bool) -> Watcher:
        if not self._feeds:
            self._passed = self._now
            self._history.on_change = self._changed
        if self._renewal is None:
            self._renewal = self._loop.call_later(RENEWED_SECONDS, self._renew)
        return self._feeds.join(scope, start, with_previous=with_previous)

    def _changed(self) -> None:
        """Learn of a change, whose entry is still being applied, or that all were forgotten."""
        if not self._is_busy and self._feeds:
            self._is_busy = True
            self._loop.call_soon(self._pass_on)

    def _pass_on(self) -> None:
        """Give changes to the feeds that they concern, some in each turn, and then the feeds' responses to clients."""
        if self._passed < self._history.first:
            # An entry was larger than the history, or the state was replaced.
            self._drafts = {}
            for watcher in self._callers:
                watcher.fall_behind()
            self._passed = self._now
        changes, rest = self._history.among(self._passed, CHANGES_TOGETHER, self._feeds.scopes)
        for feed, its in self._feeds.concerned(changes).items():
            add_to(self._drafts.setdefault(feed, []), its, with_previous=feed.with_previous)
        self._passed = self._now if rest is None else rest
        if self._feeds and rest is not None:
            self._loop.call_soon(self._pass_on)
        elif self._feeds and self._drafts:
            self._begin_round()
        else:
            self._drafts = {}
            self._is_busy = False
            self._history.on_change = self._changed

    def _begin_round(self) -> None:
        drafts, self._drafts = self._drafts, {}
        given: list[tuple[Watcher, Packet]] = []
        for feed, its in drafts.items():
            its[-1].end = self._passed
            given += [(watcher, packet) for packet in map(self._packet, its) for watcher in feed.watchers]
        self._given = iter(given)
        watchers = sum([len(feed.watchers) for feed in drafts])
        self._next_round_s = self._loop.time() + max(ROUND_SECONDS_MIN, watchers * SECONDS_A_WATCHER)
        self._give(self._passed)

    def _give(self, end: Position) -> None:
        """Give some clients their responses of a round, which they send in this turn of the event loop."""
        some = list(islice(self._given, GIVEN_TOGETHER))
        for watcher, packet in some:
            if not watcher.is_live or watcher.next >= packet.end:
                continue
            if watcher.bytes_waiting > BYTES_WAITING_MAX:
                watcher.fall_behind()
            elif watcher.next <= packet.start:
                watcher.give(packet)
            else:
                self._give_rest(watcher, packet)
        if len(some) == GIVEN_TOGETHER:
            self._loop.call_soon(self._give, end)
        else:
            self._settled = end
            self._loop.call_later(max(0.0, self._next_round_s - self._loop.time()), self._pass_on)

    def _give_rest(self, watcher: Watcher, packet: Packet) -> None:
        """Give a client that came in the middle of a response the rest of it."""
        if watcher.next < self._history.first:
            watcher.fall_behind()
            return
        changes = watcher.feed.scope.among(self._history.between(watcher.next, packet.end))
        if changes:
            draft = Draft(watcher.next)
            rest = draft.fill(changes, with_previous=watcher.feed.with_previous)
            assert not rest, "a part of a response fits into one"
            draft.end = packet.end
            watcher.give(self._packet(draft))

    def _renew(self) -> None:
        """Tell the log that somebody still watches."""
        self._renewal = None
        if self._feeds:
            self._edge.service.ask(0, [[WATCH]], lambda _replies: None)
            self._renewal = self._loop.call_later(RENEWED_SECONDS, self._renew)

    # -- responses ----------------------------------------------------------------------------------------------------

    def _packet(self, draft: Draft) -> Packet:
        """Return a response with the changes of a draft."""
        place = kv_pb2.WatchPosition(index=draft.end[0], place=draft.end[1])
        head = kv_pb2.WatchResponse(header=self._edge.header(), next=place).SerializeToString()
        return Packet(b"".join([head, *draft.pieces]), draft.start, draft.end)


def _pause_of(request: kv_pb2.WatchRequest) -> float:
    """Return after how many seconds without a change progress is told. Raise InvalidField."""
    if not request.HasField("progress_interval"):
        return PROGRESS_SECONDS
    milliseconds = ttl_ms(request.progress_interval, "progress_interval")
    if milliseconds not in PROGRESS_MS:
        raise InvalidField("progress_interval", f"is {milliseconds} ms, allowed are 100 ms to an hour")
    return milliseconds / 1000

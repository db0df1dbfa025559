"""The change feed (gRPC Watch, not Redis WATCH): streams key changes from the history that every node keeps.

States of a client::

    catching up ── reads the history from its position ──► reaches the end ──► live
         ▲                                                                      │
         └────────────── too many unsent responses (grpc/feeds) ────────────────┘

A live client gets the responses of its feed, which are encoded once for all clients that watch the same keys. Responses
are distributed in rounds, and the pause after a round grows with its number of clients. A thousand clients thus get
fewer, longer responses, and the node has time for other work. Clients that are catching up read one at a time, each as
far as it can; with small interleaved reads, none would catch up while keys change quickly. A client whose position is
older than the history gets COMPACTED, and so does one whose slot has moved since the position at which it began.

Each shard has its own log, so the indexes that clients see have the shard's number in their high bits. A position of
one shard is thus never taken for a position of another, which would skip changes. An offset does the same for a
restored cluster and its predecessor (cluster/index_offset).

Guarantees: each change is delivered once, in log order, provided the client resumes from ``next`` of its last response.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls).
Reference: state_machine/tables/history; etcd's Watch, with log indexes in place of revisions.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop, Lock, TimerHandle, sleep
from collections.abc import AsyncGenerator, Iterator, Sequence
from functools import partial
from itertools import islice
from secrets import token_bytes
from typing import Final

from kvservice.commands.internal.key_ranges import prefix_end
from kvservice.commands.internal.notifications import WATCH
from kvservice.commands.internal.request_ids import ONCE
from kvservice.dispatch.execution.divergence import Divergence
from kvservice.dispatch.internal_client import InternalClient
from kvservice.dispatch.status import ReplicaStatus
from kvservice.errors import CutOff, Loading, Moved, RedanError, RequestError, ShuttingDown
from kvservice.grpc.backend import Backend
from kvservice.grpc.calls import CallContext
from kvservice.grpc.commands import check_database, check_key, check_range, succeeded, ttl_ms
from kvservice.grpc.feeds import BYTES_WAITING_MAX, Draft, Feed, FeedResponse, Feeds, Scope, Watcher, add_to
from kvservice.grpc.session import ApiSession
from kvservice.grpc.status import InvalidField
from kvservice.keyspace.slots import slot_of
from kvservice.node.acl.checks import range_denial
from kvservice.state_machine.slot_check import of_range, slot_of_range
from kvservice.state_machine.tables.history import Position
from redan.kv.v1 import kv_pb2

SENT_TOGETHER: Final = 32
"""Responses handed to clients per event-loop iteration. Sending them takes 3 ms."""
ROUND_SECONDS_MIN: Final = 0.001
SECONDS_PER_WATCHER: Final = 0.0001
"""The minimum time between the starts of two rounds, per client in the first: 0.1 s for a thousand clients."""
READ_BYTES: Final = BYTES_WAITING_MAX // 2
READ_ITERATIONS_MAX: Final = 100
"""A client that is catching up yields to the next after READ_BYTES, or after this many event-loop iterations."""
CHANGES_TOGETHER: Final = 2000
"""The number of changes that can be looked up and encoded in about 1 ms."""
SHARED_BYTES_MAX: Final = 32 * 1024 * 1024
"""The size of the cache of responses built from the history, which other clients that catch up can reuse."""
RENEWED_SECONDS: Final = 600.0
"""How often the node records in the log that the change feed is still in use."""
POLL_SECONDS: Final = 0.002
POLLS_MAX: Final = 500
"""How many times to poll for this node to apply an entry that the leader has already applied."""
NAME_BYTES: Final = 16
"""The length of the random request id that identifies such an entry."""
PROGRESS_MS: Final = range(100, 3_600_001)
PROGRESS_SECONDS: Final = 10.0
INDEX_BITS: Final = 48
"""The bits of an index below the shard's number. With 32 shards, every index still fits into a JSON number."""


class Compacted(RequestError):  # noqa: N818 - named like the other errors
    """The requested changes are no longer in the history."""

    grpc_status = "OUT_OF_RANGE"
    reason = "COMPACTED"

    def __init__(self, first_index: int, text: str = "") -> None:
        super().__init__(text or f"this node has all changes from entry {first_index} on, and not all before it")
        self.metadata = {"first_index": str(first_index)}


class NotReached(RequestError):  # noqa: N818 - named like the other errors
    """The requested position is beyond the end of the log, so it comes from another cluster or a lost state."""

    grpc_status = "OUT_OF_RANGE"
    reason = "NOT_REACHED"


class ChangeFeedService:
    """Serves all change-feed clients of one node."""

    def __init__(
        self,
        status: ReplicaStatus,
        client: InternalClient,
        divergence: Divergence,
        backend: Backend,
        loop: AbstractEventLoop,
    ) -> None:
        self._status = status
        self._client = client
        self._divergence = divergence
        self._backend = backend
        self._loop = loop
        self._machine = backend.machine
        self._history = self._machine.notifications.history
        self._limit_history(frozenset())
        backend.this_node.on_config_changed.append(self._limit_history)
        self._history.on_restart = self._changed
        self._feeds = Feeds(self._index_base)
        self._callers: dict[Watcher, None] = {}
        self._distributed: Position = (0, 0)
        """Changes before this position have been distributed to the feeds."""
        self._drafts: dict[Feed, list[Draft]] = {}
        """The responses of the next round."""
        self._settled: Position = (0, 0)
        """Changes before this position have been queued for all live clients."""
        self._is_busy = False
        """Whether a round, or the pause after it, is in progress."""
        self._given: Iterator[tuple[Watcher, FeedResponse]] = iter(())
        """The responses of the current round that have not been queued for their clients yet."""
        self._next_round_s = 0.0
        self._reading = Lock()
        """Held by the client that is reading the history, so that only one does per event-loop iteration."""
        self._readers = 0
        """The number of clients that hold or await ``_reading``."""
        self._shared: dict[tuple[Feed, Position], FeedResponse] = {}
        """Responses from the history, by feed and start: after a failover, many clients resume at one position."""
        self._shared_bytes = 0
        self._renewal: TimerHandle | None = None
        self._moved: dict[int | None, int] = {}
        """For each slot that has left this shard or come to it, the index of that entry; under None, the latest."""
        self._machine.shards.on_move.append(self._slots_moved)
        divergence.on_refusing.append(self._wake_all)
        status.on_cut_off.append(self._wake_all)

    def _limit_history(self, _fields: frozenset[str]) -> None:
        self._history.bytes_max = self._backend.this_node.budget.bounded("watch_history_bytes")

    async def watch(self, request: kv_pb2.WatchRequest, context: CallContext) -> AsyncGenerator[FeedResponse]:
        """Stream changes until the client disconnects."""
        scope, pause_seconds = self._scope_of(request), _pause_of(request)
        session = self._backend.session(context)
        # The feed changes no key, so the outcome is not in doubt: the client can resume on another node.
        session.error_when_closed = ShuttingDown()
        self._check_node()
        session.require(partial(self._refusal, session.user, scope))
        if scope.database:
            session.require_command(b"SELECT", b"%d" % scope.database)
        await self._enable_history(session)
        start = self._start_of(request, scope, session)
        if start > self._now:
            # The client may be resuming from a node that was ahead of this one.
            await self._reach(session, start)
        watcher = self._join(scope, start, with_previous=request.with_previous)
        self._callers[watcher] = None
        try:
            # Check again, because the node may have been cut off during the waits above.
            self._check_node()
            self._check_not_moved(scope, start)
            self._check_slot(scope, session, is_resuming=request.HasField("start"))
            self._check(watcher)
            watcher.is_live = not self._history.since(start, 1)
            # An empty first response tells the client that the feed is established, and at which position.
            yield self._packet(Draft(start))
            while True:
                packet = await self._next(watcher, pause_seconds)
                self._check_not_moved(scope, start)
                self._check_node()
                yield packet
        finally:
            del self._callers[watcher]
            self._feeds.leave(watcher)

    @property
    def _now(self) -> Position:
        """The position just after the last applied change."""
        machine = self._machine
        return self._history.next_in(machine.index) if machine.is_paused else (machine.index + 1, 0)

    def _index_base(self) -> int:
        """Return what is added to the log indexes that clients see."""
        return (self._backend.config.shard << INDEX_BITS) + self._backend.index_offset

    def _scope_of(self, request: kv_pb2.WatchRequest) -> Scope:
        config = self._backend.config
        database = check_database(request.database, self._backend.machine)
        match request.WhichOneof("keys"):
            case "key":
                key = check_key(request.key, "key", config)
                return Scope(database, key, key + b"\0")
            case "prefix":
                prefix = check_key(request.prefix, "prefix", config)
                return Scope(database, prefix, prefix_end(prefix))
            case "range":
                return Scope(database, *check_range(request.range, config))
        raise InvalidField("keys", "must be a key, a prefix or a range")

    def _start_of(self, request: kv_pb2.WatchRequest, scope: Scope, session: ApiSession) -> Position:
        """Return where in this shard's log a feed begins. Raise Moved or Compacted for a position of another log."""
        if not request.HasField("start"):
            return self._now
        index = request.start.index - self._index_base()
        if request.start.index >> INDEX_BITS != self._backend.config.shard and self._machine.shards.owned is not None:
            self._check_slot(scope, session, is_resuming=False)
            raise self._slot_has_moved(self._machine.index)
        if index < 0:
            raise self._of_another_log()
        return index, request.start.place

    def _check_slot(self, scope: Scope, session: ApiSession, *, is_resuming: bool) -> None:
        """With shards, raise unless the keys are in one slot that this shard owns. A feed is never relayed."""
        owned = self._machine.shards.owned
        if owned is None:
            return
        slot = slot_of(of_range([b"", scope.first, scope.end or b""])[0])
        if owned[slot]:
            return
        if is_resuming:
            raise self._slot_has_moved(self._machine.index)
        shard_map = self._backend.this_node.shard_map
        report = shard_map.report_of(owner := shard_map.owner_of(slot))
        # The leader comes first, because a follower may not know yet that its shard has the slot.
        members = sorted(report.members, key=lambda member: member.name != report.leader) if report else []
        nodes = ",".join(filter(None, [it.grpc_tls_address if session.is_tls else it.grpc_address for it in members]))
        error = Moved(
            f"{slot} is a slot of shard {owner}, and Watch is not relayed; ask {nodes or 'one of its nodes'}. "
            "A client package needs permission for INFO to go to an address that it was not given"
        )
        error.metadata = {"nodes": nodes} if nodes else {}
        raise error

    def _slot_has_moved(self, index: int) -> Compacted:
        text = "the slot of these keys has moved to another shard; watch again from now, and then read the keys"
        return Compacted(self._index_base() + index + 1, text)

    def _of_another_log(self) -> Compacted:
        text = "the position is not in this log, as after a restore; watch again from now, and then read the keys"
        return Compacted(self._index_base() + self._machine.index + 1, text)

    def _refusal(self, name: bytes, scope: Scope) -> RedanError | None:
        """Return why a user may not read the whole key range, or None."""
        user = self._backend.this_node.permissions.find(name)
        assert user is not None, "a call has outlived its user"
        found = range_denial(user, "get", scope.first, scope.end or b"")
        return None if found is None else found.error(name)

    def _check_node(self) -> None:
        """Raise if this node has diverged or is cut off."""
        if self._status.is_cut_off:
            raise CutOff
        if (refusal := self._divergence.refusal) is not None:
            raise type(refusal)

    def _wake_all(self) -> None:
        """Wake all clients, so that the check before each response ends them."""
        for watcher in self._callers:
            watcher.needs_check = True
            watcher.wake()

    def _slots_moved(self, slots: Sequence[int]) -> None:
        self._moved |= dict.fromkeys([*slots, None], self._machine.index)
        moved = {*slots, None}
        for watcher in self._callers:
            if _slot_of(watcher.feed.scope) in moved:
                watcher.needs_check = True
                watcher.wake()

    def _check_not_moved(self, scope: Scope, start: Position) -> None:
        """Raise Compacted if some changes since a position may be in the log of another shard."""
        if self._moved and start[0] <= (index := self._moved.get(_slot_of(scope), -1)):
            raise self._slot_has_moved(index)

    async def _enable_history(self, session: ApiSession) -> None:
        """Make every node record changes from now on, unless they already do."""
        if self._is_history_enabled():
            return
        [reply] = await session.run([[WATCH]])
        succeeded(reply)
        for _ in range(POLLS_MAX):
            if self._is_history_enabled():
                return
            await sleep(POLL_SECONDS)
        raise Loading("this node is far behind the leader")

    async def _reach(self, session: ApiSession, start: Position) -> None:
        """Wait until this node has applied the log up to ``start``. Raise RequestError if the log is shorter."""
        name = token_bytes(NAME_BYTES)
        # A barrier: once this entry is applied here, so is everything that was committed before it.
        [reply] = await session.run([[ONCE, name, WATCH]])
        succeeded(reply)
        for _ in range(POLLS_MAX):
            if start <= self._now:
                return
            if self._machine.request_ids.knows(name):
                if self._backend.index_offset:
                    raise self._of_another_log()
                raise NotReached(f"the log has {self._machine.index} entries, so it has no entry {start[0]}")
            await sleep(POLL_SECONDS)
        raise Loading("this node is far behind the leader")

    def _is_history_enabled(self) -> bool:
        """Return whether changes are being recorded, and will be at least until this node's next renewal."""
        watched_ms = self._machine.notifications.table.watched_ms
        return watched_ms > self._machine.clock.stamp_ms - RENEWED_SECONDS * 1000

    def _check(self, watcher: Watcher) -> None:
        """Raise Compacted if the history no longer reaches back to the client's position."""
        if watcher.next < self._history.first:
            raise Compacted(self._index_base() + self._history.first_index)

    async def _next(self, watcher: Watcher, pause_seconds: float) -> FeedResponse:
        """Return the next response; an empty one after ``pause_seconds`` without changes or if a check is due."""
        while not watcher.waiting:
            if watcher.needs_check:
                watcher.needs_check = False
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
                # A progress notification. During a round, changes after `_settled` may still be on their way.
                watcher.next = max(watcher.next, self._settled if self._is_busy else self._now)
                return self._packet(Draft(watcher.next))
        return watcher.take()

    async def _catch_up(self, watcher: Watcher) -> None:
        """Queue part of the history for a client that is catching up; at the end it goes live. Raise Compacted."""
        self._readers += 1
        try:
            async with self._reading:
                self._check(watcher)
                for _ in range(READ_ITERATIONS_MAX):
                    self._read(watcher)
                    await sleep(0)
                    # If the history has moved past the client, return, so that its queue is sent before COMPACTED.
                    if watcher.is_live or watcher.bytes_waiting >= READ_BYTES or watcher.next < self._history.first:
                        return
        finally:
            self._readers -= 1
            if not self._readers:
                self._shared, self._shared_bytes = {}, 0

    def _read(self, watcher: Watcher) -> None:
        """Queue the cached responses that continue from a client's position, then one more from the history."""
        while (packet := self._shared.get((watcher.feed, watcher.next))) is not None:
            watcher.give(packet)
            if watcher.bytes_waiting >= READ_BYTES:
                return
        changes = self._history.since(watcher.next, CHANGES_TOGETHER)
        if matching := watcher.feed.scope.among(changes):
            draft = Draft(watcher.next)
            matching = draft.fill(matching, watcher.feed)
            if not matching:
                # Every matching change fitted, so the response also covers the changes that did not match.
                draft.end = changes[-1].behind
            packet = self._packet(draft)
            watcher.give(packet)
            # Do not cache a short response from the end of the history: each later client would need an extra one.
            if (matching or len(changes) == CHANGES_TOGETHER) and self._shared_bytes < SHARED_BYTES_MAX:
                self._shared[watcher.feed, packet.start] = packet
                self._shared_bytes += len(packet.encoded)
        if matching:
            # The response was full; the next call continues after it.
            return
        if len(changes) == CHANGES_TOGETHER:
            watcher.next = changes[-1].behind
        else:
            watcher.is_live = True
            watcher.next = max(watcher.next, self._now)

    # -- distributing live changes ------------------------------------------------------------------------------------

    def _join(self, scope: Scope, start: Position, *, with_previous: bool) -> Watcher:
        if not self._feeds:
            self._distributed = self._now
            self._history.on_change = self._changed
        if self._renewal is None:
            self._renewal = self._loop.call_later(RENEWED_SECONDS, self._renew)
        return self._feeds.join(scope, start, with_previous=with_previous)

    def _changed(self) -> None:
        """Schedule distribution. Called while an entry is being applied, or when the history has been reset."""
        if not self._is_busy and self._feeds:
            self._is_busy = True
            self._loop.call_soon(self._distribute)

    def _distribute(self) -> None:
        """Distribute new changes to their feeds, a slice per event-loop iteration, then start a round."""
        if self._distributed < self._history.first:
            # Changes were lost: an entry was larger than the history, or the state was replaced.
            self._drafts = {}
            for watcher in self._callers:
                watcher.fall_behind()
            self._distributed = self._now
        changes, rest = self._history.among(self._distributed, CHANGES_TOGETHER, self._feeds.scopes)
        for feed, matching in self._feeds.concerned(changes).items():
            add_to(self._drafts.setdefault(feed, []), matching, feed)
        self._distributed = self._now if rest is None else rest
        if self._feeds and rest is not None:
            self._loop.call_soon(self._distribute)
        elif self._feeds and self._drafts:
            self._begin_round()
        else:
            # Nothing to send: go idle until the next change.
            self._drafts = {}
            self._is_busy = False
            self._history.on_change = self._changed

    def _begin_round(self) -> None:
        drafts, self._drafts = self._drafts, {}
        given: list[tuple[Watcher, FeedResponse]] = []
        for feed, matching in drafts.items():
            matching[-1].end = self._distributed
            given += [(watcher, packet) for packet in map(self._packet, matching) for watcher in feed.watchers]
        self._given = iter(given)
        watchers = sum([len(feed.watchers) for feed in drafts])
        self._next_round_s = self._loop.time() + max(ROUND_SECONDS_MIN, watchers * SECONDS_PER_WATCHER)
        self._give(self._distributed)

    def _give(self, end: Position) -> None:
        """Queue the next slice of a round's responses for their clients."""
        some = list(islice(self._given, SENT_TOGETHER))
        for watcher, packet in some:
            if not watcher.is_live or watcher.next >= packet.end:
                # The client gets these changes from the history, or already has them.
                continue
            if watcher.bytes_waiting > BYTES_WAITING_MAX:
                # A slow client must not accumulate responses; it will read the history at its own pace.
                watcher.fall_behind()
            elif watcher.next <= packet.start:
                watcher.give(packet)
            else:
                self._give_rest(watcher, packet)
        if len(some) == SENT_TOGETHER:
            self._loop.call_soon(self._give, end)
        else:
            self._settled = end
            self._loop.call_later(max(0.0, self._next_round_s - self._loop.time()), self._distribute)

    def _give_rest(self, watcher: Watcher, packet: FeedResponse) -> None:
        """Queue the remainder of a response for a client whose position is inside it."""
        if watcher.next < self._history.first:
            watcher.fall_behind()
            return
        changes = watcher.feed.scope.among(self._history.between(watcher.next, packet.end))
        if changes:
            draft = Draft(watcher.next)
            rest = draft.fill(changes, watcher.feed)
            assert not rest, "a part of a response fits into one"
            draft.end = packet.end
            watcher.give(self._packet(draft))

    def _renew(self) -> None:
        """Record in the log that the change feed is still in use, so that nodes keep recording changes."""
        self._renewal = None
        if self._feeds:
            self._client.ask(0, [[WATCH]], lambda _replies: None)
            self._renewal = self._loop.call_later(RENEWED_SECONDS, self._renew)

    # -- responses ----------------------------------------------------------------------------------------------------

    def _packet(self, draft: Draft) -> FeedResponse:
        """Return a response with the changes of a draft."""
        place = kv_pb2.WatchPosition(index=self._index_base() + draft.end[0], place=draft.end[1])
        head = kv_pb2.WatchResponse(header=self._backend.header(), next=place).SerializeToString()
        return FeedResponse(b"".join([head, *draft.pieces]), draft.start, draft.end)


def _slot_of(scope: Scope) -> int | None:
    """Return the one slot of a feed's keys. A feed from before there were shards may have none."""
    return slot_of_range(scope.first, scope.end or b"")


def _pause_of(request: kv_pb2.WatchRequest) -> float:
    """Return the seconds without a change after which a progress notification is sent. Raise InvalidField."""
    if not request.HasField("progress_interval"):
        return PROGRESS_SECONDS
    milliseconds = ttl_ms(request.progress_interval, "progress_interval")
    if milliseconds not in PROGRESS_MS:
        raise InvalidField("progress_interval", f"must be between 100 ms and 1 hour, got {milliseconds} ms")
    return milliseconds / 1000

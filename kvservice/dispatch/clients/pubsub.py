"""This node's Pub/Sub subscribers, and the delivery of messages to them.

The node reports through the log how many of its clients subscribe to each channel or pattern (commands/pubsub).
SUBSCRIBE is answered when this node applies that entry, so the client receives every message after the entry and none
before it. If the entry cannot be committed now, the subscription takes effect and is answered anyway, and the count is
reported later.

Messages are collected while an entry is applied, and sent together after that entry's replies.

Guarantees: each subscriber receives messages in log order. With no subscribers, a message costs one lookup.
Leaves to the caller: holding the commands that a client sends after SUBSCRIBE (dispatch/node_commands).
Reference: Redis ``pubsub.c``.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from itertools import chain, groupby
from operator import itemgetter
from typing import Final

from kvservice.commands.pubsub import HEAR, HEAR_NOT
from kvservice.dispatch.internal_client import InternalClient
from kvservice.dispatch.leader.dead_nodes import DeadNodes
from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.keyspace.slots import slot_of
from kvservice.protocol.encoding import encode_command, encode_resp2, encode_resp3
from kvservice.protocol.glob import literal_start
from kvservice.protocol.name_indexes import PatternIndex
from kvservice.protocol.reply import ErrorReply, Pending, PushReply, Reply, Several
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.notifications import EVERY_KEY
from kvservice.state_machine.tables.shards import ShardTable
from kvservice.state_machine.tables.subscriptions import CHANNEL, PATTERN, SHARD, Subscriptions

RETRY_SECONDS: Final = 0.2
NAMES_MAX: Final = 1000
"""Channels and patterns per internal command."""
FILTERED_NAMES_MAX: Final = 64
"""With more subscribed names than this, publishing every keyspace notification is cheaper than filtering them."""
MESSAGE: Final = {CHANNEL: b"message", SHARD: b"smessage"}
WORDS: Final = {CHANNEL: b"subscribe", PATTERN: b"psubscribe", SHARD: b"ssubscribe"}
LEAVING_WORDS: Final = {CHANNEL: b"unsubscribe", PATTERN: b"punsubscribe", SHARD: b"sunsubscribe"}

Message = tuple[bytes, bytes, bytes]
"""The type of a channel (CHANNEL or SHARD), its name, and the payload."""


class Request:
    """A SUBSCRIBE or UNSUBSCRIBE, in any variant, that is not answered yet."""

    __slots__ = ("joins", "kind", "names", "number", "pending", "session")

    def __init__(self, session: Session, kind: bytes, names: Sequence[bytes], joins: bool) -> None:
        self.session = session
        self.kind = kind
        self.names = names
        self.joins = joins
        self.pending = Pending()
        self.number = 0
        """The sequence number of the report that includes this request; 0 until it is sent."""


class PubSub:
    """The subscriptions of this node's sessions."""

    def __init__(
        self, machine: Machine, status: ReplicaStatus, ids: UniqueIds, timers: Timers, internal: InternalClient
    ) -> None:
        self._ids = ids
        self._timers = timers
        self._internal = internal
        self._subscribers: dict[bytes, dict[Session, None]] = {}
        """The subscribers of each name. A name is prefixed with the letter of its type: CHANNEL, PATTERN or SHARD."""
        self._patterns: PatternIndex[dict[Session, None]] = PatternIndex()
        """The subscribers of each pattern, without the prefix."""
        self._counts: dict[bytes, int] = {}
        """How many clients each name will have once all requests are done."""
        self._changed: dict[bytes, None] = {}
        """Names whose current count has not been reported yet."""
        self._requests: dict[Session, list[Request]] = {}
        self._number = 0
        self._is_in_flight = False
        self._messages: list[Message] = []
        """Messages that wait for the end of their entry."""
        self.reserved: dict[bytes, bytes] = {}
        """Messages from clients are dropped on these channels if they contain this text (node/master_switches)."""
        self._dead_nodes = DeadNodes(status, ids, timers)
        self._table = table = machine.context.tables.of(Subscriptions)
        table.on_report = self._report_applied
        table.on_forgotten = self._forgotten
        table.on_taken = self._snapshot_installed
        self._shards = machine.tables.of(ShardTable)
        self._shards.on_change.append(self._leave_moved_channels)
        machine.context.publish = self.publish
        machine.notifications.subscribed_prefixes = self._subscribed_prefixes

    # -- subscribing --------------------------------------------------------------------------------------------------

    def subscribe(self, session: Session, kind: bytes, names: Sequence[bytes]) -> Pending:
        """Subscribe a session to channels or patterns."""
        return self._begin(Request(session, kind, names, joins=True))

    def unsubscribe(self, session: Session, kind: bytes, names: Sequence[bytes]) -> Reply | Pending:
        """Unsubscribe a session from channels or patterns, or from all of one type if none is named."""
        names = names or [name[1:] for name in session.subscribed_names if name.startswith(kind)]
        if not names:
            return PushReply([LEAVING_WORDS[kind], None, _count(session, kind)])
        return self._begin(Request(session, kind, names, joins=False))

    def unsubscribe_all(self, session: Session) -> None:
        """Drop all subscriptions of a session that has disconnected or sent RESET."""
        for request in self._requests.pop(session, ()):
            self._settle(request)
        if session.subscribed_names:
            for name in [*session.subscribed_names]:
                self._remove(session, name[:1], name[1:])
                self._change(name, -1)
            session.update_flags()
            self._report()

    def _leave_moved_channels(self) -> None:
        """Unsubscribe all clients from the shard channels whose slots this shard does not own, as Redis does."""
        if self._shards.owned is None:
            return
        for name in [name for name in self._subscribers if name.startswith(SHARD)]:
            if self._shards.owns(slot_of(name[1:])):
                continue
            self.send_messages()
            for session in [*self._subscribers.get(name, ())]:
                # A client that is unsubscribing itself is no longer counted, and gets its own reply.
                requests = self._requests.get(session, ())
                if any(not each.joins and each.kind == SHARD and name[1:] in each.names for each in requests):
                    continue
                self._remove(session, SHARD, name[1:])
                self._change(name, -1)
                session.update_flags()
                push = [PushReply([LEAVING_WORDS[SHARD], name[1:], _count(session, SHARD)])]
                session.push(encode_resp3(push) if session.protocol == 3 else encode_resp2(push))
        self._timers.soon(self._report)

    def _begin(self, request: Request) -> Pending:
        subscribed, kind = request.session.subscribed_names, request.kind
        changed = [name for name in dict.fromkeys(request.names) if (kind + name in subscribed) != request.joins]
        for name in changed:
            self._change(kind + name, 1 if request.joins else -1)
        self._requests.setdefault(request.session, []).append(request)
        if changed:
            self._report()
        else:
            self._answer(request)
        return request.pending

    def _change(self, name: bytes, change: int) -> None:
        count = self._counts[name] = self._counts.get(name, 0) + change
        if not count:
            del self._counts[name]
        self._changed[name] = None

    def _answer(self, request: Request) -> None:
        requests = self._requests[request.session]
        requests.remove(request)
        if not requests:
            del self._requests[request.session]
        request.pending.resolve(self._settle(request))
        # The slot may have left while the request was on its way through the log.
        if request.joins and request.kind == SHARD and not all(map(self._shards.owns, map(slot_of, request.names))):
            self._leave_moved_channels()

    def _settle(self, request: Request) -> Several:
        """Carry out a request and return its replies."""
        # Queued messages belong to the subscribers from before this change.
        self.send_messages()
        session, kind = request.session, request.kind
        replies = Several()
        for name in request.names:
            if request.joins:
                self._add(session, kind, name)
            else:
                self._remove(session, kind, name)
            word = WORDS[kind] if request.joins else LEAVING_WORDS[kind]
            replies.append(PushReply([word, name, _count(session, kind)]))
        session.update_flags()
        return replies

    def _add(self, session: Session, kind: bytes, name: bytes) -> None:
        if kind + name not in session.subscribed_names:
            session.subscribed_names[kind + name] = None
            session.shard_channel_count += kind == SHARD
            subscribers = self._subscribers.setdefault(kind + name, {})
            subscribers[session] = None
            if kind == PATTERN:
                self._patterns[name] = subscribers

    def _remove(self, session: Session, kind: bytes, name: bytes) -> None:
        if kind + name in session.subscribed_names:
            del session.subscribed_names[kind + name]
            session.shard_channel_count -= kind == SHARD
            subscribers = self._subscribers[kind + name]
            del subscribers[session]
            if not subscribers:
                del self._subscribers[kind + name]
                if kind == PATTERN:
                    del self._patterns[name]

    # -- reporting the counts ----------------------------------------------------------------------------------------

    def _report(self) -> None:
        """Report the changed counts through the log. Only one report is in flight at a time."""
        if self._is_in_flight or not self._changed:
            return
        self._is_in_flight = True
        changed, self._changed = self._changed, {}
        try:
            self._send_report(changed)
        except Exception:
            # After a bug, later subscribers must not wait for a report that was never sent.
            self._is_in_flight, self._changed = False, changed | self._changed
            raise

    def _send_report(self, changed: dict[bytes, None]) -> None:
        commands: list[Args] = []
        all_names = [*changed]
        for first in range(0, len(all_names), NAMES_MAX):
            self._number += 1
            names = all_names[first : first + NAMES_MAX]
            counts = [part for name in names for part in (name, b"%d" % self._counts.get(name, 0))]
            commands.append([HEAR, self._ids.incarnation, b"%d" % self._number, *counts])
        for request in chain.from_iterable(self._requests.values()):
            request.number = request.number or self._number
        self._internal.ask(0, commands, partial(self._reported, changed, self._number))

    def _reported(self, changed: dict[bytes, None], number: int, replies: list[Reply]) -> None:
        self._is_in_flight = False
        if not any(isinstance(reply, ErrorReply) for reply in replies):
            self._report()
            return
        self._changed = changed | self._changed
        self._answer_until(number)
        self._timers.after(RETRY_SECONDS, self._report)

    def _report_applied(self, incarnation: bytes, number: int) -> None:
        """Answer the requests that a report covers, as its entry is applied."""
        if self._requests and incarnation == self._ids.incarnation:
            self._answer_until(number)

    def _answer_until(self, number: int) -> None:
        for request in [each for each in chain.from_iterable(self._requests.values()) if 0 < each.number <= number]:
            self._answer(request)

    def _forgotten(self, incarnation: bytes) -> None:
        """Report all counts again if the cluster has dropped them because it considered this node dead."""
        if incarnation == self._ids.incarnation and self._counts:
            self._changed |= dict.fromkeys(self._counts)
            self._timers.soon(self._report)

    def _snapshot_installed(self) -> None:
        """Catch up with reports that were applied, or dropped, in entries which this node has skipped."""
        incarnation = self._ids.incarnation
        self._answer_until(self._table.numbers.get(incarnation, 0))
        if self._table.lives.get(incarnation, {}) != self._counts:
            self._forgotten(incarnation)

    def tidy(self) -> None:
        """Remove the subscriber counts of dead nodes from the replicated state."""
        if gone := self._dead_nodes.among(self._table.lives):
            self._internal.ask(0, [[HEAR_NOT, *(incarnation for incarnation, _ in gone)]], lambda _replies: None)

    # -- messages -----------------------------------------------------------------------------------------------------

    def publish(self, kind: bytes, channel: bytes, message: bytes) -> None:
        """Queue a message for this node's subscribers; hot."""
        if kind + channel in self._subscribers or (kind == CHANNEL and self._patterns):
            if channel in self.reserved and kind == CHANNEL and self.reserved[channel] in message:
                return
            if not self._messages:
                self._timers.soon(self.send_messages)
            self._messages.append((kind, channel, message))

    def announce(self, channel: bytes, message: bytes, is_tls: bool) -> None:
        """Send a message of this node, which is not in the log, to the subscribers that use TLS or to the others."""
        self.send_messages()
        audiences = [([b"message"], self._subscribers.get(CHANNEL + channel, {}))]
        audiences += [([b"pmessage", pattern], sessions) for pattern, sessions in self._patterns.matching(channel)]
        for head, sessions in audiences:
            _send([each for each in sessions if each.is_tls == is_tls], [[*head, channel, message]])

    def _subscribed_prefixes(self, head: bytes | None, channels: list[bytes]) -> tuple[bytes, ...]:
        """Return the prefixes of the keys whose notifications have a subscriber here (tables/notifications)."""
        if len(self._subscribers) > FILTERED_NAMES_MAX:
            return EVERY_KEY
        if any(CHANNEL + channel in self._subscribers or self._patterns.matching(channel) for channel in channels):
            return EVERY_KEY
        if head is None:
            return ()
        starts = [literal_start(pattern) for pattern in self._patterns]
        if any(map(head.startswith, starts)):
            return EVERY_KEY
        starts += [name[1:] for name in self._subscribers if name.startswith(CHANNEL)]
        return tuple(start[len(head) :] for start in starts if start.startswith(head))

    def send_messages(self) -> None:
        """Send the queued messages; hot."""
        messages, self._messages = self._messages, []
        for (kind, channel), group in groupby(messages, itemgetter(0, 1)):
            subscribers = self._subscribers.get(kind + channel, ())
            heads = [MESSAGE[kind], channel]
            patterns = self._patterns.matching(channel) if kind == CHANNEL else []
            if not patterns:
                _send(subscribers, [[*heads, message] for _, _, message in group])
                continue
            for _, _, message in group:
                _send(subscribers, [[*heads, message]])
                for pattern, its_subscribers in patterns:
                    _send(its_subscribers, [[b"pmessage", pattern, channel, message]])


def _count(session: Session, kind: bytes) -> int:
    """Return the subscription count in a SUBSCRIBE reply. Shard channels are counted apart from the others."""
    return session.shard_channel_count if kind == SHARD else len(session.subscribed_names) - session.shard_channel_count


def _send(subscribers: Iterable[Session], messages: list[list[bytes]]) -> None:
    """Send messages to some clients; each is encoded once for each protocol."""
    encoded = {2: b"", 3: b""}
    for session in tuple(subscribers):
        if session.is_closed:
            continue
        try:
            if not encoded[session.protocol]:
                arrays = map(encode_command, messages)
                pushes = (b">" + array[1:] for array in arrays)
                encoded[session.protocol] = b"".join(pushes if session.protocol == 3 else arrays)
            session.push(encoded[session.protocol])
        except Exception as error:
            session.reply_failed(error)

"""This node's Pub/Sub subscribers, and the delivery of messages to them.

The node reports through the log how many of its clients subscribe to each channel or pattern (commands/pubsub). A
subscription takes effect when this node applies that entry, so the client receives every message after the entry and
none before it. If the entry cannot be committed now, the subscription takes effect and is answered anyway, and the
count is reported later.

A request changes the session and the counts at once. Its report takes one of two ways:

    alone           the client is held, and the node sends one report for all such requests
    in a pipeline   the report stands in the client's call, between the commands before and after it. Messages for
                    the client are then held back until the replies that precede them have been delivered

Messages are collected while an entry is applied, and sent together after that entry's replies (clients/messages).

Guarantees: each subscriber receives messages in log order. With no subscribers, a message costs one lookup. A
subscriber is disconnected if the cluster has stopped counting it, or if its node skips entries to install a snapshot.
Leaves to the caller: holding the commands that follow a request that is sent alone (dispatch/node_commands).
Reference: Redis ``pubsub.c``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import chain
from typing import Final, NamedTuple

from kvservice.commands.pubsub import HEAR, HEAR_NOT
from kvservice.dispatch.admission.rules import ANSWERED, answered
from kvservice.dispatch.clients.deferred import Deferred
from kvservice.dispatch.clients.messages import HEADS, PATTERN_HEAD, Messages, with_string
from kvservice.dispatch.internal_client import InternalClient
from kvservice.dispatch.leader.dead_nodes import GONE_SECONDS, DeadNodes
from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.keyspace.slots import slot_of
from kvservice.node.master_switches import MessageFor
from kvservice.protocol.encoding import encode_resp2, encode_resp3
from kvservice.protocol.name_indexes import PatternIndex
from kvservice.protocol.reply import ErrorReply, Pending, PushReply, Reply, Several
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.settings.config import Config
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.shards import ShardTable
from kvservice.state_machine.tables.subscriptions import CHANNEL, PATTERN, SHARD, Subscriptions

RETRY_SECONDS: Final = 0.2
NAMES_MAX: Final = 1000
"""Channels and patterns per internal command."""
WORDS: Final = {CHANNEL: b"subscribe", PATTERN: b"psubscribe", SHARD: b"ssubscribe"}
LEAVING_WORDS: Final = {CHANNEL: b"unsubscribe", PATTERN: b"punsubscribe", SHARD: b"sunsubscribe"}
SUBSCRIBING: Final = {
    word.decode(): (kind, words is WORDS) for words in (WORDS, LEAVING_WORDS) for kind, word in words.items()
}
"""By the name of each command: the type of the names that it takes, and whether it subscribes."""
UNCOUNTED_AFTER_MS: Final = 5000
"""How long the subscribers of a silent node are counted if nodes never close their clients (cut_off_after_ms = 0)."""


class Request:
    """A SUBSCRIBE or UNSUBSCRIBE, in any variant, that is not answered yet."""

    __slots__ = (
        "changed", "is_reported", "is_settled", "joins", "kind", "messages", "pending", "replies", "session",
        "stays_subscribed",
    )  # fmt: skip

    def __init__(self, session: Session, kind: bytes, joins: bool) -> None:
        self.session = session
        self.kind = kind
        self.joins = joins
        self.changed: list[bytes] = []
        """The names that it adds to the session or removes from it, with their prefix."""
        self.replies = Several()
        self.stays_subscribed = False
        """Whether the session has any subscription after it."""
        self.pending: Pending | None = None
        """Takes the replies if the request is sent alone."""
        self.is_settled = False
        """Whether it has taken effect on the delivery of messages."""
        self.is_reported = False
        """Whether the cluster has its counts, or they cannot be reported now."""
        self.messages: Sequence[bytes] = ()
        """The encoded messages that go before its replies."""


class Report(NamedTuple):
    """A report that this node has not applied yet."""

    names: Iterable[bytes]
    requests: list[Request]


class HeldMessages(list[bytes]):
    """Encoded messages for a client, which must follow the replies to its requests that have taken effect."""

    size_bytes = 0
    """Their size, and that of the messages which unanswered requests have taken from here."""


class PubSub:
    """The subscriptions of this node's sessions."""

    def __init__(
        self,
        config: Config,
        machine: Machine,
        status: ReplicaStatus,
        ids: UniqueIds,
        timers: Timers,
        internal: InternalClient,
    ) -> None:
        self._config = config
        self._machine = machine
        self._ids = ids
        self._timers = timers
        self._internal = internal
        self._report_spec = machine.table.spec_for([HEAR, b"", b""])
        self._subscribers: dict[bytes, dict[Session, None]] = {}
        """The subscribers of each name. A name is prefixed with the letter of its type: CHANNEL, PATTERN or SHARD."""
        self._patterns: PatternIndex[dict[Session, None]] = PatternIndex()
        """The subscribers of each pattern, without the prefix."""
        self._counts: dict[bytes, int] = {}
        """How many clients each name will have once all requests are done."""
        self._changed: dict[bytes, None] = {}
        """Names whose current count has not been reported yet."""
        self._requests: dict[Session, deque[Request]] = {}
        """The unanswered requests of each session, in order."""
        self._unsettled: dict[Session, deque[Request]] = {}
        """The last of them, which have not taken effect yet."""
        self._unreported: list[Request] = []
        """The requests that wait for the node's next report."""
        self._reports: dict[int, Report] = {}
        """By sequence number."""
        self._number = 0
        self._is_in_flight = False
        self._is_retry_due = False
        self._held: dict[Session, HeldMessages] = {}
        self.reserved: dict[bytes, bytes] = {}
        """Messages from clients are dropped on these channels if they contain this text (node/master_switches)."""
        messages = Messages(self._subscribers, self._patterns, self.reserved, self._send, timers.soon)
        self.publish = messages.publish
        self.send_messages = messages.flush
        self._dead_nodes = DeadNodes(status, ids, timers)
        self._table = table = machine.context.tables.of(Subscriptions)
        table.on_report = self._report_applied
        table.on_forgotten = self._forgotten
        table.on_taken = self._snapshot_installed
        status.on_entries_skipped.append(self._entries_skipped)
        self._shards = machine.tables.of(ShardTable)
        self._shards.on_change.append(self._leave_moved_channels)
        machine.context.publish = self.publish
        machine.notifications.subscribed = self._subscribers

    # -- subscribing --------------------------------------------------------------------------------------------------

    def subscribe(self, session: Session, kind: bytes, names: Sequence[bytes]) -> Pending:
        """Subscribe a session to channels or patterns."""
        return self._send_alone(self._begin(session, kind, names, joins=True))

    def unsubscribe(self, session: Session, kind: bytes, names: Sequence[bytes]) -> Pending:
        """Unsubscribe a session from channels or patterns, or from all of one type if none is named."""
        return self._send_alone(self._begin(session, kind, names, joins=False))

    def is_changing(self, session: Session) -> bool:
        """Return whether a session has a request that is not answered yet."""
        return session in self._requests

    def may_join_call(self, session: Session, spec: CommandSpec, args: Args) -> bool:
        """Return whether one of the commands in ``SUBSCRIBING`` needs no more than one report, and cannot fail."""
        if spec.name == "ssubscribe" and self._shards.owned is not None:
            slots = set(map(slot_of, args[1:]))
            if len(slots) > 1 or not self._shards.owns(slots.pop()):
                return False
        count = len(args) - 1 or len(session.subscribed_names)
        return count <= NAMES_MAX

    def join_call(self, session: Session, spec: CommandSpec, args: Args) -> tuple[CommandSpec, Args]:
        """Begin such a command, and return what stands for it in the session's call."""
        kind, joins = SUBSCRIBING[spec.name]
        request = self._begin(session, kind, args[1:], joins=joins)
        if not request.changed:
            return ANSWERED, answered(request.replies)
        self._queue(request)
        session.deferred += 1
        command = self._report_of(request.changed)
        self._reports[self._number] = Report(request.changed, [request])
        return self._report_spec, Deferred(command, partial(self._complete, request, self._number))

    def unsubscribe_all(self, session: Session) -> None:
        """Drop all subscriptions of a session that has disconnected or sent RESET."""
        self._held.pop(session, None)
        self._unsettled.pop(session, None)
        for request in self._requests.pop(session, ()):
            request.is_settled = True
            for name in request.changed:
                self._remove(session, name)
                self._changed[name] = None
        for name in [*session.subscribed_names]:
            self._change(session, name, joins=False)
            self._remove(session, name)
            self._changed[name] = None
        if session.deferred:
            # Nothing is going to complete its requests.
            for number in [number for number, report in self._reports.items() if _is_only_for(report, session)]:
                self._changed |= dict.fromkeys(self._reports.pop(number).names)
        if session.expects_messages or session.is_in_subscriber_mode:
            session.expects_messages = False
            session.update_flags()
        if not self._is_retry_due:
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
                # The replies to its requests have counts that include the channel. This is called again after them.
                if session in self._requests:
                    continue
                self._change(session, name, joins=False)
                self._remove(session, name)
                self._changed[name] = None
                session.expects_messages = bool(session.subscribed_names)
                session.update_flags()
                push = [PushReply([LEAVING_WORDS[SHARD], name[1:], _count(session, SHARD)])]
                self._push(session, encode_resp3(push) if session.protocol == 3 else encode_resp2(push))
        self._timers.soon(self._report)

    def _begin(self, session: Session, kind: bytes, names: Sequence[bytes], *, joins: bool) -> Request:
        """Change the session and the counts, and make the replies."""
        request = Request(session, kind, joins)
        word = WORDS[kind] if joins else LEAVING_WORDS[kind]
        for name in names or [name[1:] for name in session.subscribed_names if name.startswith(kind)]:
            if (kind + name in session.subscribed_names) != joins:
                self._change(session, kind + name, joins=joins)
                request.changed.append(kind + name)
            request.replies.append(PushReply([word, name, _count(session, kind)]))
        if not request.replies:
            request.replies.append(PushReply([word, None, _count(session, kind)]))
        request.stays_subscribed = bool(session.subscribed_names)
        session.update_flags()
        return request

    def _change(self, session: Session, name: bytes, *, joins: bool) -> None:
        change = 1 if joins else -1
        if joins:
            session.subscribed_names[name] = None
        else:
            del session.subscribed_names[name]
        session.pattern_count += change * name.startswith(PATTERN)
        session.shard_channel_count += change * name.startswith(SHARD)
        count = self._counts[name] = self._counts.get(name, 0) + change
        if not count:
            del self._counts[name]

    def _queue(self, request: Request) -> None:
        for queues in (self._requests, self._unsettled):
            queues.setdefault(request.session, deque()).append(request)

    def _send_alone(self, request: Request) -> Pending:
        pending = request.pending = Pending()
        if request.changed:
            self._queue(request)
            self._report_later(Report(request.changed, [request]))
            self._report()
        else:
            self.send_messages()
            pending.resolve(request.replies)
        return pending

    def _settle(self, request: Request) -> None:
        """Let a request take effect on the delivery of messages."""
        session = request.session
        held = None if request.pending is not None else self._held.setdefault(session, HeldMessages())
        # Queued messages belong to the subscribers from before this change.
        self.send_messages()
        if held:
            request.messages = [*held]
            held.clear()
        if request.is_settled:
            # Sending has closed the session.
            return
        request.is_settled = True
        self._unsettled[session].popleft()
        for name in request.changed:
            if request.joins:
                self._add(session, name)
            else:
                self._remove(session, name)

    def _settle_in_order(self, request: Request) -> None:
        """Settle a request, after the earlier ones of its session, whose reports have failed or were skipped."""
        while not request.is_settled:
            self._settle(self._unsettled[request.session][0])

    def _complete(self, request: Request, number: int, reply: Reply) -> bool:
        """Answer a request in a pipeline, given the reply to its report; return False if it is too early for that."""
        if isinstance(reply, ErrorReply):
            self._failed(number)
        # The leader's reply to a forwarded call can arrive before this node has applied the entry.
        if not request.is_reported:
            return False
        session = request.session
        for encoded in request.messages:
            session.push(encoded)
        if (held := self._held.get(session)) is not None:
            held.size_bytes -= sum(map(len, request.messages))
        session.deliver([request.replies])
        self._answered(request)
        return True

    def _answered(self, request: Request) -> None:
        session = request.session
        if (requests := self._requests.get(session)) is None:
            return
        session.expects_messages = requests.popleft().stays_subscribed
        if request.pending is None and not (requests and requests[0].is_settled):
            # The replies to the commands after the request go first.
            self._timers.soon(partial(self._release_messages, session))
        if not requests:
            del self._requests[session], self._unsettled[session]
            # A slot may have left while the requests were on their way through the log.
            if session.shard_channel_count and self._shards.lacks_slots:
                names = [name[1:] for name in session.subscribed_names if name.startswith(SHARD)]
                if not all(map(self._shards.owns, map(slot_of, names))):
                    self._leave_moved_channels()

    def _add(self, session: Session, name: bytes) -> None:
        subscribers = self._subscribers.setdefault(name, {})
        subscribers[session] = None
        if name.startswith(PATTERN):
            self._patterns[name[1:]] = subscribers

    def _remove(self, session: Session, name: bytes) -> None:
        subscribers = self._subscribers.get(name, {})
        if session in subscribers:
            del subscribers[session]
            if not subscribers:
                del self._subscribers[name]
                if name.startswith(PATTERN):
                    del self._patterns[name[1:]]

    # -- reporting the counts ----------------------------------------------------------------------------------------

    def _report_of(self, names: Sequence[bytes]) -> Args:
        """Return a command with the current counts of some names, and the next sequence number."""
        self._number += 1
        counts = [part for name in names for part in (name, b"%d" % self._counts.get(name, 0))]
        return [HEAR, self._ids.incarnation, b"%d" % self._number, *counts]

    def _report_later(self, report: Report) -> None:
        self._changed |= dict.fromkeys(report.names)
        self._unreported += report.requests

    def _report(self) -> None:
        """Report the changed counts through the log. Only one such report is in flight at a time."""
        if self._is_in_flight or not self._changed:
            return
        self._is_in_flight = True
        report, self._changed, self._unreported = Report(self._changed, self._unreported), {}, []
        try:
            self._send_report(report)
        except Exception:
            # After a bug, later subscribers must not wait for a report that was never sent.
            self._is_in_flight = False
            self._report_later(report)
            raise

    def _send_report(self, report: Report) -> None:
        names = [*report.names]
        commands = [self._report_of(names[first : first + NAMES_MAX]) for first in range(0, len(names), NAMES_MAX)]
        self._reports[self._number] = report
        self._internal.ask(0, commands, partial(self._reported, report, self._number))

    def _reported(self, report: Report, number: int, replies: list[Reply]) -> None:
        self._is_in_flight = False
        if any(isinstance(reply, ErrorReply) for reply in replies):
            # Its last command may have been applied without the others.
            self._reports.setdefault(number, Report(report.names, []))
            self._failed(number)
        else:
            self._report()

    def _failed(self, number: int) -> None:
        """Let the requests of a report go on without it, and report its counts later."""
        if (report := self._reports.pop(number, None)) is None:
            return
        self._changed |= dict.fromkeys(report.names)
        self._done(report)
        if not self._is_retry_due:
            self._is_retry_due = True
            self._timers.after(RETRY_SECONDS, self._retry)

    def _retry(self) -> None:
        self._is_retry_due = False
        self._report()

    def _report_applied(self, incarnation: bytes, number: int) -> None:
        """Let the requests that a report covers take effect, as its entry is applied."""
        if incarnation != self._ids.incarnation or (report := self._reports.pop(number, None)) is None:
            return
        if self._table.numbers[incarnation] == number:
            self._done(report)
            return
        # A later report has overtaken this one, so the table has ignored it. The replies wait until it is repeated.
        for request in report.requests:
            if request.pending is None:
                self._settle_in_order(request)
        self._report_later(report)
        self._timers.soon(self._report)

    def _done(self, report: Report) -> None:
        for request in report.requests:
            self._settle_in_order(request)
            request.is_reported = True
            if request.pending is not None:
                request.pending.resolve(request.replies)
                self._answered(request)

    def _forgotten(self, incarnation: bytes) -> None:
        """Disconnect all subscribers if the cluster has dropped their counts because it considered this node dead."""
        if incarnation == self._ids.incarnation:
            self._disconnect(self._subscribers)

    def _entries_skipped(self) -> None:
        """Disconnect all subscribers, because nothing else tells them that they may have missed messages.

        That includes clients with unanswered requests, whose reports may be among the skipped entries.
        """
        self.send_messages()
        self._close(dict.fromkeys(chain(*self._subscribers.values(), self._requests)))

    def other_shard_skipped(self) -> None:
        """Disconnect the subscribers who may have missed messages that were published in another shard."""
        self.send_messages()
        audiences = [sessions for name, sessions in self._subscribers.items() if not name.startswith(SHARD)]
        self._close(dict.fromkeys(chain(*audiences)))

    def _disconnect(self, names: Iterable[bytes]) -> None:
        """Close the subscribers of some names. Other clients may have acted on their absence, as by taking a lock."""
        sessions = dict.fromkeys(chain.from_iterable(self._subscribers[name] for name in names))
        self._changed |= dict.fromkeys(self._counts)
        # Not at once, because an entry is being applied.
        self._timers.soon(partial(self._close, sessions))

    def _close(self, sessions: Iterable[Session]) -> None:
        for session in sessions:
            session.close(after_replies=False)
            self.unsubscribe_all(session)
        self._report()

    def _snapshot_installed(self) -> None:
        """Catch up with reports that were applied, or dropped, in entries which this node has skipped."""
        incarnation = self._ids.incarnation
        counted = self._table.lives.get(incarnation, {})
        reports, self._reports = self._reports, {}
        unreported = {*self._changed, *chain.from_iterable(report.names for report in reports.values())}
        if counted != self._counts:
            self._changed |= dict.fromkeys(counted)
            self._disconnect([name for name in self._subscribers if name not in counted and name not in unreported])
        for number, report in reports.items():
            # Without a number, the node was forgotten, and it is not known which of its reports came before that.
            if number <= self._table.numbers.get(incarnation, number):
                self._done(report)
            else:
                self._reports[number] = report

    def tidy(self) -> None:
        """Remove the subscriber counts of dead nodes from the replicated state."""
        config = self._config
        # A node that is cut off gives up its leader within two election timeouts, and later closes its subscribers.
        closed_ms = config.closes_clients_after_ms or UNCOUNTED_AFTER_MS
        gone_s = (closed_ms + 2 * config.election_timeout_ms) / 1000 + GONE_SECONDS
        if gone := self._dead_nodes.among(self._table.lives, gone_s):
            self._internal.ask(0, [[HEAR_NOT, *(incarnation for incarnation, _ in gone)]], lambda _replies: None)

    # -- messages -----------------------------------------------------------------------------------------------------

    def announce(self, channel: bytes, message_for: MessageFor) -> None:
        """Send messages of this node, which are not in the log and can differ between subscribers."""
        self.send_messages()
        audiences = [(HEADS[CHANNEL], channel, self._subscribers.get(CHANNEL + channel, {}))]
        for pattern, sessions in self._patterns.matching(channel):
            audiences.append((with_string(PATTERN_HEAD, pattern), pattern, sessions))
        for head, subscription, sessions in audiences:
            for session in [*sessions]:
                if (message := message_for(session, subscription)) is not None:
                    self._send([session], [with_string(with_string(head, channel), message)])

    def _send(self, subscribers: Iterable[Session], arrays: list[bytes]) -> None:
        """Send messages to some clients. They are RESP without the first byte, which depends on the protocol."""
        encoded = {2: b"", 3: b""}
        for session in tuple(subscribers):
            if session.is_closed:
                continue
            try:
                if not encoded[session.protocol]:
                    encoded[session.protocol] = (b">" if session.protocol == 3 else b"*").join([b"", *arrays])
                if self._held:
                    self._push(session, encoded[session.protocol])
                else:
                    session.push(encoded[session.protocol])
            except Exception as error:
                session.reply_failed(error)

    def _push(self, session: Session, encoded: bytes) -> None:
        if (held := self._held.get(session)) is None:
            session.push(encoded)
        elif held.size_bytes > self._config.output_buffer_bytes_max:
            session.close(after_replies=False)
        else:
            held.append(encoded)
            held.size_bytes += len(encoded)

    def _release_messages(self, session: Session) -> None:
        """Send the messages that were held back for a session, unless another of its requests has taken effect."""
        requests = self._requests.get(session)
        if not (requests and requests[0].is_settled):
            for encoded in self._held.pop(session, ()):
                session.push(encoded)


def _count(session: Session, kind: bytes) -> int:
    """Return the subscription count in a SUBSCRIBE reply. Shard channels are counted apart from the others."""
    return session.shard_channel_count if kind == SHARD else len(session.subscribed_names) - session.shard_channel_count


def _is_only_for(report: Report, session: Session) -> bool:
    return len(report.requests) == 1 and report.requests[0].session is session

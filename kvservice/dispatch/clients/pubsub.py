"""This node's subscribers: what they subscribe to, and the messages that they get.

The log tells the cluster how many clients of this node each name has (commands/pubsub). A client is answered when this
node applies that entry: it hears every message behind it, and none before. If the log cannot take it now, the client is
answered all the same, for it hears from that moment on; the others learn its count later.

Messages wait until the callers of their entry have their replies, then leave together.

Guarantees: each subscriber gets messages in the order of the log. Without subscribers a message costs one look.
Leaves to the caller: holding back what a client sends behind SUBSCRIBE (dispatch/service).
Reference: Redis ``pubsub.c``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from kvservice.commands.base.glob import literal_start, matcher
from kvservice.commands.pubsub import HEAR, HEAR_NOT
from kvservice.dispatch.leader.dead_nodes import DeadNodes
from kvservice.protocol.encoding import encode_command
from kvservice.protocol.reply import ErrorReply, Pending, PushReply, Reply, Several
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args
from kvservice.state_machine.tables.notifications import EVERY_KEY
from kvservice.state_machine.tables.subscriptions import CHANNEL, PATTERN, SHARD, Subscriptions

if TYPE_CHECKING:
    from kvservice.dispatch.service import Service

RETRY_SECONDS: Final = 0.2
NAMES_MAX: Final = 1000
"""So many names one command of the log tells of."""
LOOKED_AT_MAX: Final = 64
"""Among more names than these it is quicker to tell every event than to find out who hears which."""
MESSAGE: Final = {CHANNEL: b"message", SHARD: b"smessage"}
WORDS: Final = {CHANNEL: b"subscribe", PATTERN: b"psubscribe", SHARD: b"ssubscribe"}
LEAVING_WORDS: Final = {CHANNEL: b"unsubscribe", PATTERN: b"punsubscribe", SHARD: b"sunsubscribe"}

Message = tuple[bytes, bytes, bytes]
"""Kind and name of a channel, and what was sent to it."""


class Request:
    """A client that subscribes or unsubscribes, and is not answered yet."""

    __slots__ = ("joins", "kind", "names", "number", "pending", "session")

    def __init__(self, session: Session, kind: bytes, names: Sequence[bytes], joins: bool) -> None:
        self.session = session
        self.kind = kind
        self.names = names
        self.joins = joins
        self.pending = Pending()
        self.number = 0
        """Of the command that tells the cluster; 0 before there is one."""


class PubSub:
    """Those of one node."""

    def __init__(self, service: Service, call_soon: Callable[[Callable[[], None]], object]) -> None:
        self._service = service
        self._call_soon = call_soon
        self._hearers: dict[bytes, dict[Session, None]] = {}
        """Who subscribes to a name, which has the letter of its kind in front."""
        self._patterns: dict[bytes, dict[Session, None]] = {}
        """The same of patterns, without the letter."""
        self._counts: dict[bytes, int] = {}
        """How many clients each name will have once all requests are done."""
        self._changed: dict[bytes, None] = {}
        """Names whose count the cluster does not know."""
        self._requests: deque[Request] = deque()
        self._number = 0
        self._is_asking = False
        self._messages: list[Message] = []
        """What waits for the end of its entry."""
        self._gone = DeadNodes(service)
        self._table = table = service.machine.context.tables.of(Subscriptions)
        table.on_heard = self._heard
        table.on_forgotten = self._forgotten
        table.on_taken = self._look_again
        service.machine.context.publish = self.tell
        service.machine.notifications.heard_keys = self._heard_keys

    # -- subscribing --------------------------------------------------------------------------------------------------

    def subscribe(self, session: Session, kind: bytes, names: Sequence[bytes]) -> Pending:
        """Let a client hear channels or patterns from now on."""
        return self._ask(Request(session, kind, names, joins=True))

    def unsubscribe(self, session: Session, kind: bytes, names: Sequence[bytes]) -> Reply | Pending:
        """Let a client hear channels or patterns no more; all of a kind if none is named."""
        names = names or [name[1:] for name in session.subscribed_names if name.startswith(kind)]
        if not names:
            return PushReply([LEAVING_WORDS[kind], None, _count(session, kind)])
        return self._ask(Request(session, kind, names, joins=False))

    def left(self, session: Session) -> None:
        """Let a client hear nothing any more that has gone or is made as new."""
        for request in [request for request in self._requests if request.session is session]:
            self._requests.remove(request)
            self._settle(request)
        if session.subscribed_names:
            for name in [*session.subscribed_names]:
                self._remove(session, name[:1], name[1:])
                self._change(name, -1)
            session.look_at_state()
            self._tell_cluster()

    def _ask(self, request: Request) -> Pending:
        heard, kind = request.session.subscribed_names, request.kind
        changed = [name for name in dict.fromkeys(request.names) if (kind + name in heard) != request.joins]
        for name in changed:
            self._change(kind + name, 1 if request.joins else -1)
        self._requests.append(request)
        if changed:
            self._tell_cluster()
        else:
            self._answer(request)
        return request.pending

    def _change(self, name: bytes, change: int) -> None:
        count = self._counts[name] = self._counts.get(name, 0) + change
        if not count:
            del self._counts[name]
        self._changed[name] = None

    def _answer(self, request: Request) -> None:
        self._requests.remove(request)
        request.pending.resolve(self._settle(request))

    def _settle(self, request: Request) -> Several:
        """Do what a client has asked for; return the replies."""
        # What was sent before is for those who heard then.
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
        session.look_at_state()
        return replies

    def _add(self, session: Session, kind: bytes, name: bytes) -> None:
        if kind + name not in session.subscribed_names:
            session.subscribed_names[kind + name] = None
            session.shards_heard += kind == SHARD
            hearers = self._hearers.setdefault(kind + name, {})
            hearers[session] = None
            if kind == PATTERN:
                self._patterns[name] = hearers

    def _remove(self, session: Session, kind: bytes, name: bytes) -> None:
        if kind + name in session.subscribed_names:
            del session.subscribed_names[kind + name]
            session.shards_heard -= kind == SHARD
            hearers = self._hearers[kind + name]
            del hearers[session]
            if not hearers:
                del self._hearers[kind + name]
                if kind == PATTERN:
                    del self._patterns[name]

    # -- telling the cluster ------------------------------------------------------------------------------------------

    def _tell_cluster(self) -> None:
        """Let the log have the counts that it does not know, unless it is being told already."""
        if self._is_asking or not self._changed:
            return
        self._is_asking = True
        changed, self._changed = self._changed, {}
        commands: list[Args] = []
        told = [*changed]
        for first in range(0, len(told), NAMES_MAX):
            self._number += 1
            names = told[first : first + NAMES_MAX]
            counts = [part for name in names for part in (name, b"%d" % self._counts.get(name, 0))]
            commands.append([HEAR, self._service.watching.life, b"%d" % self._number, *counts])
        for request in self._requests:
            request.number = request.number or self._number
        self._service.ask(0, commands, partial(self._told, changed, self._number))

    def _told(self, changed: dict[bytes, None], number: int, replies: list[Reply]) -> None:
        self._is_asking = False
        if not any(isinstance(reply, ErrorReply) for reply in replies):
            self._tell_cluster()
            return
        self._changed = changed | self._changed
        self._answer_until(number)
        self._service.after(RETRY_SECONDS, self._tell_cluster)

    def _heard(self, life: bytes, number: int) -> None:
        """Learn that an entry which is being applied has a command of a node."""
        if self._requests and life == self._service.watching.life:
            self._answer_until(number)

    def _answer_until(self, number: int) -> None:
        for request in [request for request in self._requests if 0 < request.number <= number]:
            self._answer(request)

    def _forgotten(self, life: bytes) -> None:
        """Tell the cluster anew if it took this node to be gone."""
        if life == self._service.watching.life and self._counts:
            self._changed |= dict.fromkeys(self._counts)
            self._call_soon(self._tell_cluster)

    def _look_again(self) -> None:
        """Learn that the state was replaced, and with it perhaps what would have answered some."""
        life = self._service.watching.life
        self._answer_until(self._table.numbers.get(life, 0))
        if self._table.lives.get(life, {}) != self._counts:
            self._forgotten(life)

    def tidy(self) -> None:
        """Let the log forget the clients of nodes that are gone."""
        if gone := self._gone.among(self._table.lives):
            self._service.ask(0, [[HEAR_NOT, *(life for life, _ in gone)]], lambda _replies: None)

    # -- messages -----------------------------------------------------------------------------------------------------

    def tell(self, kind: bytes, channel: bytes, message: bytes) -> None:
        """Take a message for this node's subscribers; hot."""
        if kind + channel in self._hearers or (self._patterns and kind == CHANNEL):
            if not self._messages:
                self._call_soon(self.send_messages)
            self._messages.append((kind, channel, message))

    def _heard_keys(self, head: bytes | None, channels: list[bytes]) -> tuple[bytes, ...]:
        """Do what ``News.heard_keys`` says."""
        if len(self._hearers) > LOOKED_AT_MAX:
            return EVERY_KEY
        if any(CHANNEL + channel in self._hearers or self._matching(channel) for channel in channels):
            return EVERY_KEY
        if head is None:
            return ()
        starts = [literal_start(pattern) for pattern in self._patterns]
        if any(map(head.startswith, starts)):
            return EVERY_KEY
        starts += [name[1:] for name in self._hearers if name.startswith(CHANNEL)]
        return tuple(start[len(head) :] for start in starts if start.startswith(head))

    def send_messages(self) -> None:
        """Send what has come since the last time; hot."""
        messages, self._messages = self._messages, []
        for (kind, channel), group in groupby(messages, itemgetter(0, 1)):
            hearers = self._hearers.get(kind + channel, ())
            heads = [MESSAGE[kind], channel]
            patterns = self._matching(channel) if kind == CHANNEL and self._patterns else []
            if not patterns:
                _send(hearers, [[*heads, message] for _, _, message in group])
                continue
            for _, _, message in group:
                _send(hearers, [[*heads, message]])
                for pattern in patterns:
                    _send(self._patterns.get(pattern, ()), [[b"pmessage", pattern, channel, message]])

    def _matching(self, channel: bytes) -> list[bytes]:
        return [pattern for pattern in self._patterns if matcher(pattern)(channel)]


def _count(session: Session, kind: bytes) -> int:
    """Return how many names a client hears, as SUBSCRIBE counts them: those of shards apart from the others."""
    return session.shards_heard if kind == SHARD else len(session.subscribed_names) - session.shards_heard


def _send(hearers: Iterable[Session], messages: list[list[bytes]]) -> None:
    """Send messages to some clients; each is encoded once for each protocol."""
    encoded = {2: b"", 3: b""}
    for session in tuple(hearers):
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

"""The owner's side of the relay: runs the requests that other shards' nodes, or this node itself, have routed here.

Each request gets a session of its own, which is forwarded, blocked and failed over like that of any local client. Only
a WATCH outlives its request. It needs a name of this node, so the names of a link's watches are translated. A name that
is unknown here, because the link has changed or the slot has moved, becomes one that no watch has, and EXEC then
returns null.

What a blocking command has popped is offered first, and sent only when the caller has accepted. If the link ends before
that, no client can have got it, so it is put back. The offer is in the log, so that it is also put back if
this node stops or dies. A woken move sends the same message, but runs only when the caller has accepted.

Guarantees: a request is answered once. A command is refused with Moved, together with all
others of its slot in the request, if this node's applied state lacks the slot. Nothing is held here. Replies that
would fill a link beyond half of the node's client memory, or cannot be encoded, are replaced by errors.
Leaves to the caller: admitting the commands, and sending them again (shards/relay).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from kvservice.commands.internal.transactions import EXEC, FIRST_WATCHES, WATCHES, with_watch
from kvservice.dispatch.clients.blocked import BlockedClients
from kvservice.dispatch.clients.watch import ClientWatches
from kvservice.dispatch.connections import Connections
from kvservice.dispatch.forwarding.replies_for_peers import affordable, encode_for_peer
from kvservice.dispatch.internal_client import OnReplies
from kvservice.dispatch.limits.pipeline_parts import PipelineParts
from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.errors import (
    Busy,
    Moved,
    OutcomeUnknownError,
    Overloaded,
    RedanError,
    RequestError,
    ShardUnreachable,
    Unblocked,
)
from kvservice.keyspace.slots import NO_SLOT
from kvservice.node.reply_memory import MEASURED_EVERY_BYTES
from kvservice.node.this_node import ThisNode
from kvservice.protocol.auditing import AuditEvent, encode_events
from kvservice.protocol.authors import decode_author
from kvservice.protocol.collecting_session import CollectingSession
from kvservice.protocol.ordering import has_failure
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.reply_size import size_of
from kvservice.protocol.session import Hold, Kind, Session
from kvservice.protocol.table import Args
from kvservice.shards import relay_messages as messages
from kvservice.shards.link import Link
from kvservice.shards.relay_messages import Action, Messages, Request
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.shards import ShardTable
from kvservice.state_machine.tables.users import UserTable

ENCODED_COPIES: Final = 2
"""The encoding of replies is copied into a message, and that into its pieces."""


def watch_of(args: Args) -> bytes:
    """Return the name of the watch that an admitted WATCH or EXEC refers to; empty for any other command."""
    return args[1] if args[0] in WATCHES or args[0].startswith(EXEC.writing) else b""


class RelayedSession(CollectingSession[OnReplies]):
    """The session of one request."""

    kind = Kind.PROXY
    taken_bytes = None

    def __init__(
        self,
        this_node: ThisNode,
        ids: UniqueIds,
        timers: Timers,
        blocked: BlockedClients,
        connections: Connections,
        request: Request,
    ) -> None:
        self._this_node = this_node
        self._timers = timers
        self._blocked = blocked
        self._connections = connections
        super().__init__(ids.next_session_id(), request.address, "", 0.0)
        self.caller: Session | None = None
        """The client's session, if that is on this node."""
        self.ask_caller: Callable[[], object] | None = None
        """Sends an offer to the client's node, if that is another one."""
        self.on_accepted: Callable[[], None] = lambda: None
        self.is_trusted = True
        self.db, self.protocol, self.is_stale = request.db, request.protocol, request.is_stale
        self.no_touch, self.skips_slow_log = request.no_touch, request.skips_slow_log
        self.due_s = timers.now() + request.seconds
        self.waited_s = request.waited_s
        self.is_ordered = request.is_ordered
        self._authors = request.authors
        this_node.permissions.represent(self, request.user)
        self.update_flags()
        if request.user:
            this_node.calls[self.id] = self

    def author_of(self, _args: Args | None, /) -> Session:
        """Return the client, as its node has described it."""
        if self.caller is not None:
            return self.caller.author_of(None)
        return decode_author(self._authors, 0, self, self._timers.now())

    def if_connected(self, then: Callable[[], None]) -> None:
        """Ask the client's node. If the client has left, that node has said so before it accepts."""
        if self.ask_caller is None:
            then()
        else:
            self.on_accepted = then
            self.ask_caller()

    def deliver(self, replies: list[Reply]) -> None:
        """Stop an ordered session at a temporary error."""
        if self.is_ordered and has_failure(replies):
            self.stop()
        super().deliver(replies)

    def complete(self, submission: OnReplies, replies: list[Reply]) -> None:
        """Pass on the replies."""
        self._release()
        submission(replies)

    def unblock(self) -> None:
        """End the wait of a request that blocks or is held. What has not been served is answered with Unblocked."""
        blocked = self._blocked
        if blocked.waits(self):
            blocked.unblock(self, by_error=True)
        elif self.awaited is not None and self.awaited.give_up is not None:
            self.awaited.give_up()
        elif self.backlog and (not self.has_begun or (Hold.PAUSE in self.holds and not self.pending)):
            self._end(ErrorReply(Unblocked()))

    def leave(self) -> None:
        """End the session of a client that has gone. What it pops from now on is put back."""
        self._end(ErrorReply(Unblocked()))

    def close(self, after_replies: bool = True) -> None:
        """End the session from outside, as for the client memory limit."""
        self._end(ErrorReply(OutcomeUnknownError("outcome: the owner of the slot has ended the command's session")))

    def _end(self, reply: Reply) -> None:
        if self.is_closed:
            return
        self.is_closed, self.due_s = True, 0.0
        self._release()
        self._connections.disconnected(self)
        for count, answered in self.waiting:
            answered([*self.collected, *[reply] * (count - len(self.collected))])

    def count_coming(self, size_bytes: int) -> None:
        """Account for part of a long reply. The client memory limit may close the session."""
        if not self.is_closed:
            self.coming_bytes += size_bytes
            self._this_node.replies.hold(self, self.coming_bytes)

    def evict(self) -> None:
        """Close the session because the node's client memory limit is exceeded."""
        self.close()

    def _release(self) -> None:
        self._this_node.calls.pop(self.id, None)
        if self.coming_bytes:
            self.coming_bytes = 0
            self._this_node.replies.hold(self, 0)


class _Caller:
    """What the node at the other end of a link has open here."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.sessions: dict[int, RelayedSession] = {}
        self.offered: dict[int, tuple[Request, Reply, bytes]] = {}
        """By number, the requests whose offer has not been accepted yet, each with the offer's name in the log."""
        self.watches: dict[bytes, bytes] = {}
        """This node's name for each of the caller's."""


class Relayed:
    """Runs requests on this node."""

    def __init__(
        self,
        machine: Machine,
        this_node: ThisNode,
        status: ReplicaStatus,
        ids: UniqueIds,
        timers: Timers,
        pipeline_parts: PipelineParts,
        blocked: BlockedClients,
        connections: Connections,
        watches: ClientWatches,
        received: Messages,
    ) -> None:
        self._machine = machine
        self._this_node = this_node
        self._status = status
        self._ids = ids
        self._timers = timers
        self._pipeline_parts = pipeline_parts
        self._blocked = blocked
        self._connections = connections
        self._watches = watches
        self._table = machine.tables.of(ShardTable)
        self._undelivered = blocked.undelivered
        self._callers: dict[Link, _Caller] = {}
        this_node.audit.send_back = self._send_back
        received.on(messages.REQUEST, self._request_received)
        received.on(messages.CONTROL, self._control_received)

    def run(self, request: Request, answered: OnReplies, begun: Callable[[RelayedSession], None]) -> None:
        """Run a request. ``begun`` gets its session before it can be answered, unless it is refused as a whole."""
        replies: list[Reply] = [*map(self._refusal, request.slots)]
        positions = [at for at, reply in enumerate(replies) if reply is None]
        if not positions:
            answered(replies)
            return

        def merge(found: list[Reply]) -> None:
            for at, reply in zip(positions, found, strict=True):
                replies[at] = reply
            answered(replies)

        session = RelayedSession(self._this_node, self._ids, self._timers, self._blocked, self._connections, request)
        session.waiting.append((len(positions), merge))
        begun(session)
        self._connections.submit(session, [request.commands[at] for at in positions], None)

    def _refusal(self, slot: int) -> ErrorReply | None:
        # Admission would wrap the node's refusal of a transaction in EXECABORT, which the caller could not retry.
        refusal, owned = self._status.refusal, self._table.owned
        if slot == NO_SLOT:
            return None
        if refusal is not None and not isinstance(refusal, Busy):
            return ErrorReply(refusal)
        # If the slot arrived between two commands, the second would run before the first is sent again.
        return None if owned is None or owned[slot] else ErrorReply(Moved(str(slot)))

    # -- requests of other nodes --------------------------------------------------------------------------------------

    def _request_received(self, link: Link, payload: bytes) -> None:
        request = messages.decode_request(payload)
        if not request.commands or not all(request.commands) or len(request.slots) != len(request.commands):
            raise ValueError("a request must have commands, and one slot for each of them")
        caller = self._callers.get(link)
        if caller is None:
            caller = self._callers[link] = _Caller(self._ids.next_session_id())
            link.on_closed.append(partial(self._link_closed, link))
        error = self._refusal_of_request(link, request)
        if error is not None:
            self._answer(link, request, {}, [ErrorReply(error)] * len(request.commands))
            return
        taken: dict[int, bytes] = {}
        for at, args in enumerate(request.commands):
            if watch_of(args):
                name = self._watch_name(caller, args)
                request.commands[at] = with_watch(args, name)
                if args[0] not in WATCHES and caller.watches.pop(args[1], b""):
                    taken[at] = name
        answered = partial(self._answer_or_offer, link, request, taken)

        def begun(session: RelayedSession) -> None:
            caller.sessions[request.number] = session
            session.offers_pops = True
            session.ask_caller = partial(link.send, messages.OFFER, messages.encode(request.number))
            session.relayed_over = caller.number

        self.run(request, answered, begun)

    def _send_back(self, event: AuditEvent) -> bool:
        """Send an audit event to its client's node; return False if the link has ended."""
        for link, caller in self._callers.items():
            if caller.number == event.relayed_over:
                link.send(messages.AUDIT, encode_events([event]))
                return True
        return False

    def _refusal_of_request(self, link: Link, request: Request) -> RedanError | None:
        if not 0 <= request.db < len(self._machine.databases):
            return RequestError(f"shard {self._table.number} has no database {request.db}")
        # A node that is cut off from its own leader still has links, and would serve a deleted user for ever.
        if request.acl_revision < self._machine.tables.of(UserTable).revision:
            return ShardUnreachable(f"this node does not have the users of shard {self._table.number} yet")
        return Overloaded() if link.queued_bytes > messages.QUEUED_BYTES_MAX else None

    def _watch_name(self, caller: _Caller, args: Args) -> bytes:
        """Return this node's name for the watch of a WATCH or EXEC. Only a client's first WATCH begins one."""
        name = caller.watches.get(args[1]) or self._watches.new_name()
        if args[0] in FIRST_WATCHES:
            caller.watches[args[1]] = name
        return name

    def _answer_or_offer(self, link: Link, request: Request, taken: dict[int, bytes], replies: list[Reply]) -> None:
        # A blocking command is alone in its request.
        if len(replies) > 1 or not self._undelivered.has_taken(request.commands[0], replies[0]):
            if size_of(replies) > MEASURED_EVERY_BYTES:
                has_written = any(map(self._machine.table.may_write, request.commands))
                replies = affordable(replies, self._this_node.replies, ENCODED_COPIES, has_written=has_written)
            self._answer(link, request, taken, replies)
            return
        if not self._undelivered.has_popped(request.commands[0], replies[0]):
            self._answer(link, request, taken, replies)
            return
        caller = self._callers[link]
        caller.offered[request.number] = request, replies[0], caller.sessions.pop(request.number).offer
        link.send(messages.OFFER, messages.encode(request.number))

    def _answer(self, link: Link, request: Request, taken: dict[int, bytes], replies: list[Reply]) -> None:
        """Send replies. ``taken`` has the watches of the request's EXECs, by position."""
        session = self._callers[link].sessions.pop(request.number, None) if link in self._callers else None
        for at, name in taken.items():
            if isinstance(replies[at], ErrorReply):
                # Not at once, because an entry may be being applied.
                self._timers.soon(partial(self._watches.forget, name))
        response: tuple[object, ...] = request.number, encode_for_peer(replies, link.name)
        if session is not None:
            response += (self._pipeline_parts.measured_ns(session, session.work_ns),)
        messages.send(link, messages.REPLY, messages.encode(response))

    def _control_received(self, link: Link, payload: bytes) -> None:
        control, caller = messages.decode_control(payload), self._callers.get(link)
        if caller is None:
            return
        if control.action is Action.UNWATCH:
            self._watches.forget(caller.watches.pop(control.watch, b""))
        elif control.action is Action.ACCEPT:
            if (offered := caller.offered.pop(control.number, None)) is not None:
                self._undelivered.send_offer(offered[2], partial(self._offer_decided, link, *offered[:2]))
            elif control.number in caller.sessions:
                caller.sessions[control.number].on_accepted()
        elif control.number in caller.sessions and control.action is Action.UNBLOCK:
            caller.sessions[control.number].unblock()
        elif control.number in caller.sessions:
            caller.sessions.pop(control.number).leave()

    def _offer_decided(self, link: Link, request: Request, reply: Reply, is_sent: bool) -> None:
        if not is_sent:
            # This node was taken for dead, and another client may have the elements. The caller asks again.
            self._answer(link, request, {}, [ErrorReply(ShardUnreachable("the owner of the slot was cut off"))])
        elif link.is_closed:
            self._undelivered.put_back(request.db, request.commands[0], reply)
        else:
            self._answer(link, request, {}, [reply])

    def _link_closed(self, link: Link) -> None:
        caller = self._callers.pop(link)
        for session in caller.sessions.values():
            # Nothing is sent on a closed link.
            session.leave()
        for request, reply, name in caller.offered.values():
            self._undelivered.put_back(request.db, request.commands[0], reply, name)
        for name in caller.watches.values():
            self._watches.forget(name)

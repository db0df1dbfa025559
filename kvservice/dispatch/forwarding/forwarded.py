"""The leader's side of forwarding: runs the calls of other nodes' clients as if they were connected here.

A stream has one session for each client that waits for a reply. Once it refuses a call, it refuses all later ones. That
happens when this node is not the leader of the request's term, refuses data commands, or has to return a call that was
not applied. So a client's later call never runs before an earlier one that its node sends again on a new stream.
Batches on the same stream are handled by dispatch/forwarding/received_batches.

The leader may dispatch a call in several parts. It reports the call as not applied only if each part that could change
data was given back. Otherwise the commands that ran get their replies, and the rest get NoLeader.

Guarantees: every call is answered once, with a reply for each command or as not applied. A client's calls run in order.
Long replies are sent in several responses. Nothing is sent after the stream has ended. Unsent replies count towards the
node's memory (node/reply_memory).
Leaves to the caller: carrying requests and responses (dispatch/forwarding/streams), and ending the stream on
``CallDamaged``.
Reference: Raft thesis, section 6.2.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.forwarding.forwarder import Forwarder
from kvservice.dispatch.forwarding.key_uses import record_uses
from kvservice.dispatch.forwarding.pending_call import IS_ORDERED, IS_SHARED, NO_TOUCH, SKIPS_SLOW_LOG, TRACKS_SCRIPTS
from kvservice.dispatch.forwarding.received_batches import ConnectionsPort, ReceivedBatches
from kvservice.dispatch.forwarding.replies_for_peers import affordable, encode_for_peer, without_long
from kvservice.dispatch.forwarding.script_reads import message_of
from kvservice.dispatch.holds import Holds
from kvservice.dispatch.limits.room import Room
from kvservice.dispatch.reads.read_modes import ReadModes
from kvservice.dispatch.router import Router
from kvservice.dispatch.slicing.paused_entries import PausedEntries
from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.errors import Busy, NoLeader, RequestError
from kvservice.node.this_node import ThisNode
from kvservice.protocol.authors import decode_author
from kvservice.protocol.backlog import Backlog
from kvservice.protocol.collecting_session import CollectingSession
from kvservice.protocol.encoding import decode_commands
from kvservice.protocol.lanes import Lane
from kvservice.protocol.ordering import has_failure
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.reply_size import memory_of, size_of
from kvservice.protocol.session import REMOTE, RoutedCall, Session
from kvservice.protocol.table import Args
from kvservice.protocol.tracking_mode import ScriptReads
from kvservice.state_machine.machine import Machine
from redan.raft.v1 import raft_pb2
from replication.batch_messages import BatchRequest
from replication.forward_wire import Request
from replication.forward_wire_compiled import encode_response
from replication.protobuf_fields import RepeatedField

RESPONSE_BYTES_MAX: Final = 1024 * 1024
"""No reply is added to a response of this size, and a longer reply is sent in pieces of this size."""
REPORTS_BYTES_MAX: Final = 8 * 1024 * 1024
"""While more than this of the keys that scripts have read is unsent, further reports say only that keys are missing."""
STOPPED_MAX: Final = 10_000
"""Nothing tells a stream that a stopped session has ended. With more of them it refuses calls, and so is replaced."""
REPLIES: Final = RepeatedField(raft_pb2.ForwardResponse, "replies", "replies")


class CallDamaged(ValueError):  # noqa: N818 - named as the errors of the tree
    """The bytes of a call are not valid commands."""


class LongAnswer:
    """The unsent replies of a call that needs several responses."""

    taken_bytes = None
    """A node takes what it is sent, or else its link ends."""

    def __init__(self, address: str, replies: list[Reply], *, has_written: bool) -> None:
        self.address = address
        self.replies = replies
        self.has_written = has_written

    def evict(self) -> None:
        """Answer with errors in place of the long replies."""
        self.replies[:] = without_long(self.replies)


class ReceivedCall:
    """A forwarded call, and what has become of its commands."""

    __slots__ = ("authors", "db", "id", "parts", "returned", "shared_commands")

    def __init__(self, call_id: int, db: int, authors: bytes = b"") -> None:
        self.id = call_id
        self.db = db
        self.authors = authors
        self.shared_commands: Sequence[Args] = ()
        """Its commands until they are answered, if they are from several clients."""
        self.parts: dict[int, RoutedCall] = {}
        """By arrival time, the parts that the router has taken and not given back. These may have been applied."""
        self.returned = 0
        """How many commands at its end will not run on this node."""

    @property
    def has_written(self) -> bool:
        """Whether it may have changed data."""
        return any(part.may_change_data for part in self.parts.values())


class CallBacklog(Backlog):
    """A held session's commands, and the call to which each part belongs."""

    newest: ReceivedCall
    """The call that came last."""
    taken: ReceivedCall
    """The call that is being submitted."""
    _calls: deque[ReceivedCall] | None = None
    """The call of each part. Created on demand, because most sessions are never held."""

    def append(self, commands: list[Args]) -> None:
        """Queue a whole call."""
        self._calls = self._calls or deque()
        self._calls.append(self.newest)
        super().append(commands)

    def appendleft(self, commands: list[Args]) -> None:
        """Queue the rest of the call that is being submitted."""
        self._calls = self._calls or deque()
        self._calls.appendleft(self.taken)
        super().appendleft(commands)

    def popleft(self) -> list[Args]:
        """Take the oldest part."""
        assert self._calls is not None
        self.taken = self._calls.popleft()
        return super().popleft()

    def discard_oldest(self) -> tuple[ReceivedCall, int]:
        """Drop the oldest part, and return its call and its number of commands.

        ``taken`` stays as it is, because the node can learn of a new leader while it submits an earlier call.
        """
        assert self._calls is not None
        return self._calls.popleft(), len(super().popleft())

    def clear(self) -> None:
        """Drop all parts."""
        self._calls = None
        super().clear()


class RemoteSession(CollectingSession[ReceivedCall]):
    """A client of another node, while it has pending calls."""

    kind = REMOTE
    is_stale = False
    """Its own node answers stale reads."""
    taken_bytes = None

    def __init__(self, stream: ForwardedStream, remote_id: int) -> None:
        super().__init__(stream.ids.next_session_id(), stream.peer, "", 0.0)
        self.is_trusted = True
        self.remote_id = remote_id
        """The other node's id of the caller."""
        self._stream = stream
        self.backlog: CallBacklog = CallBacklog()
        self._received: dict[int, ReceivedCall] = {}
        """The call to which each of the router's parts belongs, by the part's arrival time."""

    @property
    def client_key(self) -> int:
        """The id of the client's session on its own node."""
        return self.remote_id

    @property
    def db(self) -> int:
        """The database of the call that is being submitted. A later call in the backlog may have another one."""
        return self.backlog.taken.db

    @db.setter
    def db(self, _db: int) -> None:
        """Ignore the default that ``Session`` sets."""

    def add_call(self, call: RoutedCall, lane: Lane, /) -> None:
        """Count a part of the call that is being submitted, or a part that the router takes once more. Hot path."""
        super().add_call(call, lane)
        self._received.setdefault(call.arrived_ns, self.backlog.taken).parts.setdefault(call.arrived_ns, call)

    def sent_as_of(self, call: RoutedCall, /) -> tuple[bytes, int] | None:
        """Return the origin and id of the forwarded call to which a part belongs."""
        origin = self._stream.origin
        received = self._received.get(call.arrived_ns)
        return (origin, received.id) if origin and received is not None else None

    def author_of(self, args: Args | None, /) -> Session:
        """Return the client that has sent a pending command, or the running one, as its node has described it."""
        if not self.is_shared:
            return decode_author(self.backlog.newest.authors, 0, self, self._stream.timers.now())
        if args is None and (running := self._stream.router.scripts.running_script) is not None:
            args = running[0]
        for _count, received in self.waiting:
            for at, each in enumerate(received.shared_commands):
                if each is args:
                    return decode_author(received.authors, at, self, self._stream.timers.now())
        return self

    def run(self, call: raft_pb2.ForwardCall) -> None:
        """Run a call. Raises CallDamaged."""
        try:
            commands = decode_commands(call.commands)
        except ValueError as error:
            raise CallDamaged(str(error)) from error
        if not commands:
            raise CallDamaged("the forwarded call has no commands")
        # These are the same for all pending calls, because a client is held before it can change them.
        self.no_touch = bool(call.flags & NO_TOUCH)
        self.skips_slow_log = bool(call.flags & SKIPS_SLOW_LOG)
        self.is_shared = bool(call.flags & IS_SHARED)
        if call.flags & TRACKS_SCRIPTS:
            self._stream.reports_reads = True
            self.on_script_reads = partial(self._stream.report, self.remote_id)
        self._stream.this_node.permissions.represent(self, call.user)
        received = self.backlog.newest = ReceivedCall(call.call_id, call.db, call.authors)
        if self.is_shared:
            received.shared_commands = commands
        self.waiting.append((len(commands), received))
        if not self.holds:
            self.backlog.taken = received
        self._stream.connections.submit(self, [*commands], call.commands)
        if self.backlog:
            self.advance()

    def complete(self, submission: ReceivedCall, replies: list[Reply]) -> None:
        """Answer a call whose commands have all been answered or given back. Hot path."""
        if self.coming_bytes:
            self._forget_coming()
        for arrived_ns in submission.parts:
            del self._received[arrived_ns]
        if not submission.returned:
            self._stream.answered(submission, replies, self.take_work_ns())
        elif submission.has_written:
            self._stream.answered(submission, replies + [ErrorReply(NoLeader())] * submission.returned)
        else:
            self._stream.returned(submission.id)
        # The parts refer to this session. In that cycle, their arguments would wait for the garbage collector.
        submission.parts.clear()
        submission.shared_commands = ()
        if not self.waiting:
            self._stream.forget(self)

    def count_coming(self, size_bytes: int) -> None:
        """Count a part of a reply that is being made."""
        self.coming_bytes += size_bytes
        self._stream.this_node.replies.hold(self, self.coming_bytes)

    def evict(self) -> None:
        """Give up the long replies of the call that is being answered."""
        self.collected[:] = without_long(self.collected)

    def _forget_coming(self) -> None:
        self.coming_bytes = 0
        self._stream.this_node.replies.hold(self, 0)

    def give_back(self, call: RoutedCall) -> None:
        """Note that a part was not applied, and take no more calls."""
        if self.is_closed:
            return
        received = self._received.pop(call.arrived_ns)
        whole = received.parts.pop(call.arrived_ns)
        assert len(call.commands) == len(whole.commands) or not whole.may_change_data, "a write was partly applied"
        self._return(received, len(call.commands))
        self._stream.refuse_from_now_on()

    def advance(self) -> None:
        """Once the stream refuses calls, give back the commands that have not been dispatched."""
        if not self._stream.is_refusing or self.is_closed:
            return
        while self.backlog:
            self._return(*self.backlog.discard_oldest())
        if self.awaited is not None and self.waiting:
            # This is a query such as WAIT, which the next leader can answer as well.
            self._return(self.waiting[0][1], 1)

    def _return(self, received: ReceivedCall, count: int) -> None:
        """Expect no replies to the last ``count`` open commands of a call, and answer it if no others are open."""
        at = next(at for at, (_count, each) in enumerate(self.waiting) if each is received)
        expected = self.waiting[at][0] - count
        replies = [] if at else self.collected[:]
        assert expected >= len(replies), "a command that was answered is given back"
        received.returned += count
        if expected > len(replies):
            self.waiting[at] = expected, received
        else:
            del self.waiting[at], self.collected[: len(replies)]
            self.complete(received, replies)

    def close(self, after_replies: bool = True) -> None:
        """Answer nothing more; what runs is finished."""
        self.is_closed = True
        self._forget_coming()
        self._stream.holds.forget(self)


class OrderedRemoteSession(RemoteSession):
    """A client of another node whose session is ordered."""

    is_ordered = True

    def deliver(self, replies: list[Reply]) -> None:
        """Stop at a temporary error."""
        if has_failure(replies):
            self.stop()
        super().deliver(replies)


class ForwardedStream:
    """The calls that come over one stream."""

    def __init__(
        self,
        machine: Machine,
        this_node: ThisNode,
        status: ReplicaStatus,
        ids: UniqueIds,
        timers: Timers,
        runner: Runner,
        router: Router,
        forwarder: Forwarder,
        read_modes: ReadModes,
        holds: Holds,
        paused_entries: PausedEntries,
        room: Room,
        connections: ConnectionsPort,
        peer: str,
        wake: Callable[[], None],
        flush: Callable[[], None] | None = None,
    ) -> None:
        self._machine = machine
        self.this_node = this_node
        self._status = status
        self.ids = ids
        self.timers = timers
        self._runner = runner
        self.router = router
        self.holds = holds
        self.connections = connections
        self.peer = peer
        self.is_refusing = False
        """Whether all further calls are refused."""
        self.origin = b""
        """Identifies the other node's process in origin headers; empty if it wants none."""
        self._term = 0
        """The term of the requests. No call enters an entry of another term."""
        status.on_leader_change.append(self._leader_changed)
        self._wake = wake
        """Called when ``next_response`` has something."""
        self._flush = flush or wake
        """Called in place of ``wake`` when the response should not wait for the next event-loop turn."""
        self._batches = ReceivedBatches(
            status,
            timers,
            router,
            forwarder,
            read_modes,
            paused_entries,
            room,
            connections,
            peer,
            self._wake_for_batches,
            self._flush_for_batches,
        )
        self._sessions: dict[int, RemoteSession] = {}
        """The sessions with pending calls, by their id on the other node."""
        self._spare: RemoteSession | None = None
        """One that has run only scripts, which leave nothing in a session, and is kept for the next shared call."""
        self._stopped: set[int] = set()
        """The ids of the stopped sessions without pending calls. More of their calls may be on the way."""
        self._has_ended = False
        self._outgoing: deque[tuple[int, list[Reply] | memoryview | None, int]] = deque()
        """(call id, replies, work in ns) not yet taken; None = not applied. Replies refer to the keyspace's own values.

        The first may be the unsent part of the encoding of a reply that is sent in pieces.
        """
        self._long_answers: dict[int, LongAnswer] = {}
        """The long answers among them, which count in the node's budget, by call id."""
        self.reports_reads = False
        """Whether a call has asked for the keys that its scripts read."""
        self._reports: list[raft_pb2.ScriptReads] = []
        """They go with the next replies."""
        self._reports_bytes = 0

    @property
    def callers(self) -> int:
        """The number of sessions with pending calls."""
        return len(self._sessions)

    def received(self, request: Request) -> None:
        """Run the calls of a request, or refuse them. Raises CallDamaged."""
        node = self._status.node
        is_refused = self._status.refusal is not None and not isinstance(self._status.refusal, Busy)
        if is_refused or self.router.is_forwarding or not node.is_leader or node.term != request.term:
            self.refuse_from_now_on()
        self._term = request.term
        if request.origin != self.origin:
            self.origin = request.origin
            self._machine.leader_watches.forget_earlier_runs(request.origin)
        if not isinstance(request, BatchRequest):
            self._run_calls(request)
        self._batches.received(request, is_refusing=self.is_refusing)

    def _run_calls(self, request: raft_pb2.ForwardRequest) -> None:
        if request.uses:
            record_uses(self._machine.databases, request.uses, self._runner.wall_clock_ms())
        for call in request.calls:
            if self.is_refusing:
                self.returned(call.call_id)
            elif call.db >= len(self._machine.databases):
                self._put(call.call_id, _no_such_database(call), 1)
            else:
                session = self._sessions.get(call.session_id)
                if session is None:
                    new_session = self._ordered_session_for if call.flags & IS_ORDERED else self._session_for
                    session = self._sessions[call.session_id] = new_session(call)
                session.run(call)

    def _ordered_session_for(self, call: raft_pb2.ForwardCall) -> RemoteSession:
        session = OrderedRemoteSession(self, call.session_id)
        if call.session_id in self._stopped:
            session.stop()
        return session

    def _session_for(self, call: raft_pb2.ForwardCall) -> RemoteSession:
        """Return the session for a caller without pending calls. Hot path."""
        if self._spare is None or call.flags != IS_SHARED:
            return RemoteSession(self, call.session_id)
        session, self._spare = self._spare, None
        session.id = self.ids.next_session_id()
        session.remote_id = call.session_id
        return session

    def refuse_from_now_on(self) -> None:
        """Refuse what comes from now on, and give back what was not proposed yet."""
        if self.is_refusing:
            return
        self.is_refusing = True
        self._batches.refuse_rest()
        for session in list(self._sessions.values()):
            session.advance()

    def _leader_changed(self) -> None:
        if self._term and (self.router.is_forwarding or self._status.node.term != self._term):
            self.refuse_from_now_on()

    def next_response(self) -> bytes | None:
        """Return the next ForwardResponse, encoded, or None. Hot path."""
        of_batches, self._batches.response = self._batches.response, None
        outgoing = self._outgoing
        if not outgoing:
            return None if of_batches is None else encode_response(of_batches)
        parts: list[bytes | memoryview] = [] if of_batches is None else [encode_response(of_batches)]
        length = 0
        while outgoing and length < RESPONSE_BYTES_MAX:
            call_id, replies, work_ns = outgoing.popleft()
            if replies is None:
                parts += REPLIES.parts(raft_pb2.ForwardReply(call_id=call_id, not_applied=True), b"")
                continue
            if isinstance(replies, memoryview):
                piece, rest = replies[:RESPONSE_BYTES_MAX], replies[RESPONSE_BYTES_MAX:]
                if rest:
                    outgoing.appendleft((call_id, rest, 0))
                length += len(piece)
                parts += REPLIES.parts(raft_pb2.ForwardReply(call_id=call_id, continues=bool(rest)), piece)
                continue
            if call_id in self._long_answers:
                replies = self._next_part(call_id, replies)
            encoded = encode_for_peer(replies, self.peer)
            if len(encoded) > RESPONSE_BYTES_MAX and len(replies) == 1:
                outgoing.appendleft((call_id, memoryview(encoded), 0))
                continue
            del replies  # before the response makes a third copy
            length += len(encoded)
            parts += REPLIES.parts(raft_pb2.ForwardReply(call_id=call_id, work_ns=work_ns), encoded)
        response = raft_pb2.ForwardResponse(term=self._status.node.term, refused=self.is_refusing)
        if self._machine.shards.lacks_slots:
            response.lacks_slots = True
        if self.reports_reads:
            response.reports_reads = True
            response.reads.extend(self._reports)
            self._reports = []
            self._reports_bytes = 0
        parts.append(response.SerializeToString())
        return b"".join(parts)

    def _wake_for_batches(self) -> None:
        if not self._has_ended:
            self._wake()

    def _flush_for_batches(self) -> None:
        if not self._has_ended:
            self._flush()

    def _next_part(self, call_id: int, replies: list[Reply]) -> list[Reply]:
        """Take the replies that go into one response out of a long answer; the rest stays first in line."""
        count = 1
        length = size_of(replies[0])
        while count < len(replies) and (length := length + size_of(replies[count])) <= RESPONSE_BYTES_MAX:
            count += 1
        answer, memory = self._long_answers[call_id], self.this_node.replies
        part = affordable(replies[:count], memory, 1, has_written=answer.has_written)
        del replies[:count]
        if replies:
            self._outgoing.appendleft((call_id, replies, 0))
        else:
            memory.hold(self._long_answers.pop(call_id), 0)
        return part

    def ended(self) -> None:
        """Handle the end of the stream, and drop all unsent replies."""
        if not self._has_ended:
            self._status.on_leader_change.remove(self._leader_changed)
        self._has_ended = True
        self.is_refusing = True
        for session in self._sessions.values():
            session.close()
        self._sessions.clear()
        self._spare = None
        self._outgoing.clear()
        while self._long_answers:
            self.this_node.replies.hold(self._long_answers.popitem()[1], 0)

    # -- for its sessions ---------------------------------------------------------------------------------------------

    def answered(self, call: ReceivedCall, replies: list[Reply], work_ns: int = 0) -> None:
        """Send the replies of a call, and how long its commands have run (dispatch/limits/pipeline_parts)."""
        if size_of(replies) > RESPONSE_BYTES_MAX and not self._has_ended:
            # A copy, because it is emptied as it is sent.
            replies = replies[:]
            answer = self._long_answers[call.id] = LongAnswer(self.peer, replies, has_written=call.has_written)
            self.this_node.replies.hold(answer, memory_of(replies))
        # 0 would mean that the time is not reported.
        self._put(call.id, replies, work_ns or 1)

    def report(self, remote_id: int, reads: ScriptReads) -> None:
        """Send the keys that a session's scripts have read."""
        if self._reports_bytes > REPORTS_BYTES_MAX:
            reads = ScriptReads(reads.index, is_complete=False)
        self._reports.append(message_of(remote_id, reads))
        self._reports_bytes += self._reports[-1].ByteSize()

    def returned(self, call_id: int) -> None:
        """Report that a call was not applied."""
        self._put(call_id, None, 0)

    def forget(self, session: RemoteSession) -> None:
        """Drop a session that has no pending call."""
        self._sessions.pop(session.remote_id, None)
        if session.is_stopped:
            self._stopped.add(session.remote_id)
            if len(self._stopped) > STOPPED_MAX:
                self.timers.soon(self.refuse_from_now_on)
        is_busy = session.pending or session.holds or session.backlog or session.is_closed or session.is_in_doubt
        if session.is_shared and not (is_busy or session.on_script_reads or self._has_ended):
            self._spare = session

    def _put(self, call_id: int, replies: list[Reply] | None, work_ns: int) -> None:
        if self._has_ended:
            return
        if not self._outgoing:
            self._wake()
        self._outgoing.append((call_id, replies, work_ns))


def _no_such_database(call: raft_pb2.ForwardCall) -> list[Reply]:
    error = ErrorReply(RequestError("DB index is out of range"))
    return [error] * len(decode_commands(call.commands))

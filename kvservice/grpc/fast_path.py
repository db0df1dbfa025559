"""The gRPC fast path: runs the simple Gets and Sets of all clients in one poll as batches of commands.

Through its servicer, each call costs a task, a session, a future and two protobuf messages. A batch has one session for
all its calls, and per call only the command and the response.

Order: check that the call has no option but a request id, that it names no other cluster, and that its client is
authenticated (grpc/front_fast_path.pxi) → check the limits on calls and request bytes → submit to dispatch like any
other commands → respond → update the metrics. A call that fails a check goes to its servicer, which runs it or produces
the error.

A batch that is waiting for a leader fails as soon as one of its callers gives up. None of its commands has run then, so
the other calls are resubmitted.

Guarantees: a call has the same effect, response and metrics as through its servicer (grpc/kv, grpc/calls).
Leaves to the caller: flushing, after ``take``, the responses that were produced immediately.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop, TimerHandle
from collections.abc import Callable
from math import inf
from time import perf_counter_ns
from typing import Any, Final, NamedTuple

from google.protobuf.descriptor import MethodDescriptor

from kvservice.commands.internal.request_ids import GROWING
from kvservice.dispatch.connections import Connections
from kvservice.dispatch.router import Router
from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.errors import DeadlinePassed, Overloaded, RedanError
from kvservice.grpc.backend import Backend
from kvservice.grpc.callers import address_in, user_of
from kvservice.grpc.calls import Gate
from kvservice.grpc.convert import ReplyTooLarge
from kvservice.grpc.front_context import DEADLINE_EXCEEDED, Call, ending_of, seconds_of, text_of
from kvservice.grpc.indexed_session import IndexedSession
from kvservice.grpc.request_ids import owner_prefix
from kvservice.grpc.session import SessionEnded, start_timeout
from kvservice.node.this_node import ThisNode
from kvservice.observability.logs import Event, Log
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.session import Kind, Routing
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.request_ids import ID_BYTES_MAX
from redan.kv.v1 import kv_pb2
from replication.http2.libraries import HAS_HTTP2

if HAS_HTTP2:
    from kvservice.grpc import front

SERVICE: Final = kv_pb2.DESCRIPTOR.services_by_name["KVService"]
GET: Final[MethodDescriptor] = SERVICE.methods_by_name["Get"]
SET: Final[MethodDescriptor] = SERVICE.methods_by_name["Set"]
VALUE_HEAD_BYTES: Final = 6
"""The size of the tag and length that precede the value in a response."""

log = Log("grpc")


def path_of(method: MethodDescriptor) -> bytes:
    """Return the path by which clients call a method."""
    return f"/{method.containing_service.full_name}/{method.name}".encode()


def _is_too_late(reply: Reply) -> bool:
    return type(reply) is ErrorReply and type(reply.cause) is DeadlinePassed


class ResubmittedCalls(NamedTuple):
    """Resubmitted fast-path calls, with the interface of the compiled FastPathCalls."""

    calls: list[Call]
    commands: list[list[bytes]]
    size_bytes: int
    has_timeouts: bool

    def answer(self, message: bytes) -> int:
        """Answer all calls with the same message; return how many were still open."""
        there = [call for call in self.calls if not call.is_over]
        for call in there:
            call.answer(message)
        return len(there)

    def answer_each(self, replies: list[Reply], _head: bytes, _bytes_max: int) -> tuple[int, list[tuple[Call, Reply]]]:
        """Return each call with its reply, to be answered one by one."""
        return 0, [(call, reply) for call, reply in zip(self.calls, replies, strict=True) if not call.is_over]


class CallBatch(IndexedSession[None]):
    """A batch of fast-path calls to one method, and the session that submits their commands."""

    kind = Kind.CALL_BATCH
    routing = Routing.RELAYED

    def __init__(self, fast_path: FastPath, method: MethodDescriptor, batch: Any, started_ns: int) -> None:
        super().__init__(
            fast_path.machine,
            fast_path.this_node,
            fast_path.ids,
            fast_path.connections,
            address_in(batch.calls[0].peer),
            fast_path.loop.time(),
        )
        self._submitted_index = fast_path.machine.finished_index
        self._fast_path = fast_path
        self._method = method
        self._is_read = method is GET
        self._batch = batch
        self._uncounted = len(batch.calls)
        """The number of calls not yet counted under a status code."""
        self._resubmitted = 0
        """The number of calls that were resubmitted in another batch."""
        self._timer: TimerHandle | None = None
        self._stats = fast_path.gate.stats_of(method)
        self._stats.running += self._uncounted
        fast_path.gate.running += self._uncounted
        self._started_ns = started_ns
        self._watches_clients = False

    def run(self) -> None:
        """Submit the commands. Hot path."""
        if self._fast_path.router.is_forwarding:
            self.watch_clients()
        self.waiting.append((len(self._batch.calls), None))
        self._connections.submit(self, self._batch.commands, None)
        if not self.is_closed:
            self._fast_path.open.add(self)
            if self._batch.has_timeouts:
                self._expire()

    def complete(self, _submission: None, replies: list[Reply]) -> None:
        """Answer the calls. Hot path."""
        if type(replies[0]) is ErrorReply and all(map(_is_too_late, replies)):
            # The batch timed out before any command was started, so calls with time left can be retried. With shards,
            # it may have timed out for one shard after another has applied its part.
            self._resubmit()
        else:
            try:
                (self._answer_reads if self._is_read else self._answer_writes)(replies)
            except Exception as error:
                # This may run while a log entry is being applied, which must not fail because of a response.
                log.error(Event.REPLY_FAILED, address=self.address, error=repr(error), exc_info=error)
                self._refuse(self._batch.calls, SessionEnded())
        self._end()

    def close(self, after_replies: bool = True) -> None:
        """Abort the calls. Their commands may still be applied."""
        if not self.is_closed:
            self._refuse(self._batch.calls, SessionEnded())
            self.waiting.clear()
            self._connections.disconnected(self)
            self._end()

    def watch_clients(self) -> None:
        """Track cancellations, so that a write that is still waiting for a leader can be withdrawn."""
        if self._is_read or self._watches_clients:
            return
        self._watches_clients = True
        for call in self._batch.calls:
            call.on_closed = self._withdraw
        if any(call.is_over for call in self._batch.calls):
            self._withdraw()

    def _withdraw(self) -> None:
        """Expire the session's deadline, so that dispatch fails the commands that it has not forwarded yet."""
        self.due_s = 0.0

    def _resubmit(self) -> None:
        """Fail the calls that have timed out or been cancelled, and resubmit the others."""
        waited_s = (perf_counter_ns() - self._started_ns) / 1e9
        given_up: list[Call] = []
        others = ResubmittedCalls([], [], 0, self._batch.has_timeouts)
        for call, command in zip(self._batch.calls, self._batch.commands, strict=True):
            seconds = seconds_of(call.timeout)
            if call.is_over or (seconds is not None and start_timeout(seconds) <= waited_s):
                given_up.append(call)
                continue
            others.calls.append(call)
            others.commands.append(command)
        self._refuse(given_up, DeadlinePassed())
        if others.calls:
            self._resubmitted = len(others.calls)
            self._uncounted -= self._resubmitted
            size_bytes = sum(len(call.request) for call in others.calls)
            self._fast_path.run_again(self._method, others._replace(size_bytes=size_bytes), self._started_ns)

    def _answer_reads(self, replies: list[Reply]) -> None:
        index = self.index_of_completed(self._batch.commands, self._submitted_index)
        header, limit_bytes = self._fast_path.backend.header(index), self._fast_path.gate.message_bytes_max
        head = kv_pb2.GetResponse(header=header).SerializeToString()
        answered, others = self._batch.answer_each(replies, head, limit_bytes - len(head) - VALUE_HEAD_BYTES)
        self._count("OK", answered)
        for call, reply in others:
            if isinstance(reply, ErrorReply):
                self._refuse([call], reply.cause)
                continue
            message = kv_pb2.GetResponse(header=header, value=reply).SerializeToString()
            if len(message) > limit_bytes:
                self._refuse([call], ReplyTooLarge(len(message), limit_bytes))
            else:
                self._count("OK" if call.answer(message) else ReplyTooLarge.grpc_status, 1)

    def _answer_writes(self, replies: list[Reply]) -> None:
        message = kv_pb2.SetResponse(header=self._fast_path.backend.header(), applied=True).SerializeToString()
        if ErrorReply in set(map(type, replies)):
            refused: dict[RedanError, list[Call]] = {}
            for call, reply in zip(self._batch.calls, replies, strict=True):
                if isinstance(reply, ErrorReply):
                    refused.setdefault(reply.cause, []).append(call)
            for error, calls in refused.items():
                self._refuse(calls, error)
        # `answer` skips the calls that were just refused.
        self._count("OK", self._batch.answer(message))

    def _refuse(self, calls: list[Call], error: RedanError) -> None:
        """End the calls that are still open with an error."""
        ending = ending_of(error)
        calls = [call for call in calls if not call.is_over]
        for call in calls:
            call.finish(*ending)
        self._count(error.grpc_status, len(calls))

    def _expire(self) -> None:
        """End the calls whose deadlines have passed, and set a timer for the next deadline."""
        waited_s = (perf_counter_ns() - self._started_ns) / 1e9
        shortest_s = inf
        for call in self._batch.calls:
            seconds = seconds_of(call.timeout)
            if seconds is None or call.is_over:
                continue
            if seconds <= waited_s:
                call.finish(*DEADLINE_EXCEEDED)
                self._fast_path.flush_soon()
            elif seconds < shortest_s:
                shortest_s = seconds
        if shortest_s < inf:
            now_s = self._fast_path.timers.now()
            self.due_s = min(self.due_s, now_s + start_timeout(shortest_s) - waited_s)
            self._timer = self._fast_path.loop.call_later(shortest_s - waited_s, self._expire)

    def _count(self, code: str, calls: int) -> None:
        if calls:
            self._uncounted -= calls
            self._stats.by_code[code] = self._stats.by_code.get(code, 0) + calls

    def _end(self) -> None:
        """Release the batch's reservations and record its metrics."""
        self.is_closed = True
        if self._timer is not None:
            self._timer.cancel()
        # As with a servicer, the remaining calls were cancelled by their clients or timed out.
        self._count("CANCELLED", self._uncounted)
        if self._watches_clients:
            for call in self._batch.calls:
                if call.on_closed == self._withdraw:
                    call.on_closed = None
        fast_path, calls = self._fast_path, len(self._batch.calls)
        fast_path.open.discard(self)
        fast_path.gate.running -= calls
        fast_path.gate.requests.give_back(self._batch.size_bytes)
        self._stats.running -= calls
        self._stats.lasted(perf_counter_ns() - self._started_ns, calls - self._resubmitted)
        if not fast_path.is_taking:
            fast_path.flush_soon()


class FastPath:
    """Picks the fast-path calls out of each poll and runs them in batches."""

    def __init__(
        self,
        machine: Machine,
        this_node: ThisNode,
        status: ReplicaStatus,
        ids: UniqueIds,
        timers: Timers,
        router: Router,
        connections: Connections,
        backend: Backend,
        gate: Gate,
        loop: AbstractEventLoop,
        find: Callable[[bytes], object],
        flush_soon: Callable[[], None],
    ) -> None:
        # find(path) returns the same method object that the front puts into `Call.method`.
        self.machine = machine
        self.this_node = this_node
        self._status = status
        self.ids = ids
        self.timers = timers
        self.router = router
        self.connections = connections
        self.backend = backend
        self.gate = gate
        self.loop = loop
        self.flush_soon = flush_soon
        self.open: set[CallBatch] = set()
        """Batches that are waiting for their replies."""
        self.is_taking = False
        """Whether ``take`` is running, in which case the front flushes without ``flush_soon``."""
        self._get, self._set = find(path_of(GET)), find(path_of(SET))
        self._rules = ("", False, 0)
        self._cluster_id = b""
        """Calls that name any other go to their servicers. A node learns its cluster once, and keeps it."""
        status.on_leader_change.append(self._leader_changed)
        self._known = object()
        """A token for the current authentication rules. Replacing it invalidates every connection's cached check."""

    def _leader_changed(self) -> None:
        if self.router.is_forwarding:
            for call_batch in self.open:
                call_batch.watch_clients()

    def take(self, calls: list[Call]) -> list[Call]:
        """Start the fast-path calls and return all others. Hot path."""
        config = self.backend.config
        connections = self.connections
        # A batch is answered as a whole, so a shard that cannot be reached would hold up the calls for all others.
        lacks_a_link = connections.has_other_shards and self.this_node.shard_map.problems
        if connections.checks_each_command or lacks_a_link:
            return calls
        rules = (config.requirepass, config.protected_mode, self.this_node.permissions.version)
        if rules != self._rules:
            self._rules, self._known = rules, object()
        limits = config.key_bytes_max, config.value_bytes_max, ID_BYTES_MAX
        gets, sets, sets_once, unverified, others = front.sort_calls(
            calls, self._get, self._set, self._known, self._cluster_id, GROWING, *limits
        )
        # These calls go to their servicers this time; later calls with the same credentials take the fast path.
        for call in unverified:
            if (user := self._unrestricted_user(call)) is not None:
                call.cache_credentials(self._known, owner_prefix(user))
        others += unverified
        if others:
            self._cluster_id = self.backend.cluster_id.encode()
        self.is_taking = True
        try:
            # Reads go first, so that they need not wait for the writes. The calls are concurrent, so any order is
            # valid.
            for method, batch in ((GET, gets), (SET, sets), (SET, sets_once)):
                if batch.calls and not self._begin(method, batch):
                    others += batch.calls
        finally:
            self.is_taking = False
        return others

    def end_all(self) -> None:
        """End every call that waits for its reply."""
        for call_batch in [*self.open]:
            call_batch.close()

    def _begin(self, method: MethodDescriptor, batch: Any) -> bool:
        """Run a batch; return False if its calls must go to their servicers, as at the limit on calls or bytes."""
        # Slowed writes wait one by one, each for its own client's turn and until its own deadline.
        if method is SET and self._status.slows_writes:
            return False
        if self.gate.running + len(batch.calls) > self.backend.config.maxclients:
            return False
        try:
            self.gate.requests.take(batch.size_bytes)
        except Overloaded:
            return False
        CallBatch(self, method, batch, perf_counter_ns()).run()
        return True

    def run_again(self, method: MethodDescriptor, batch: ResubmittedCalls, started_ns: int) -> None:
        """Resubmit calls whose commands never started. They were admitted before, so the limits are not checked."""
        self.gate.requests.size_bytes += batch.size_bytes
        self.loop.call_soon(CallBatch(self, method, batch, started_ns).run)

    def _unrestricted_user(self, call: Call) -> bytes | None:
        """Return the name of a call's user if it is unrestricted. Authentication errors are left to the servicer."""
        permissions = self.this_node.permissions
        authorization = None if call.authorization is None else text_of(call.authorization)
        try:
            name = user_of(
                permissions,
                self.backend.config,
                authorization,
                address_in(call.peer),
                call.certificate_user,
                is_noted=False,
            )
        except RedanError:
            return None
        user = permissions.find(name)
        return name if user is not None and user.is_unlimited else None

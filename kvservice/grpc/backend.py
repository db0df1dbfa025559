"""Connects gRPC calls to dispatch: gives each call a session, runs its steps and builds the response header.

Guarantees: a call whose session is closed from outside fails as ABORTED with outcome `unknown`, because its commands
may still be applied. It never fails as UNAVAILABLE, which retry policies would repeat.
Leaves to the caller: validating the commands (grpc/commands).
"""

from __future__ import annotations

from asyncio import AbstractEventLoop, CancelledError, current_task
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from math import inf
from typing import Any, Final, NamedTuple

from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message

from kvservice.cluster.index_offset import index_offset
from kvservice.cluster.members import Members
from kvservice.dispatch.connections import Connections
from kvservice.dispatch.status import ReplicaStatus, Timers, UniqueIds
from kvservice.errors import ReplyTooLarge
from kvservice.grpc.call_batches import Client
from kvservice.grpc.callers import address_of, is_tls
from kvservice.grpc.calls import CallContext, Gate, Response, UnaryCall, encoded, end_with
from kvservice.grpc.commands import check_database
from kvservice.grpc.convert import too_large
from kvservice.grpc.encoding import encode_response
from kvservice.grpc.request_ids import age_ms_of
from kvservice.grpc.responses import Layout
from kvservice.grpc.session import ApiSession, Step, Steps
from kvservice.grpc.steps import Caller, Declaration, Fields, Identified, Write
from kvservice.grpc.unsent import SHORT_BYTES_MAX, UnsentAnswers
from kvservice.node.this_node import ThisNode
from kvservice.protocol.reply import Reply
from kvservice.protocol.reply_size import size_of
from kvservice.protocol.table import Args
from kvservice.state_machine.machine import Machine
from redan.kv.v1 import kv_pb2

NEEDS: Final = {
    "Status": b"INFO", "ListMembers": b"INFO", "TakeSnapshot": b"SAVE", "AddMember": b"SHUTDOWN",
    "PromoteMember": b"SHUTDOWN", "RemoveMember": b"SHUTDOWN", "TransferLeadership": b"SHUTDOWN", "ListShards": b"INFO",
    "ReadShards": b"RESTORE",
}  # fmt: skip
"""For each method that ``guarded`` wraps, the Redis command that the caller's ACL must allow."""
_HEADED: Final = Layout(kv_pb2.DESCRIPTOR.message_types_by_name["ListTrimResponse"])
"""A response that has only its header."""


class Declared:
    """A unary method of KVService with its declaration (grpc/steps)."""

    def __init__(self, method: MethodDescriptor, steps: Declaration) -> None:
        self.method = method
        self.steps = steps
        self.layout = Layout(method.output_type)


class Answered(NamedTuple):
    """A step that has run in a batch, and whose long reply has to wait for its turn to be encoded."""

    args: Args
    reply: Reply


class Backend:
    """The interface through which gRPC servicers run commands."""

    def __init__(
        self,
        machine: Machine,
        this_node: ThisNode,
        status: ReplicaStatus,
        ids: UniqueIds,
        timers: Timers,
        connections: Connections,
        members: Members,
        unsent: UnsentAnswers,
        loop: AbstractEventLoop,
    ) -> None:
        self.table = this_node.table
        self.machine = machine
        self.this_node = this_node
        self._status = status
        self._ids = ids
        self._timers = timers
        self._connections = connections
        self.config = this_node.config
        self._members = members
        self._unsent = unsent
        self._loop = loop
        self._open: dict[CallContext, ApiSession] = {}

    @property
    def cluster_id(self) -> str:
        """The name of the cluster."""
        return self._members.cluster_id

    @property
    def configuration_index(self) -> int:
        """The index of the last applied change of members."""
        return self._members.configuration_index

    @property
    def index_offset(self) -> int:
        """What is added to the log indexes that clients see."""
        return index_offset(self._members.cluster_id, self.machine)

    def header_for(self, context: CallContext) -> kv_pb2.ResponseHeader:
        """Return the header of a response that reflects the last commands of a call (grpc/indexed_session)."""
        return self.header(self._open[context].answered_index)

    def header(self, index: int = 0) -> kv_pb2.ResponseHeader:
        """Return a response header with the current term, and by default with the applied index."""
        return kv_pb2.ResponseHeader(
            cluster_id=self.cluster_id,
            node=self.config.name,
            term=self._status.node.term,
            index=(index or self.machine.index) + self.index_offset,
            feature_level=self.machine.level,
        )

    def encoded_header(self, index: int) -> bytes:
        """Return what ``header`` does, as the first field of a response. Hot path."""
        index = (index or self.machine.index) + self.index_offset
        header = (self._members.cluster_id, self.config.name, self._status.node.term, index, self.machine.level)
        return _HEADED.encode((header,))

    async def serve(self, declared: Declared, request: Message, context: CallContext) -> Response:
        """Run a declared call in its task."""
        session = self._open[context]
        client = Client(session.user, session.address, session.is_tls)
        caller = Caller(self.machine, self._timers, client, session.forbids is not None, session.due_s, inf)
        steps = declared.steps(request, caller)
        del request  # the declaration may free it
        return await self._respond(context, declared, caller, steps, next(steps))

    async def go_on(
        self,
        gate: Gate,
        declared: Declared,
        caller: Caller,
        steps: Steps[Fields],
        step: Step | Answered,
        on_end: Callable[[str], None],
        _raw: bytes,
        context: CallContext,
    ) -> bytes:
        """Handle the rest of a call that has begun in a batch. ``on_end`` gets the name of its status code."""
        try:
            with self.open_call(context, caller.client.user):
                response = await self._respond(context, declared, caller, steps, step)
            message = encoded(gate, context, response)
        except Exception as exception:
            error = gate.as_error(declared.method.name, exception)
        else:
            on_end("OK")
            return message
        on_end(error.grpc_status)
        await end_with(context, error)
        raise AssertionError("abort_with_status returned")

    async def _respond(
        self, context: CallContext, declared: Declared, caller: Caller, steps: Steps[Fields], step: Step | Answered
    ) -> Response:
        """Run a declaration from one of its steps on, and encode its response."""
        session = self._open[context]
        while True:
            if isinstance(step, Answered):
                session.keep(self._loop.create_future(), [step.reply])
                result = await self._in_turn(context, session, step.args, step.reply)
            elif callable(step):
                session.choose(caller.database, caller.is_stale)
                result = await step(session)
            else:
                session.choose(caller.database, caller.is_stale)
                result = await self._run(context, session, step)
                caller.index = session.answered_index
            try:
                step = steps.send(result)
            except StopIteration as end:
                fields: Fields = end.value
                break
        head = self.encoded_header(caller.index)
        return await encode_response(declared.method.output_type, declared.layout, fields, head)

    def once(self, context: CallContext, request: Write, args: Args) -> Awaitable[Reply]:
        """Run a write, deduplicated by the request's id. The request is not kept. Raise InvalidField, SessionEnded."""
        return self.one(context, request.database, self.wrapped(context, request, args))

    def wrapped(self, context: CallContext, request: Identified, args: Args) -> Args:
        """Return a write with the request's id and age. Raise InvalidField, RequestIdExpired."""
        return self.session(context).once(args, request.request_id, age_ms=age_ms_of(request))

    async def one(
        self,
        context: CallContext,
        database: int,
        args: Args,
        read_mode: kv_pb2.ReadMode = kv_pb2.READ_MODE_UNSPECIFIED,
    ) -> Reply:
        """Run one command for a unary call and return its reply. Raise InvalidField, SessionEnded, ReplyTooLarge."""
        check_database(database, self.machine)
        session = self.session(context, read_mode)
        session.select(database)
        return await self._run(context, session, args)

    async def _run(self, context: CallContext, session: ApiSession, args: Args) -> Reply:
        [reply] = await session.run([args])
        return await self._in_turn(context, session, args, reply)

    async def _in_turn(self, context: CallContext, session: ApiSession, args: Args, reply: Reply) -> Reply:
        """Return a reply when it may be encoded. That of a write is sent however long it is. Raise ReplyTooLarge."""
        if (size_bytes := size_of(reply)) > SHORT_BYTES_MAX:
            has_written = self.table.may_write(args)
            if size_bytes > self.config.grpc_max_message_bytes and not has_written:
                raise too_large(size_bytes, self.config.grpc_max_message_bytes)
            await self._unsent.wait_to_encode(context, size_bytes, has_written=has_written)
        if session.is_evicted:
            raise ReplyTooLarge
        return reply

    def session(self, context: CallContext, read_mode: kv_pb2.ReadMode = kv_pb2.READ_MODE_UNSPECIFIED) -> ApiSession:
        """Return the session of a call, in a read mode. Raise InvalidField."""
        session = self._open[context]
        if read_mode or session.is_stale is not None:
            session.read_as(read_mode)
        return session

    @contextmanager
    def open_call(self, context: CallContext, user: bytes) -> Iterator[ApiSession]:
        """Give a call its session, for the duration of the ``with`` block.

        Closing the session from outside cancels the block, which then raises SessionEnded, ReplyTooLarge if the node's
        memory was the cause, or the session's own ``error_when_closed``.
        """
        session = self._open[context] = ApiSession(
            self.machine, self.this_node, self._ids, self._timers, self._connections, address_of(context), self._loop
        )
        task = session.task = current_task()
        try:
            session.is_tls = self.config.grpc_tls_addr is not None and is_tls(context)
            session.begin(user)
            seconds: float | None = context.time_remaining()
            if seconds is not None:
                session.end_in(seconds)
            yield session
        except CancelledError:
            # A cancellation by the client passes through. One caused by closing the session becomes a status.
            if not session.is_killed:
                raise
            if task is not None:
                task.uncancel()
            raise session.error_after_kill() from None
        finally:
            del self._open[context]
            session.forget()

    def guarded(self, name: str, call: UnaryCall) -> UnaryCall:
        """Wrap an administrative method in its ACL check."""
        command = NEEDS[name]

        async def guard(request: Any, context: CallContext) -> Response:
            self.session(context).require_command_named(command)
            return await call(request, context)

        return guard

    def end_all(self) -> None:
        """End the streams and the calls that wait for a command. Others, such as RemoveMember, may finish."""
        for session in [
            each for each in self._open.values() if each.waiting or each.sends_pipelines or each.only_reads
        ]:
            session.close()

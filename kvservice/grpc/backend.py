"""Connects gRPC calls to dispatch: gives each call a session, runs its commands and builds the response header.

Guarantees: a call whose session is closed from outside fails as ABORTED with outcome `unknown`, because its commands
may still be applied. It never fails as UNAVAILABLE, which retry policies would repeat.
Leaves to the caller: validating the commands (grpc/commands).
"""

from __future__ import annotations

from asyncio import AbstractEventLoop, CancelledError, current_task
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Protocol

from kvservice.cluster.members import Members
from kvservice.dispatch.connections import Connections
from kvservice.errors import OutcomeUnknownError
from kvservice.grpc.callers import address_of, authorization_of, is_tls, user_of
from kvservice.grpc.calls import CallContext
from kvservice.grpc.commands import check_database
from kvservice.grpc.convert import ReplyDropped, ReplyTooLarge
from kvservice.grpc.request_ids import once
from kvservice.grpc.session import ApiSession
from kvservice.grpc.unsent import UnsentAnswers
from kvservice.protocol.reply import Reply
from kvservice.protocol.reply_size import size_of
from kvservice.protocol.table import Args
from redan.kv.v1 import kv_pb2


class SessionEnded(OutcomeUnknownError):  # noqa: N818 - named like the other errors
    """The node is shutting down, or CLIENT KILL ended the stream."""

    reason = "SESSION_ENDED"
    default_text = "outcome: the node ended the call, and what it asked for may still be applied"


class Write(Protocol):
    """A request that may carry a request id."""

    @property
    def database(self) -> int:
        """The number of the database."""

    @property
    def request_id(self) -> str:
        """The id that deduplicates retries of the write; empty if there is none."""


class Read(Protocol):
    """A request that reads."""

    @property
    def database(self) -> int:
        """The number of the database."""

    @property
    def read_mode(self) -> kv_pb2.ReadMode:
        """How fresh the answer must be."""


class Backend:
    """The interface through which gRPC servicers run commands."""

    def __init__(
        self, connections: Connections, members: Members, unsent: UnsentAnswers, loop: AbstractEventLoop
    ) -> None:
        self.connections = connections
        self.replica = replica = connections.replica
        self.config = replica.config
        self._members = members
        self._unsent = unsent
        self._loop = loop
        self._open: set[ApiSession] = set()

    @property
    def cluster_id(self) -> str:
        """The name of the cluster."""
        return self._members.cluster_id

    def header(self) -> kv_pb2.ResponseHeader:
        """Return a response header with the current term and applied index."""
        replica = self.replica
        return kv_pb2.ResponseHeader(
            cluster_id=self.cluster_id,
            node=self.config.name,
            term=replica.node.term,
            index=replica.machine.index,
        )

    async def read(self, context: CallContext, request: Read, args: Args) -> Reply:
        """Run a read in the request's database and read mode. Raise InvalidField, SessionEnded."""
        return await self.one(context, request.database, args, request.read_mode)

    async def once(self, context: CallContext, request: Write, args: Args) -> Reply:
        """Run a write, deduplicated by the request's id. Raise InvalidField, SessionEnded."""
        return await self.one(context, request.database, once(self.replica.table, args, request.request_id))

    async def one(
        self,
        context: CallContext,
        database: int,
        args: Args,
        read_mode: kv_pb2.ReadMode = kv_pb2.READ_MODE_UNSPECIFIED,
    ) -> Reply:
        """Run one command for a unary call and return its reply. Raise InvalidField, SessionEnded, ReplyDropped."""
        check_database(database, self.replica.machine)
        with self.session(context, read_mode) as session:
            session.select(database)
            [reply] = await session.run([args])
            if (size_bytes := size_of(reply)) <= self.config.grpc_max_message_bytes:
                await self._unsent.wait_to_encode(context, size_bytes)
            if session.is_evicted:
                raise ReplyDropped
            return reply

    def check_size(self, reply: Reply) -> None:
        """Raise ReplyTooLarge for a reply that cannot be sent, before encoding doubles its memory."""
        size_bytes, size_bytes_max = size_of(reply), self.config.grpc_max_message_bytes
        if size_bytes > size_bytes_max:
            raise ReplyTooLarge(size_bytes, size_bytes_max)

    @contextmanager
    def session(
        self, context: CallContext, read_mode: kv_pb2.ReadMode = kv_pb2.READ_MODE_UNSPECIFIED
    ) -> Iterator[ApiSession]:
        """Open a session for a call, for the duration of the ``with`` block.

        Raise InvalidField for an unknown read mode, SessionEnded if the session is closed from outside, and
        ReplyDropped if the client memory limit evicts it.
        """
        session = ApiSession(self.connections, address_of(context), self._loop)
        session.is_tls = self.config.grpc_tls_addr is not None and is_tls(context)
        rights = self.replica.this_node.rights
        if rights.are_set:
            authorization = authorization_of(context)
            rights.represent(session, user_of(rights, self.config, authorization, address_of(context)))
        rights.note_early(session)
        seconds: float | None = context.time_remaining()
        if seconds is not None:
            session.end_in(seconds)
        if read_mode:
            session.read_as(read_mode)
        self._open.add(session)
        try:
            yield session
        except CancelledError:
            # A cancellation by the client passes through. One caused by closing the session becomes a status.
            if not session.is_killed:
                raise
            if (task := current_task()) is not None:
                task.uncancel()
            raise (ReplyDropped if session.is_evicted else SessionEnded) from None
        finally:
            self._open.discard(session)
            session.forget()

    def end_all(self) -> None:
        """End every session."""
        for session in list(self._open):
            session.close()

    def end_waiting(self) -> None:
        """End the sessions that wait for an element, a lock or the like."""
        for session in [each for each in self._open if each.awaited is not None]:
            session.close()

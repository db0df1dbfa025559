"""Implements RaftService, the RPCs that a node serves to other nodes.

Guarantees: with a cluster secret, a call's proof is checked before its request is read (UNAUTHENTICATED), and so is
its address under `PortRules`. Nothing but the greeting is read until the greeting is accepted, and a refusal gives its
reason (FAILED_PRECONDITION).
Only one process of each member is accepted. A new incarnation is refused while another process of that name answers or
keeps its stream open, because it may run on a copy of the data directory. Once it is accepted, its Exchange stream ends
the previous one, and older incarnations are refused.
Undecodable bytes end the stream with INVALID_ARGUMENT and are not delivered. The end of a stream is reported as the
loss of its sender in the same event-loop turn. Introduce and Challenge work from the start; the other RPCs return
UNAVAILABLE until `attach` is called.
Leaves to the caller: the logic of Introduce, Join and Forward, and stopping the server.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from time import monotonic
from typing import Any, Final, NamedTuple, NoReturn, Protocol

import grpc
from google.protobuf.message import DecodeError, Message

from persistence.errors import Damaged, DataDirIncompatible, StorageError
from redan.raft.v1 import raft_pb2
from replication.aio_reads import shielded
from replication.core.messages import Message as CoreMessage
from replication.forward_wire import Request, decode_request
from replication.http2.server import Context
from replication.peer_channel import UNAUTHENTICATED_MAX
from replication.peer_greeting import GreetingRefused, Introduction, NodeIdentity, runs_already
from replication.peer_pump import NextMessage, Pump, pump_of
from replication.peer_secret import (
    PROOF_KEY,
    UNNAMED,
    ClusterSecret,
    Unproven,
    is_optional_for,
    named_by,
    printable_name,
)
from replication.send_queue import RequestReader
from replication.snapshot_receiver import SnapshotReceiver, TransferRefused
from replication.unauthenticated import Unauthenticated, host_of
from replication.wire import StateDigest, WireError

SERVICE: Final = "redan.raft.v1.RaftService"
GREETING_SECONDS: Final = 10.0
"""Timeout for a call's first request, since a silent call uses up one of `PeerOptions.rpcs_max`."""
REFUSAL_SECONDS: Final = 0.5
"""How long grpc.aio's server lets a refused stream write its first request; well below the caller's timeout."""
SENDERS_MAX: Final = 128
"""How many senders' incarnations are remembered: twice the maximum number of members."""

RawContext = grpc.aio.ServicerContext[bytes, bytes]
_Handler = Callable[[bytes, RawContext], Awaitable[bytes | None]]
"""Takes the first request of a call, and returns the response if the call is unary."""


class RpcRefused(Exception):  # noqa: N818 -- it says what happened
    """What a handler raises to end its call with a status."""

    def __init__(self, code: grpc.StatusCode, text: str) -> None:
        self.code = code
        super().__init__(text)


class PeerListener(Protocol):
    """The Raft node's interface for incoming messages. No call blocks."""

    def receive(self, sender: str, incarnation: int, messages: list[CoreMessage]) -> None:
        """Handle a peer's messages in order."""

    def peer_lost(self, peer: str) -> None:
        """Report that a stream to or from a peer has ended or was refused."""


class PortRules(Protocol):
    """Whom a port without a secret serves. Each method returns the reason for a refusal, or an empty string."""

    def refusal_of_caller(self, caller: str) -> str:
        """For any call. ``caller`` is an address in gRPC's notation."""

    def refusal_of_newcomer(self) -> str:
        """For Join."""

    def refusal_of_member(self) -> str:
        """For a call with a member's greeting."""


class ForwardStream(Protocol):
    """The leader's side of one Forward stream."""

    peer: Introduction

    def pump(self, on_request: Callable[[Request], object], next_response: NextMessage) -> Pump:
        """Return the stream's pump. Its ``run`` raises RpcRefused if a request cannot be parsed."""


class Attached(NamedTuple):
    """The handlers that exist once the node is in a cluster."""

    listener: PeerListener
    snapshots: SnapshotReceiver
    forward: Callable[[ForwardStream], Awaitable[None]]
    """Serves one Forward stream until it ends; cancelled when the follower has gone."""
    on_digest: Callable[[str, StateDigest], None]


class _Inbound(NamedTuple):
    """The Exchange stream of a sender."""

    peer: Introduction
    task: asyncio.Task[Any]


async def _nobody_answers(_name: str) -> Mapping[str, int]:
    return {}


class PeerServicer:
    """The RaftService handlers of one node."""

    def __init__(
        self,
        identity: NodeIdentity,
        *,
        introduce: Callable[[raft_pb2.IntroduceRequest], raft_pb2.IntroduceResponse],
        join: Callable[[raft_pb2.JoinRequest], Awaitable[raft_pb2.JoinResponse]],
        find: Callable[[str], Awaitable[Mapping[str, int]]] = _nobody_answers,
        on_greeted: Callable[[Introduction], None] = lambda _introduction: None,
        on_stream_ended: Callable[[str], None] = lambda _sender: None,
        on_defect: Callable[[BaseException], None] | None = None,
        on_refused: Callable[[str, str, str], None] = lambda _name, _address, _text: None,
        on_claimed: Callable[[raft_pb2.Greeting], None] = lambda _greeting: None,
        secret: ClusterSecret | None = None,
        rules: PortRules | None = None,
    ) -> None:
        # find: returns the incarnation of each process that answers at a peer's known addresses, by address.
        # on_greeted: called when an Exchange stream begins. on_stream_ended: called when one ends without a successor.
        # on_defect: called with an unexpected exception of the listener; by default the event loop's handler gets it.
        # on_refused: called with a refused caller's claimed name, its address and the reason.
        # on_claimed: called with a greeting that takes this node for a member of another cluster.
        self._identity = identity
        self._introduce = introduce
        self._join = join
        self._find = find
        self._on_greeted = on_greeted
        self._on_stream_ended = on_stream_ended
        self._on_defect = on_defect or _report
        self._on_refused = on_refused
        self._on_claimed = on_claimed
        self._secret = secret
        self._rules = rules
        self._unauthenticated = Unauthenticated(_expire)
        self.bytes_received = self.messages_received = 0
        """Bytes and messages received from peers so far. Snapshots are counted by their receiver."""
        self.topics: dict[str, Callable[[bytes], Awaitable[bytes]]] = {}
        """The handlers of the Inspect RPC, by topic."""
        self.serve_link: Callable[[RawContext], Awaitable[None]] | None = None
        """Serves a stream from another shard, which has a greeting of its own (replication/shard_streams)."""
        self._attached: Attached | None = None
        self._inbound: dict[str, _Inbound] = {}
        self._incarnations: dict[str, int] = {}
        """The latest accepted incarnation of each sender, least recently seen first."""
        self._is_stopping = False

    def attach(self, attached: Attached) -> None:
        """Let peers speak to the node."""
        self._attached = attached

    @property
    def streams(self) -> int:
        """How many peers have an open stream of messages to this node."""
        return len(self._inbound)

    def has_stream_from(self, peer: str) -> bool:
        """Return whether a peer has an open stream to this node."""
        return peer in self._inbound

    def incarnation_of(self, peer: str) -> int:
        """Return the latest incarnation of a peer that was accepted; 0 if there is none."""
        return self._incarnations.get(peer, 0)

    def stop(self) -> None:
        """End the streams of peers, and report no losses from here on."""
        self._is_stopping = True
        for inbound in self._inbound.values():
            inbound.task.cancel()

    def methods(self) -> dict[str, Callable[[object, RawContext], Awaitable[None]]]:
        """Return the handler of each method of SERVICE, by its name.

        All are served as streams, which look the same on the wire: grpc.aio would read a unary request before its
        handler could check the caller.
        """
        handlers: dict[str, _Handler] = {
            "Exchange": self._exchange,
            "TransferSnapshot": self._transfer_snapshot,
            "Forward": self._forward,
            "Link": self._link,
            "Introduce": self._answer_introduce,
            "Join": self._answer_join,
            "Inspect": self._answer_inspect,
            "Challenge": self._challenge,
        }
        service = raft_pb2.DESCRIPTOR.services_by_name["RaftService"]
        return {one.name: partial(self._serve, handlers[one.name], one.client_streaming) for one in service.methods}

    async def _serve(self, handler: _Handler, is_stream: bool, _requests: object, context: RawContext) -> None:
        # The headers are sent before anything can cancel the call. If they were cancelled together with the first
        # response, grpc.aio would refuse the status, and the call would never end.
        if handler == self._challenge:
            await context.send_initial_metadata(())
            async with self._while_unauthenticated(context):
                raw = await _first_request(context)
                await context.write(await self._challenge(raw, context))
            return
        proof = await self._require_proof(context, is_stream)
        if compiled := _if_compiled(context):
            await compiled.admit()
        raw = await _first_request(context)
        await context.send_initial_metadata(() if proof is None else ((PROOF_KEY, proof),))
        if (response := await handler(raw, context)) is not None:
            await context.write(response)

    # -- Exchange ------------------------------------------------------------------------------------------------------

    async def _exchange(self, raw: bytes, context: RawContext) -> None:
        first = _parsed(raft_pb2.ExchangeRequest, raw)
        if first is not None and self._identity.is_claimed_by(first.greeting):
            self._on_claimed(first.greeting)
        attached = await self._require_attached(context)
        introduction = await self._accepted(context, first)
        sender, incarnation = introduction.name, introduction.incarnation
        task = asyncio.current_task()
        assert task is not None
        mine = _Inbound(introduction, task)
        before = self._inbound.get(sender)
        self._inbound[sender] = mine
        if before is not None:
            before.task.cancel()
        try:
            if before is not None and incarnation > before.peer.incarnation:
                attached.listener.peer_lost(sender)
            self._on_greeted(introduction)
            greeting = raft_pb2.ExchangeResponse(greeting=self._identity.greeting(sender))
            await context.write(greeting.SerializeToString())
            await pump_of(
                context, partial(self._receive, attached, sender, incarnation, RequestReader(monotonic))
            ).run()
        except WireError as error:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, f"{sender} sent no message: {error}")
        except asyncio.CancelledError:
            if self._inbound.get(sender) is not mine or self._is_stopping:
                # This node ended the stream. Send a status, or the peer would keep waiting for one.
                await context.abort(grpc.StatusCode.ABORTED, "a later stream took its place, or the node stops")
            raise
        finally:
            if self._inbound.get(sender) is mine:
                del self._inbound[sender]
                if not self._is_stopping:
                    self._guarded(attached.listener.peer_lost, sender)
                    self._on_stream_ended(sender)

    def _receive(self, attached: Attached, sender: str, incarnation: int, reader: RequestReader, raw: bytes) -> None:
        """Deliver one request of an Exchange stream. Raise WireError. Hot path."""
        self.bytes_received += len(raw)
        batch = reader.read(raw)
        messages, digest = batch.messages, batch.digest
        try:
            if messages:
                self.messages_received += len(messages)
                attached.listener.receive(sender, incarnation, messages)
            if digest is not None:
                attached.on_digest(sender, digest)
        except Exception as error:
            self._on_defect(error)
            raise

    def _guarded(self, call: Callable[..., None], *args: object) -> None:
        try:
            call(*args)
        except Exception as error:
            self._on_defect(error)
            raise

    # -- TransferSnapshot, Forward and Link ----------------------------------------------------------------------------

    async def _transfer_snapshot(self, raw: bytes, context: RawContext) -> None:
        attached = await self._require_attached(context)
        request = _parsed(raft_pb2.TransferSnapshotRequest, raw)
        header = request.header if request is not None else raft_pb2.SnapshotHeader()
        await self._accepted(context, header)
        try:
            await attached.snapshots.receive(header, lambda: _next_request(context), context.write)
        except TransferRefused as error:
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, str(error))
        except (Damaged, DataDirIncompatible) as error:
            await context.abort(grpc.StatusCode.DATA_LOSS, str(error))
        except StorageError as error:
            await context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, str(error))
        except asyncio.CancelledError:
            with suppress(grpc.aio.BaseError, RuntimeError):
                await context.abort(grpc.StatusCode.ABORTED, "a later transfer took its place, or the node stops")
            raise

    async def _forward(self, raw: bytes, context: RawContext) -> None:
        attached = await self._require_attached(context)
        request = _parsed(raft_pb2.ForwardRequest, raw)
        introduction = await self._accepted(context, request)
        greeting = raft_pb2.ForwardResponse(greeting=self._identity.greeting(introduction.name))
        await context.write(greeting.SerializeToString())
        try:
            await attached.forward(_ServedForward(introduction, context))
        except RpcRefused as error:
            await context.abort(error.code, str(error))

    async def _link(self, _raw: bytes, context: RawContext) -> None:
        await self._require_attached(context)
        if self.serve_link is None:
            await context.abort(grpc.StatusCode.UNIMPLEMENTED, f"{self._identity.name} takes no links from shards")
        await self.serve_link(context)

    # -- unary calls ---------------------------------------------------------------------------------------------------

    async def _answer_introduce(self, raw: bytes, context: RawContext) -> bytes:
        request = _parsed(raft_pb2.IntroduceRequest, raw)
        if request is None:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, "not a redan.raft.v1.IntroduceRequest")
        return self._introduce(request).SerializeToString()

    async def _answer_join(self, raw: bytes, context: RawContext) -> bytes:
        request = _parsed(raft_pb2.JoinRequest, raw)
        if request is None:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, "not a redan.raft.v1.JoinRequest")
        if self._rules is not None and (refusal := self._rules.refusal_of_newcomer()):
            await self._refuse_unproven(context, printable_name(request.name), Unproven(refusal), is_stream=False)
        try:
            response = await self._join(request)
        except RpcRefused as error:
            await context.abort(error.code, str(error))
        return response.SerializeToString()

    async def _answer_inspect(self, raw: bytes, context: RawContext) -> bytes:
        await self._require_attached(context)
        request = _parsed(raft_pb2.InspectRequest, raw) or raft_pb2.InspectRequest()
        await self._accepted(context, request)
        if request.topic not in self.topics:
            await context.abort(grpc.StatusCode.UNIMPLEMENTED, "this version does not know the topic")
        content = await self.topics[request.topic](request.argument)
        return raft_pb2.InspectResponse(content=content).SerializeToString()

    async def _challenge(self, raw: bytes, context: RawContext) -> bytes:
        request = _parsed(raft_pb2.ChallengeRequest, raw)
        if request is None:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, "not a redan.raft.v1.ChallengeRequest")
        if self._secret is None and is_optional_for(context.invocation_metadata() or ()):
            # Not logged as a refusal: the caller goes on without its secret.
            await context.abort(grpc.StatusCode.UNAUTHENTICATED, f"{self._identity.name} has no cluster secret")
        try:
            if self._secret is None:
                raise Unproven("it has a cluster secret, and this node has none")
            return raft_pb2.ChallengeResponse(
                nonce=self._secret.challenge(request.name, request.nonce, host_of(context.peer()))
            ).SerializeToString()
        except Unproven as error:
            await self._refuse_unproven(context, printable_name(request.name), error, is_stream=False)

    # -- authentication ------------------------------------------------------------------------------------------------

    async def _require_proof(self, context: RawContext, is_stream: bool) -> bytes | None:
        """Abort the call unless the caller knows the cluster secret or needs none; return this node's proof."""
        try:
            if self._rules is not None and (refusal := self._rules.refusal_of_caller(context.peer())):
                raise Unproven(refusal)
            return None if self._secret is None else self._secret.accept(context.invocation_metadata() or ())
        except Unproven as error:
            await self._refuse_unproven(context, named_by(context.invocation_metadata() or ()), error, is_stream)

    async def _refuse_unproven(self, context: RawContext, name: str, error: Unproven, is_stream: bool) -> NoReturn:
        self._on_refused(name, context.peer(), str(error))
        if is_stream:
            # If the refusal came while a grpc.aio caller was still writing, it would report "Internal error from Core"
            # in place of the reason. Only the compiled server can wait for a request without taking a long one.
            async with self._while_unauthenticated(context):
                await (_first_request(context) if _if_compiled(context) else asyncio.sleep(REFUSAL_SECONDS))
        await context.abort(grpc.StatusCode.UNAUTHENTICATED, f"{self._identity.name} refuses {name}: {error}")

    @asynccontextmanager
    async def _while_unauthenticated(self, context: RawContext) -> AsyncIterator[None]:
        """Abort the call if the block takes too long, or if newer calls need its place."""
        timeout = asyncio.timeout(GREETING_SECONDS)
        try:
            async with timeout:
                self._unauthenticated.add(timeout, host_of(context.peer()), UNAUTHENTICATED_MAX)
                try:
                    yield
                finally:
                    self._unauthenticated.discard(timeout)
        except TimeoutError:
            await context.abort(grpc.StatusCode.DEADLINE_EXCEEDED, "the caller has not authenticated in time")

    # -- accepting a stream --------------------------------------------------------------------------------------------

    async def _require_attached(self, context: RawContext) -> Attached:
        if self._attached is None or self._is_stopping:
            await context.abort(grpc.StatusCode.UNAVAILABLE, f"{self._identity.name} starts or stops")
        return self._attached

    async def _accepted(self, context: RawContext, first: _Greeted | None) -> Introduction:
        """Return the caller's greeting, or abort the call if it is refused."""
        try:
            peer = self._identity.accept(first.greeting if first is not None else raft_pb2.Greeting())
            if self._rules is not None and (refusal := self._rules.refusal_of_member()):
                raise GreetingRefused(refusal)
            if peer.incarnation > self._incarnations.get(peer.name, 0):
                self._refuse_second_process(peer, await self._find(peer.name))
            self._remember_start(peer)
        except GreetingRefused as error:
            name = printable_name(first.greeting.sender) if first is not None else UNNAMED
            self._on_refused(name, context.peer(), str(error))
            await _refuse(context, str(error))
        # The node may have begun to stop during the wait for ``_find``.
        await self._require_attached(context)
        return peer

    def _refuse_second_process(self, peer: Introduction, answering: Mapping[str, int]) -> None:
        """Raise GreetingRefused if another incarnation of this peer may still be running."""
        for address, incarnation in answering.items():
            if incarnation != peer.incarnation:
                raise GreetingRefused(runs_already(peer.name, address))
        inbound = self._inbound.get(peer.name)
        if inbound is None or inbound.peer.incarnation == peer.incarnation:
            return
        # After a power failure the old stream stays open until a ping times out. A new process that answers at the same
        # address has evidently replaced the old one, and need not wait for that.
        if not answering or inbound.peer.peer_address != peer.peer_address:
            raise GreetingRefused(
                f"another process of {peer.name} is still connected to {self._identity.name}; "
                "if it has ended, this one is accepted within seconds"
            )

    def _remember_start(self, peer: Introduction) -> None:
        """Record this incarnation as the peer's latest. Raise GreetingRefused if a later one was accepted."""
        latest = self._incarnations.get(peer.name, 0)
        if peer.incarnation < latest:
            raise GreetingRefused(
                f"{peer.name} started again since: this start has number {peer.incarnation}, and {latest} was here "
                "before; if its clock was set back, correct it and restart that node"
            )
        self._incarnations.pop(peer.name, None)
        self._incarnations[peer.name] = peer.incarnation
        while len(self._incarnations) > SENDERS_MAX:
            del self._incarnations[next(iter(self._incarnations))]


class _Greeted(Protocol):
    """A stream's first request, which carries a greeting."""

    @property
    def greeting(self) -> raft_pb2.Greeting:
        """The sender's greeting."""


class _ServedForward:
    """A Forward stream after its greeting."""

    def __init__(self, peer: Introduction, context: RawContext) -> None:
        self.peer = peer
        self._context = context

    def pump(self, on_request: Callable[[Request], object], next_response: NextMessage) -> Pump:
        """Return the stream's pump. Its ``run`` raises RpcRefused if a request cannot be parsed."""

        def parse(raw: bytes) -> Request:
            try:
                return decode_request(raw)
            except DecodeError:
                raise RpcRefused(grpc.StatusCode.INVALID_ARGUMENT, "not a redan.raft.v1.ForwardRequest") from None

        return pump_of(self._context, on_request, next_response, parse)


def _if_compiled(context: object) -> Context | None:
    return context if isinstance(context, Context) else None


def _expire(timeout: asyncio.Timeout) -> None:
    if not timeout.expired():
        timeout.reschedule(0)


async def _first_request(context: RawContext) -> bytes:
    """Return the first request, or empty bytes (never a valid greeting) if the stream ended first."""
    try:
        async with asyncio.timeout(GREETING_SECONDS):
            return await _next_request(context) or b""
    except TimeoutError:
        await context.abort(grpc.StatusCode.DEADLINE_EXCEEDED, f"no greeting within {GREETING_SECONDS:.0f} s")


async def _next_request(context: RawContext) -> bytes | None:
    """Return the next request of a stream; None at its end, whoever ended it."""
    try:
        raw = await (context.read() if _if_compiled(context) else shielded(context.read()))
    except grpc.aio.BaseError:
        return None
    return raw if isinstance(raw, bytes) else None


def _parsed[Proto: Message](kind: type[Proto], raw: bytes) -> Proto | None:
    try:
        return kind.FromString(raw)
    except DecodeError:
        return None


async def _refuse(context: RawContext, text: str) -> NoReturn:
    await context.abort(grpc.StatusCode.FAILED_PRECONDITION, text)


def _report(error: BaseException) -> None:
    loop = asyncio.get_running_loop()
    loop.call_exception_handler({"message": "a message of a peer could not be handled", "exception": error})

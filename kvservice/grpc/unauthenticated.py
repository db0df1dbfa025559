"""Runs the gRPC calls whose headers have no valid credentials, and all calls of health and reflection.

Such a call starts at its headers, on both servers. It takes a place in one of three quotas, and none in the ``Gate``:

    health and reflection on a connection that has authenticated     maxclients     no deadline
    other health Watches, once their request has arrived             open_max       no deadline
    all others                                                       CALLS_MAX      CALL_SECONDS

A health Watch has no deadline because client-side health checking keeps one open to every node, without credentials.
Health and reflection ignore credentials, so that they cannot be used to try passwords.

Guarantees: the request of a method that needs credentials is not read before they are accepted. When a quota is full, a
connection with few calls displaces the oldest call, so a probe gets through.
Leaves to the caller: limiting connections, and messages while they arrive. Only the compiled front can do that.
"""

from __future__ import annotations

import asyncio
import ssl
from collections import Counter, OrderedDict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from time import perf_counter_ns
from typing import Any, Final

import grpc
from google.protobuf.message import DecodeError

from kvservice.dispatch.router import Router
from kvservice.errors import DeadlinePassed, NoAuthentication, Overloaded, RedanError, WrongPassword, forget_frames
from kvservice.grpc.callers import (
    address_in,
    address_of,
    authorization_of,
    await_new_password,
    certificate_user_of,
    user_of,
)
from kvservice.grpc.calls import AnyMethod, CallContext, Gate, NotAMessage, delay_refusal, end_with, send_headers
from kvservice.grpc.front_context import UNAUTHENTICATED_MESSAGE_BYTES_MAX, FrontContext
from kvservice.grpc.transport_errors import MalformedStream, MessageTooLong
from kvservice.node.acl.certificate_users import await_new_user, await_user_of
from kvservice.node.acl.users import Permissions
from kvservice.node.memory_budget import MemoryBudget
from kvservice.protocol.reply import Pending
from kvservice.settings.config import Config
from replication.aio_reads import shielded

PUBLIC_PREFIXES: Final = ("/grpc.health.", "/grpc.reflection.")
"""The paths of the methods that need no credentials."""
URGENT_PREFIXES: Final = ("/redan.cluster.", "/redan.kv.v1.KVService/Delete", "/redan.kv.v1.KVService/Lease")
"""The paths of the methods that do not wait for memory on grpc.aio, where the size of a request is unknown."""
HEALTH_WATCH: Final = "/grpc.health.v1.Health/Watch"
CALLS_MAX: Final = 128
"""Probes and refusals take milliseconds, so few run at a time. Each may hold a reply of reflection."""
CALL_SECONDS: Final = 20.0
"""As long as a handshake may take."""
OPEN_MIN: Final = 256
FEW_CALLS: Final = 4
"""A connection with this many calls in a full quota is refused, so that it cannot displace all others."""
TOO_MANY: Final = "too many calls without credentials are open"


class Quota:
    """A bounded set of calls."""

    def __init__(self, size_max: Callable[[], int]) -> None:
        self.size_max = size_max
        self.calls: OrderedDict[LimitedCall, None] = OrderedDict()
        """The oldest first."""
        self.by_peer: Counter[str] = Counter()


class LimitedCall:
    """A call that counts towards a quota, and can be ended from outside."""

    def __init__(self, context: CallContext, scope: asyncio.Timeout, is_public: bool) -> None:
        self.context = context
        self.peer = context.peer()
        self.is_public = is_public
        self.quota: Quota | None = None
        self.error: RedanError | None = None
        self._scope = scope

    def move_to(self, quota: Quota | None) -> None:
        """Leave the current quota, and count towards another."""
        if (old := self.quota) is not None:
            del old.calls[self]
            old.by_peer[self.peer] -= 1
            if not old.by_peer[self.peer]:
                del old.by_peer[self.peer]
        self.quota = quota
        if quota is not None:
            quota.calls[self] = None
            quota.by_peer[self.peer] += 1

    def end(self, error: RedanError) -> None:
        """Interrupt the call, which then fails with an error."""
        self.move_to(None)
        if self.error is None:
            self.error = error
            self._scope.reschedule(0)


class UnauthenticatedCalls(grpc.aio.ServerInterceptor):
    """The quotas of one node, and the handlers that apply them."""

    def __init__(
        self,
        config: Config,
        permissions: Permissions,
        budget: MemoryBudget,
        router: Router,
        catch_up: Callable[[], Pending],
        gate: Gate,
    ) -> None:
        self._config = config
        self._budget = budget
        self._router = router
        self._catch_up = catch_up
        self._permissions = permissions
        self._gate = gate
        self.short = Quota(lambda: CALLS_MAX)
        self.watches = Quota(self.open_max)
        self.trusted = Quota(lambda: config.maxclients)

    def open_max(self) -> int:
        """Return how many connections, and how many health Watches, may stay open without credentials."""
        affordable = max(OPEN_MIN, self._budget.unauthenticated_max)
        return min(self._config.maxclients, affordable)

    def accepts(self, authorization: str | None, address: str, certificate_user: bytes) -> bool:
        """Return whether credentials are valid now, without recording a failure."""
        try:
            user_of(self._permissions, self._config, authorization, address, certificate_user, is_noted=False)
        except RedanError:
            return False
        return True

    async def await_user_of(self, connected: ssl.SSLSocket) -> bytes:
        """Return the name in the certificate of a new connection (node/acl/certificate_users)."""
        return await await_user_of(self._config, self._permissions, self._catch_up, connected)

    def handler_for(self, path: str, handler: Any) -> Any:
        """Wrap a method's handler. The result takes a request stream, because only those start at the headers."""
        if path.startswith(PUBLIC_PREFIXES):
            return grpc.stream_stream_rpc_method_handler(partial(self._run_public, path, handler))
        run = partial(self._run_protected, path, handler)
        if handler.response_streaming:
            return grpc.stream_stream_rpc_method_handler(run)
        return grpc.stream_unary_rpc_method_handler(run)

    async def intercept_service(self, continuation: Callable[[Any], Awaitable[Any]], handler_call_details: Any) -> Any:
        """Wrap every call on grpc.aio, which would otherwise receive any number of requests unseen."""
        handler, path = await continuation(handler_call_details), handler_call_details.method
        if handler is None:
            return AnyMethod().service(handler_call_details)
        return self.handler_for(path, handler)

    # -- methods that need credentials

    async def _run_protected(self, path: str, handler: Any, requests: Any, context: CallContext) -> Any:
        started_ns = perf_counter_ns()
        try:
            self._gate.check_cluster(context)
            user = await self._authenticate(context)
            if isinstance(context, FrontContext) and not context.lift_limits():
                raise Overloaded("the request arrived before this node knew its password, try again")
            memory = self._gate.requests
            receive = memory.receive if path.startswith(URGENT_PREFIXES) else partial(memory.receive_in_turn, user=user)
            request = requests if handler.request_streaming else _whole(await receive(context))
        except RedanError as error:
            forget_frames(error)
            stats = self._gate.methods[path[1:]]
            stats.by_code[error.grpc_status] = stats.by_code.get(error.grpc_status, 0) + 1
            if not handler.response_streaming:
                stats.lasted(perf_counter_ns() - started_ns)
            return await end_with(context, error)
        running = function_of(handler)(request, context)
        # grpc.aio keeps the frames of an aborted call until the next garbage collection.
        del request
        return await running

    async def _authenticate(self, context: CallContext) -> bytes:
        """Return the name of a call's user. Raise NoAuthentication, WrongPassword or ProtectedMode."""
        authorization, address = authorization_of(context), address_of(context)
        name = certificate_user_of(self._config, context) if authorization is None else b""
        check = partial(user_of, self._permissions, self._config, authorization, address, name)
        if name and not self._permissions.is_enabled(name):
            async with self._limited(context, is_public=False):
                await await_new_user(self._permissions, self._catch_up, name)
            # ``Gate.admit`` records the name if the call gets that far.
            with suppress(NoAuthentication):
                return check(is_noted=False)
            return check()
        with suppress(WrongPassword):
            return check(is_noted=False)
        try:
            if self._router.is_forwarding:
                async with self._limited(context, is_public=False):
                    await await_new_password(self._permissions, self._catch_up, authorization, address)
        except RedanError, asyncio.CancelledError:
            # The caller has learnt that the password was not accepted, so the attempt must be recorded.
            with suppress(RedanError):
                check()
            raise
        try:
            return check()
        except WrongPassword as error:
            with suppress(Overloaded, DeadlinePassed):
                async with self._limited(context, is_public=False):
                    await delay_refusal(context, error)
            error.delay_seconds = 0
            raise

    # -- health and reflection

    async def _run_public(self, path: str, handler: Any, _requests: Any, context: CallContext) -> None:
        try:
            self._gate.check_cluster(context)
            async with self._limited(context, is_public=True) as call:
                if handler.request_streaming:
                    request = _short_requests(handler, context)
                else:
                    request = _short_request(handler, _whole(await _read(context)))
                if path == HEALTH_WATCH and call.quota is self.short:
                    self._enter(call, self.watches)
                result = function_of(handler)(request, context)
                if not handler.response_streaming:
                    response = await result
                    await send_headers(context)
                    await context.write(handler.response_serializer(response))
                    return
                async with aclosing(result) as responses:
                    await send_headers(context)
                    async for response in responses:
                        await context.write(handler.response_serializer(response))
        except RedanError as error:
            forget_frames(error)
            await end_with(context, error)
        except grpc.aio.InternalError:
            # A write to a client that has just gone.
            raise asyncio.CancelledError from None

    # -- quotas

    @asynccontextmanager
    async def _limited(self, context: CallContext, *, is_public: bool) -> AsyncIterator[LimitedCall]:
        """Run a block within the quota and the deadline. Raise Overloaded or DeadlinePassed."""
        scope = asyncio.timeout(None)
        call = LimitedCall(context, scope, is_public)
        timer = asyncio.get_running_loop().call_later(CALL_SECONDS, self._expire, call)
        try:
            async with scope:
                if not self._promote(call):
                    self._enter(call, self.short)
                yield call
        except TimeoutError as error:
            raise call.error or error from None
        finally:
            timer.cancel()
            call.move_to(None)

    def _enter(self, call: LimitedCall, quota: Quota) -> None:
        """Give a call a place in a quota, if necessary that of the oldest call. Raise Overloaded."""
        if len(quota.calls) >= quota.size_max():
            if quota.by_peer[call.peer] >= FEW_CALLS:
                raise Overloaded(TOO_MANY)
            if not self._promote(oldest := next(iter(quota.calls))):
                oldest.end(Overloaded(TOO_MANY))
        call.move_to(quota)

    def _expire(self, call: LimitedCall) -> None:
        if call.quota is self.short and not self._promote(call):
            call.end(DeadlinePassed(f"a call without credentials may take {CALL_SECONDS:.0f} s"))

    def _promote(self, call: LimitedCall) -> bool:
        """Move a call to the quota of real clients if its connection has authenticated by now, and there is room."""
        if not call.is_public or len(self.trusted.calls) >= self.trusted.size_max():
            return False
        has_authenticated = isinstance(call.context, FrontContext) and call.context.has_authenticated_connection
        name = certificate_user_of(self._config, call.context)
        if has_authenticated or self.accepts(None, address_in(call.peer), name):
            call.move_to(self.trusted)
        return call.quota is self.trusted


def function_of(handler: Any) -> Any:
    """Return the function of a method's handler, whichever of the four kinds it is."""
    return handler.unary_unary or handler.unary_stream or handler.stream_unary or handler.stream_stream


def _whole(message: object) -> bytes:
    if not isinstance(message, bytes):
        raise MalformedStream("the call ends without a whole message")
    return message


def _short_request(handler: Any, message: bytes) -> Any:
    """Decode a request of health or reflection. Only grpc.aio lets a long one get this far."""
    if len(message) > UNAUTHENTICATED_MESSAGE_BYTES_MAX:
        raise MessageTooLong(f"a message is longer than {UNAUTHENTICATED_MESSAGE_BYTES_MAX} bytes")
    try:
        return handler.request_deserializer(message)
    except DecodeError:
        raise NotAMessage("the request is not a message of this method") from None


async def _read(context: CallContext) -> object:
    return await (context.read() if isinstance(context, FrontContext) else shielded(context.read()))


async def _short_requests(handler: Any, context: CallContext) -> AsyncIterator[Any]:
    while isinstance(message := await _read(context), bytes):
        yield _short_request(handler, message)

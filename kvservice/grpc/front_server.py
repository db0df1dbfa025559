"""A gRPC server on the compiled front, with the interface of grpc.aio's server, so that the same servicers run on both.

Every call that the fast path does not take runs its servicer in a task, as with grpc.aio.

Guarantees: deadlines, cancellation and status behave as with grpc.aio. A connection over the limit displaces the
oldest unauthenticated one, and is closed immediately if there is none.
Shutdown is graceful: clients get GOAWAY in two steps, so that calls on their way are answered. Running
calls get a grace period, and calls that outlast it end with SESSION_ENDED.
Leaves to the caller: binding the sockets, setting the limits (``front``), and certificates.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any, Final, NamedTuple, cast

import grpc

from kvservice.grpc.callers import address_in
from kvservice.grpc.front_context import DEADLINE_EXCEEDED, Call, FrontContext, ending_of, text_of
from kvservice.grpc.session import SessionEnded
from kvservice.grpc.unauthenticated import PUBLIC_PREFIXES, UnauthenticatedCalls, function_of
from kvservice.observability.logs import Event, Log
from kvservice.security.client_tls import ClientTls
from kvservice.security.handshakes import Handshakes, secured
from kvservice.sockets.listening import accept_clients
from kvservice.state_machine.defects import InternalError
from replication.http2.libraries import HAS_HTTP2

if HAS_HTTP2:
    from kvservice.grpc import front

BACKLOG: Final = 4096
"""The listen backlog."""
EXPIRE_SECONDS: Final = 0.05
"""How often the deadlines of incomplete requests are checked. One timer for all is cheaper than one for each."""
UNAUTHENTICATED_CONNECTIONS_MIN: Final = 256
"""Every connection begins unauthenticated, so clients that connect together need room even if `maxclients` is low."""
NOTICE_SECONDS: Final = 0.5
"""Time for a client's last calls to arrive at shutdown, if it does not answer the ping: more than a round trip."""
LINGER_SECONDS: Final = 0.5
"""Time for clients to read their last responses at shutdown, after the grace period."""

log = Log("grpc")


class CallDetails(NamedTuple):
    """The call details passed to a generic handler, like grpc.HandlerCallDetails."""

    method: str
    invocation_metadata: tuple[Any, ...] = ()


class Method:
    """A method with its handler."""

    __slots__ = ("batched", "handler", "is_public", "is_stream", "parse", "path")

    def __init__(self, path: str, handler: Any) -> None:
        self.path = path
        self.handler = handler
        self.is_public = path.startswith(PUBLIC_PREFIXES)
        self.is_stream: bool = handler.request_streaming
        self.parse: Callable[[bytes], Any] = handler.request_deserializer or bytes
        self.batched: Any = None
        """How the fast path runs it, if it does."""


class FrontServer:
    """Listens and runs calls."""

    def __init__(self, connections_max: int, unauthenticated: UnauthenticatedCalls) -> None:
        self.front = front.Front(self._begin, self.find)
        """The compiled part; its limits may be set."""
        self.front.flush_soon = self.flush_soon
        self.front.expire_soon = self._expire_soon
        self.front.accepts = self._accepts
        self.front.on_stalled = lambda address, size: log.warning(Event.CLIENT_TOO_SLOW, address=address, bytes=size)
        self.take_fast_path: Callable[[list[Call]], list[Call]] | None = None
        """Optional fast path: receives the ready calls of a poll and returns those that need their servicers."""
        self.end_batches: Callable[[], None] | None = None
        """Ends the calls that it has taken and not answered."""
        self._connections_max = connections_max
        self._unauthenticated = unauthenticated
        self._is_expiry_due = False
        self._handlers: list[Any] = []
        self._methods: dict[bytes, Method] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._listeners: list[socket.socket] = []
        self._handshakes: Handshakes | None = None
        self._loop = asyncio.get_running_loop()
        self._ticks: asyncio.TimerHandle | None = None
        self._is_flush_due = False

    # -- service registration, as in grpc.aio

    def add_generic_rpc_handlers(self, handlers: Iterable[Any]) -> None:
        """Add services."""
        self._handlers += handlers

    def add_registered_method_handlers(self, service: str, handlers: Mapping[str, Any]) -> None:
        """Do nothing: generated code also registers these methods through ``add_generic_rpc_handlers``."""

    def find(self, path: bytes) -> Method | None:
        """Return the method for a path, always as the same object, or None if there is none."""
        if path in self._methods:
            return self._methods[path]
        details = CallDetails(path.decode("latin-1"))
        for generic in self._handlers:
            if (handler := generic.service(details)) is not None:
                return self._methods.setdefault(path, Method(details.method, handler))
        return None

    # -- connections

    def start(self, listeners: list[socket.socket]) -> None:
        """Start serving on these bound sockets."""
        self._listeners = listeners
        self._loop.add_reader(self.front.fileno(), self.front.poll)
        for listener in listeners:
            listener.listen(BACKLOG)
            accept_clients(listener, self._serve, lambda error: log.warning(Event.ACCEPT_FAILED, error=error))
        self._ticks = self._loop.call_later(front.TICK_SECONDS, self._tick)

    def start_tls(self, listeners: list[socket.socket], tls: ClientTls) -> None:
        """Also serve TLS, on these bound sockets."""

        async def secure(connected: socket.socket) -> None:
            address = connected.getpeername()
            wrapped = await secured(tls.context("grpc"), connected)
            self._serve(wrapped, address, await self._unauthenticated.await_user_of(wrapped))

        self._handshakes = Handshakes(
            secure,
            lambda: self._connections_max - self.front.connections,
            lambda host, error: log.warning(Event.HANDSHAKE_FAILED, plane="grpc_tls", address=host, error=error),
        )
        self._handshakes.listen(listeners, BACKLOG)

    def _serve(self, connected: socket.socket, address: tuple[str, int], certificate_user: bytes = b"") -> None:
        if self.front.connections >= self._connections_max:
            self.front.drop_unauthenticated()
        if self.front.connections >= self._connections_max:
            connected.close()
            return
        is_ipv6 = connected.family == socket.AF_INET6
        peer = f"ipv6:[{address[0]}]:{address[1]}" if is_ipv6 else f"ipv4:{address[0]}:{address[1]}"
        self.front.add(connected, peer, certificate_user)
        log.debug(Event.CLIENT_CONNECTED, protocol="grpc", address=peer.partition(":")[2])
        # There is one for each health Watch, but half of the descriptors remain for TLS handshakes and real clients.
        wanted = max(UNAUTHENTICATED_CONNECTIONS_MIN, self._unauthenticated.open_max())
        if self.front.unauthenticated_connections > min(wanted, max(1, self._connections_max // 2)):
            self.front.drop_unauthenticated()

    def _accepts(self, authorization: bytes | None, peer: str, certificate_user: bytes) -> bool:
        text = None if authorization is None else text_of(authorization)
        return self._unauthenticated.accepts(text, address_in(peer), certificate_user)

    def _tick(self) -> None:
        self._ticks = self._loop.call_later(front.TICK_SECONDS, self._tick)
        self.front.tick()

    async def stop(self, grace: float | None) -> None:
        """Refuse new calls, give running calls ``grace`` seconds, then close all connections."""
        listeners, self._listeners = self._listeners, []
        for listener in listeners:
            self._loop.remove_reader(listener)
            listener.close()
        if self._handshakes is not None:
            await self._handshakes.close()
        if self._ticks is not None:
            self._ticks.cancel()
        self.front.announce_stop()
        await self._wait_for_clients_to_leave(NOTICE_SECONDS)
        self.front.refuse_new_calls()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=grace)
        if self.end_batches is not None:
            self.end_batches()
        running = [*self._tasks]
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)
        self.front.flush()
        await self._wait_for_clients_to_leave(LINGER_SECONDS)
        self._loop.remove_reader(self.front.fileno())
        self.front.close()

    async def _wait_for_clients_to_leave(self, seconds: float) -> None:
        # After the second GOAWAY, a connection without calls closes once its client has read the remaining output.
        if self.front.connections:
            empty = asyncio.Event()
            self.front.on_empty = empty.set
            with suppress(TimeoutError):
                await asyncio.wait_for(empty.wait(), seconds)

    # -- calls

    def _begin(self, calls: list[Call]) -> None:
        """Start the calls of a poll. A bug ends them all, because it is not known which have been started."""
        try:
            self._start_calls(calls)
        except Exception as error:
            for call in calls:
                call.finish(*ending_of(InternalError(f"unexpected {type(error).__name__}")))
            context = {"message": "calls could not be started", "exception": error, "protocol": self}
            self._loop.call_exception_handler(context)

    def _start_calls(self, calls: list[Call]) -> None:
        """Start a servicer task for each call of a poll that the fast path does not take."""
        for call in calls if self.take_fast_path is None else self.take_fast_path(calls):
            method: Method = call.method
            if call.is_limited:
                method = Method(method.path, self._unauthenticated.handler_for(method.path, method.handler))
            self.start_task(call, method, call.timeout_s)

    def start_task(self, call: Call, method: Method, seconds: float) -> asyncio.Task[None]:
        """Run a handler for a call whose deadline is in ``seconds``, which may be infinite."""
        context = FrontContext(call, method.handler.response_serializer, self._loop, self.flush_soon)
        if method.is_stream:
            context.receive()
        task = self._loop.create_task(self._run(method, call, context))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        call.on_closed = task.cancel
        if seconds < inf:
            context.deadline_s = self._loop.time() + seconds
            timer = self._loop.call_later(seconds, self._expire, call, task)
            task.add_done_callback(partial(_cancel, timer))
        return task

    def _expire_soon(self) -> None:
        if not self._is_expiry_due:
            self._is_expiry_due = True
            self._loop.call_later(EXPIRE_SECONDS, self._expire_requests)

    def _expire_requests(self) -> None:
        self._is_expiry_due = False
        self.front.expire_requests()

    def _expire(self, call: Call, task: asyncio.Task[None]) -> None:
        """End a call whose deadline has passed."""
        call.finish(*DEADLINE_EXCEEDED)
        task.cancel()
        self.flush_soon()

    async def _run(self, method: Method, call: Call, context: FrontContext) -> None:
        """Run the servicer of a call, and end the call in any case."""
        handler = method.handler
        try:
            if method.is_stream:
                running = function_of(handler)(context.requests(method.parse), context)
            else:
                running = function_of(handler)(method.parse(call.request), context)
                # The servicer frees a large request as soon as it has decoded it.
                call.request = b""
            response = await running
            if handler.response_streaming:
                context.end()
            else:
                context.respond(response)
        except grpc.aio.AbortError:
            # `context.abort` has already sent the status.
            pass
        except asyncio.CancelledError:
            call.finish(*ending_of(SessionEnded()))
            raise
        except Exception as error:
            call.finish(*ending_of(InternalError(f"unexpected {type(error).__name__}")))
            self._loop.call_exception_handler(
                {"message": f"{method.path} failed", "exception": error, "protocol": self}
            )
        finally:
            call.on_message = call.on_closed = None
            self.flush_soon()

    def flush_soon(self) -> None:
        """Schedule one flush for all responses of this event-loop iteration."""
        if not self._is_flush_due:
            self._is_flush_due = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._is_flush_due = False
        self.front.flush()


def _cancel(timer: asyncio.TimerHandle, _task: object) -> None:
    timer.cancel()


def as_server(server: FrontServer) -> grpc.aio.Server:
    """Cast the server to the type that generated grpc.aio code expects."""
    return cast(grpc.aio.Server, server)

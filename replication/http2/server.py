"""A server on the compiled transport, with the part of grpc.aio's interface that RaftService's handlers use.

Each call runs its handler in a task, which is cancelled when the client resets the call or its connection ends.
Messages are bytes. Deadlines are left to the clients, which reset their calls.

Guarantees: connections and running calls are bounded. With TLS the PEM files are read again for each connection; while
they cannot be used, the previous ones stay in force. Where TLS is optional, a connection's first byte says whether it
has TLS. At ``stop``, running calls get a grace period.
Until a handler admits one of its calls, a connection has a window of 64 KiB and a deadline, and gives way to new ones
(replication/unauthenticated). A call that is not admitted takes only short messages, and does not count as running.
Leaves to the caller: resolving the addresses to listen on, the handlers, and ending the calls that they do not admit.
Reference: gRPC over HTTP/2.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, NoReturn
from urllib.parse import quote

import grpc

from persistence.portable import set_no_delay
from replication.http2.calls import (
    CONTENT_TYPE,
    CallSide,
    Metadata,
    headers_of,
    metadata_of,
    tls_context,
)
from replication.http2.connecting import host_and_port
from replication.http2.libraries import HAS_HTTP2
from replication.peer_channel import UNAUTHENTICATED_MAX, PeerOptions
from replication.peer_pems import PeerTls, check_pems
from replication.unauthenticated import Unauthenticated

if HAS_HTTP2:
    from replication.http2 import compiled

BACKLOG: Final = 1024
ACCEPT_AGAIN_SECONDS: Final = 0.1
UNAUTHENTICATED_MESSAGE_BYTES_MAX: Final = 4096
"""A challenge has about 100 bytes, and a greeting a few hundred."""
TLS_HANDSHAKE: Final = b"\x16"
"""The first byte from a TLS client. HTTP/2 in plain text begins with "PRI"."""
DETAILS_CHARACTERS_MAX: Final = 600
"""Percent-encoded, a status message then stays below 8 KiB, from which gRPC's core may refuse metadata."""
RESPONSE_HEADERS: Final = ((b":status", b"200"), CONTENT_TYPE)
UNQUOTED: Final = "".join(chr(code) for code in range(32, 127) if chr(code) != "%")


class Server:
    """Listens, and runs calls."""

    def __init__(
        self, methods: Mapping[str, Callable[[None, Any], Awaitable[None]]], options: PeerOptions, tls: PeerTls | None
    ) -> None:
        # methods: the handler of each path, which reads and writes through its context.
        self._methods = methods
        self._limits = options.limits
        self._tls = tls
        self._context: compiled.TlsContext | None = None
        self._calls_max = options.rpcs_max
        self._connections_max = options.connections_max
        self._loop = asyncio.get_running_loop()
        self._listeners: list[socket.socket] = []
        self._arriving: set[asyncio.Task[compiled.TlsContext | None]] = set()
        """A task for each accepted connection that waits for its first byte or for the PEM files."""
        self._connections: set[compiled.Connection] = set()
        self._authenticated: set[compiled.Connection] = set()
        self._unauthenticated: Unauthenticated[Callable[[], object]] = Unauthenticated(
            lambda close: close(), options.greeting_seconds_max
        )
        """The method that ends each other connection, or its task in ``_arriving``."""
        self._calls: set[asyncio.Task[None]] = set()
        self._admitted: set[Context] = set()

    async def start(self, addresses: Sequence[str]) -> int:
        """Listen on addresses (host:port), all with one port, and return it. Raise OSError."""
        if self._tls is not None:
            await asyncio.to_thread(check_pems, self._tls)
            self._context = await asyncio.to_thread(tls_context, self._tls)
        port = 0
        for address in addresses:
            try:
                host, given = host_and_port(address)
                listener = _listening(host, given or port)
            except OSError as error:
                self._stop_listening()
                raise OSError(f"cannot listen on {address}: {error.strerror or error}") from error
            self._listeners.append(listener)
            self._listen(listener)
            port = listener.getsockname()[1]
        return port

    async def stop(self, grace: float) -> None:
        """Refuse new calls, give running ones ``grace`` seconds, and close all connections."""
        self._stop_listening()
        for task in self._arriving:
            task.cancel()
        try:
            if self._calls:
                await asyncio.wait(self._calls, timeout=grace)
        finally:
            # This cancels the calls that are left.
            for connection in [*self._connections]:
                connection.close()
        if tasks := self._calls | self._arriving:
            await asyncio.wait(tasks, timeout=grace)

    # -- connections

    def _listen(self, listener: socket.socket) -> None:
        if listener in self._listeners:
            self._loop.add_reader(listener.fileno(), self._accept, listener)

    def _stop_listening(self) -> None:
        listeners, self._listeners = self._listeners, []
        for listener in listeners:
            self._loop.remove_reader(listener.fileno())
            listener.close()

    def _accept(self, listener: socket.socket) -> None:
        try:
            connected, address = listener.accept()
        except BlockingIOError, ConnectionAbortedError:
            return
        except OSError:
            # Out of file descriptors. The caller stays in the kernel's backlog; retry later instead of spinning.
            self._loop.remove_reader(listener.fileno())
            self._loop.call_later(ACCEPT_AGAIN_SECONDS, self._listen, listener)
            return
        if len(self._authenticated) >= self._connections_max:
            connected.close()
        elif self._tls is None:
            self._serve(connected, address, None)
        else:
            task = self._loop.create_task(self._context_for(connected, self._tls))
            self._arriving.add(task)
            task.add_done_callback(self._arriving.discard)
            self._add_unauthenticated(task.cancel, address)
            task.add_done_callback(partial(self._arrived, connected, address))

    def _add_unauthenticated(self, close: Callable[[], object], address: tuple[str, int]) -> None:
        room = min(UNAUTHENTICATED_MAX, self._connections_max - len(self._authenticated))
        self._unauthenticated.add(close, address[0], room)

    async def _context_for(self, connected: socket.socket, tls: PeerTls) -> compiled.TlsContext | None:
        """Return the TLS context of a new connection; None if it may and does use plain text. Raise OSError."""
        if tls.is_optional:
            async with asyncio.timeout(self._limits.keepalive_seconds):
                if await _first_byte(connected) != TLS_HANDSHAKE:
                    return None
        with suppress(OSError):
            self._context = await asyncio.to_thread(tls_context, tls)
        return self._context

    def _arrived(
        self, connected: socket.socket, address: tuple[str, int], task: asyncio.Task[compiled.TlsContext | None]
    ) -> None:
        self._unauthenticated.discard(task.cancel)
        with connected, suppress(OSError, asyncio.CancelledError):
            tls = task.result()
            if self._listeners:
                self._serve(connected, address, tls)

    def _serve(self, connected: socket.socket, address: tuple[str, int], tls: compiled.TlsContext | None) -> None:
        with connected, suppress(OSError):
            connected.setblocking(False)
            set_no_delay(connected)
            connection = compiled.Connection(connected, tls, None, self._limits)
            connection.on_call = partial(self._begin, connection, _peer_of(address))
            connection.on_closed = partial(self._closed, connection)
            self._connections.add(connection)
            self._add_unauthenticated(connection.close, address)

    def _closed(self, connection: compiled.Connection) -> None:
        self._connections.discard(connection)
        self._authenticated.discard(connection)
        self._unauthenticated.discard(connection.close)

    # -- calls

    def _begin(self, connection: compiled.Connection, peer: str, stream: compiled.Stream) -> None:
        stream.message_bytes_max = UNAUTHENTICATED_MESSAGE_BYTES_MAX
        context = Context(stream, peer, partial(self._admit, connection))
        path = str(dict(context.invocation_metadata()).get(":path"))
        if not self._listeners:
            context.finish(grpc.StatusCode.UNAVAILABLE, "the server stops")
        elif path not in self._methods:
            context.finish(grpc.StatusCode.UNIMPLEMENTED, "the method is not known")
        else:
            task = context.task = self._loop.create_task(self._run(path, context))
            self._calls.add(task)
            task.add_done_callback(self._calls.discard)

    def _admit(self, connection: compiled.Connection, context: Context) -> bool:
        if len(self._admitted) >= self._calls_max:
            return False
        self._admitted.add(context)
        context.stream.message_bytes_max = self._limits.message_bytes_max
        if connection in self._connections and connection not in self._authenticated:
            self._authenticated.add(connection)
            self._unauthenticated.discard(connection.close)
            connection.open_window(self._limits.window_bytes)
        return True

    async def _run(self, path: str, context: Context) -> None:
        """Run the handler of a call, and end the call in any case."""
        try:
            await self._methods[path](None, context)
            context.finish(grpc.StatusCode.OK)
        except grpc.aio.BaseError:
            pass  # the call was aborted, or the client has gone
        except Exception as error:
            context.finish(grpc.StatusCode.UNKNOWN, f"unexpected {type(error).__name__}")
            self._loop.call_exception_handler({"message": f"{path} failed", "exception": error})
        finally:
            self._admitted.discard(context)
            context.finish(grpc.StatusCode.CANCELLED)


class Context(CallSide):
    """The server's side of a call."""

    stream: compiled.Stream

    def __init__(self, stream: compiled.Stream, peer: str, admit: Callable[[Context], bool]) -> None:
        super().__init__()
        self.stream = stream
        self.task: asyncio.Task[None] | None = None
        """The handler's, until the call is over."""
        self._peer = peer
        self._admit = admit
        self._has_responded = False
        self._is_finished = False
        stream.on_news = self._news

    def _news(self) -> None:
        self.on_news()
        if self.stream.is_closed and self.task is not None:
            self.task.cancel()
            self.task = None

    @property
    def is_over(self) -> bool:
        """Whether the call has its status, or the client has gone."""
        return self._is_finished or self.stream.is_closed

    async def admit(self) -> None:
        """Lift the limits of an unauthenticated caller, before the first read. Raises AbortError."""
        if not self._admit(self):
            await self.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, "too many calls are running")

    def peer(self) -> str:
        """Return the client's address in gRPC's notation, such as `ipv4:127.0.0.1:5000`."""
        return self._peer

    def invocation_metadata(self) -> Metadata:
        """Return the headers of the request."""
        return metadata_of(self.stream)

    async def send_initial_metadata(self, metadata: Metadata) -> None:
        """Send the headers of the response, unless they are sent already."""
        if not self._has_responded:
            self._has_responded = True
            self.stream.respond(RESPONSE_HEADERS + headers_of(metadata), True)

    async def read(self) -> Any:
        """Return the next message, or EOF."""
        return await self._next_message()

    async def write(self, message: bytes) -> None:
        """Send a message; wait while the client does not read. Raises BaseError if the call is over."""
        await self.send_initial_metadata(())
        if not await self._send(message):
            raise grpc.aio.BaseError("the call has ended")

    async def abort(self, code: grpc.StatusCode, details: str = "") -> NoReturn:
        """End the call with a status; raise AbortError."""
        self.finish(code, details)
        raise grpc.aio.AbortError

    def finish(self, code: grpc.StatusCode, details: str = "") -> None:
        """End the call with a status, after the message that is being sent. Only the first status counts."""
        if self._is_finished:
            return
        self._is_finished, self.task = True, None
        text = quote(details[:DETAILS_CHARACTERS_MAX].strip(), safe=UNQUOTED, errors="replace")
        trailers = ((b"grpc-status", b"%d" % code.value[0]), (b"grpc-message", text.encode()))
        if self._has_responded:
            self.stream.end(trailers)
        else:
            self._has_responded = True
            self.stream.respond(RESPONSE_HEADERS + trailers, False)
        self._changed.set()


async def _first_byte(connected: socket.socket) -> bytes:
    """Wait for the first byte of a connection, and leave it unread. Raise OSError."""
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(connected.fileno(), ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(connected.fileno())
    return connected.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)


def _listening(host: str, port: int) -> socket.socket:
    """Return a listening socket. As with gRPC's core, either wildcard address stands for both IP versions."""
    listener = None
    if host in ("::", "0.0.0.0"):
        host = "0.0.0.0"
        if socket.has_dualstack_ipv6():
            listener = socket.create_server(("::", port), family=socket.AF_INET6, backlog=BACKLOG, dualstack_ipv6=True)
    if listener is None:
        family, _, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        listener = socket.create_server(address, family=family, backlog=BACKLOG)
    listener.setblocking(False)
    return listener


def _peer_of(address: tuple[str, int]) -> str:
    host = address[0].removeprefix("::ffff:") if "." in address[0] else address[0]
    return f"ipv6:[{host}]:{address[1]}" if ":" in host else f"ipv4:{host}:{address[1]}"

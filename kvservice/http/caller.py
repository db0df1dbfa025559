"""One connection to the admin port: uvicorn's protocol for httptools, with the limits that it lacks.

Guarantees: a connection holds a bounded amount of input, however many requests it sends at once. A request is cancelled
    when its connection is lost. Requests that arrived before a malformed one are answered, and then the connection is
    closed. A request for another protocol, such as `Upgrade: h2c`, is answered as if it had not asked.
Leaves to the caller: closing connections whose request is overdue (http/admin).
"""

from __future__ import annotations

import asyncio
from collections import deque
from functools import partial
from typing import Final

import httptools
from starlette.types import ASGIApp, Receive, Scope, Send
from uvicorn.protocols.http.flow_control import FlowControl
from uvicorn.protocols.http.httptools_impl import STATUS_LINE, HttpToolsProtocol, RequestResponseCycle

from replication.unauthenticated import of_busiest_host

CONNECTIONS_MAX: Final = 64
"""Connections that have authenticated. One more evicts an idle one, or else the one that has waited longest."""
SPARE_CONNECTIONS: Final = 8
"""Other connections have these and the unused places, and evict only each other. So probes always get through."""
HEAD_BYTES_MAX: Final = 64 * 1024
"""Of a request line with its headers, and of the framing between two pieces of a chunked body."""
HEADERS_MAX: Final = 200
"""A parsed header takes far more memory than its bytes. Common proxies allow 100."""
TOO_LONG: Final = f"too many headers: the limits are {HEADERS_MAX}, and {HEAD_BYTES_MAX} bytes with the URL"
PIECE_BYTES: Final = 1024
"""The parser turns all that it is given into requests, so it gets this much between two checks of the limits."""
ABORT: Final = "abort"
"""Key in the ``state`` of a request's ASGI scope; its value is a function that aborts the connection."""
AUTHENTICATED: Final = "authenticated"
"""Likewise; the function reports that the request has valid credentials."""
CERTIFICATE: Final = "certificate"
"""Likewise; the value is the client's verified certificate, as ``getpeercert`` returns it, or None."""


class _Input(FlowControl):
    """Reads no more while earlier input waits to be parsed. uvicorn would read again for each pipelined request."""

    unparsed = b""

    def resume_reading(self) -> None:
        if self.read_paused and not self.unparsed:
            super().resume_reading()


class _Output:
    """Sends the head of a response with the first part of its body. uvicorn would make a system call for each."""

    __slots__ = ("_head", "_transport", "is_closing")

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self.is_closing = transport.is_closing
        self._head: bytes | None = None
        """None until uvicorn has written it, and empty once it is sent."""

    def write(self, data: bytes) -> None:
        if self._head is not None:
            self._transport.write(self._head + data)
            self._head = b""
        elif data.startswith(STATUS_LINE[100]):
            self._transport.write(data)
        else:
            self._head = data

    def close(self) -> None:
        self._transport.close()


class Caller(HttpToolsProtocol):
    """A connection to the admin port."""

    flow: _Input
    is_authenticated = False
    """Whether any of its requests has had valid credentials."""
    is_evicted = False
    since_s = 0.0
    """The event loop time of the connect, of the start of the current request, or else of the last response."""
    without_certificate: ASGIApp | None = None
    """The application to use if the client presents no certificate; None if no certificate is required."""
    _task: asyncio.Task[None] | None = None
    _head_bytes = 0
    _is_malformed = False

    @property
    def is_idle(self) -> bool:
        """Whether the last response has been sent, and no byte of another request has arrived."""
        return self.timeout_keep_alive_task is not None and not self.transport.get_write_buffer_size()

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Accept the connection. If the port is full, evict another that has not authenticated."""
        super().connection_made(transport)
        self.flow = _Input(transport)
        self._unanswered: deque[RequestResponseCycle] = deque()
        certificate = transport.get_extra_info("peercert")
        self.app_state = self.app_state | {
            ABORT: transport.abort,
            AUTHENTICATED: self._authenticated,
            CERTIFICATE: certificate,
        }
        if self.without_certificate is not None and not certificate:
            self.app = self.without_certificate
        self.since_s = self.loop.time()
        self.app = partial(self._serve, self.app)
        others = self._others()
        if len(others) >= CONNECTIONS_MAX + SPARE_CONNECTIONS:
            unknown = (one for one in others if not one.is_authenticated)
            of_busiest_host(unknown, lambda one: one.client[0] if one.client else "").evict()

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel the running request, so that an abandoned BLPOP takes nothing and no caller can pile requests up."""
        super().connection_lost(exc)
        self._unset_keepalive_if_required()
        # Break the reference cycles, so that the buffers are freed without the garbage collector.
        self.app, self.app_state = None, {}
        for cycle in filter(None, (*self._unanswered, self.cycle)):
            cycle.disconnected = True
            cycle.on_response = lambda: None
        for scope in filter(None, (self.scope, *(cycle.scope for cycle in self._unanswered))):
            scope["state"][AUTHENTICATED] = lambda: None
        self._unanswered.clear()
        self.pipeline.clear()
        if self._task is not None:
            self._task.cancel()
            self._task = None

    # -- eviction -----------------------------------------------------------------------------------------------------

    def _authenticated(self) -> None:
        if not self.is_authenticated:
            self.is_authenticated = True
            known = [one for one in self._others() if one.is_authenticated]
            if len(known) >= CONNECTIONS_MAX:
                known[0].evict()

    def evict(self) -> None:
        """Close the connection at once."""
        self.is_evicted = True
        self.transport.abort()

    def _others(self) -> list[Caller]:
        """Return the other connections, in the order of eviction."""
        # Closing ones count too: they wait for their client to read the response, or to end the TLS session.
        callers = (one for one in self.connections if isinstance(one, Caller) and not one.is_evicted)
        return sorted((one for one in callers if one is not self), key=lambda one: (not one.is_idle, one.since_s))

    # -- parsing ------------------------------------------------------------------------------------------------------

    def data_received(self, data: bytes | memoryview) -> None:
        """Start the timeout of a request at its first byte."""
        if self.is_idle:
            self.since_s = self.loop.time()
        self._parse(self.flow.unparsed + data)

    def _parse(self, data: bytes) -> None:
        """Parse until a request has to wait for an earlier one, and keep the rest."""
        self._unset_keepalive_if_required()
        at = 0
        while at < len(data) and not self.pipeline and not self._is_malformed:
            piece = data[at : at + PIECE_BYTES]
            self._head_bytes += len(piece)
            try:
                self.parser.feed_data(piece)
                at += len(piece)
            except httptools.HttpParserUpgrade as upgrade:
                data, at = self._head_without_upgrade() + data[at + upgrade.args[0] :], 0
                # The old parser would ignore all input after a request with `Connection: close`.
                self.parser = httptools.HttpRequestParser(self)
            except httptools.HttpParserCallbackError:
                # Unless the callback has refused the request, this is a bug, and the request may be running.
                if not self._is_malformed:
                    raise
            except httptools.HttpParserError as error:
                self._refuse(f"invalid HTTP request: {error}")
            if self._is_head_too_long():
                self._refuse(TOO_LONG)
        self.flow.unparsed = b"" if self._is_malformed else data[at:]
        if self.flow.unparsed:
            self.flow.pause_reading()

    def _head_without_upgrade(self) -> bytes:
        """Return the last request's head, to parse it again. The parser takes its body for another protocol."""
        method, version = self.parser.get_method(), self.parser.get_http_version().encode()
        if method == b"CONNECT":
            self._refuse("this is no proxy")
        headers = b"".join(b"%b:%b\r\n" % header for header in self.headers if header[0] != b"upgrade")
        return b"%b %b HTTP/%b\r\n%b\r\n" % (method, self.url, version, headers)

    def _is_head_too_long(self) -> bool:
        return self._head_bytes > HEAD_BYTES_MAX or len(self.headers or ()) > HEADERS_MAX

    def _refuse(self, reason: str) -> None:
        """Answer the request that is being parsed with an error, and parse nothing more."""
        if self._is_malformed:
            return
        self._is_malformed = True
        if complete := [cycle for cycle in self._unanswered if not cycle.more_body]:
            # The client would take an error for the response to one of these, which may be applied.
            complete[-1].keep_alive = False
            return
        status, text = (431, TOO_LONG) if self._is_head_too_long() else (400, reason)
        head = b"content-type: text/plain\r\ncontent-length: %d\r\nconnection: close\r\n\r\n" % (len(text) + 1)
        self.transport.write(STATUS_LINE[status] + head + text.encode() + b"\n")
        self.transport.close()

    def on_headers_complete(self) -> None:
        """Start a request, or queue it."""
        try:
            if self._is_head_too_long():
                raise httptools.HttpParserError(TOO_LONG)
            self._head_bytes = 0
            if self.parser.should_upgrade():
                return
            # uvicorn fails on an absolute URL without a path.
            if not self.url.startswith(b"/") and httptools.parse_url(self.url).path is None:
                raise httptools.HttpParserError("the URL has no path")
            super().on_headers_complete()
        except (httptools.HttpParserError, UnicodeError) as error:
            self._refuse(f"invalid HTTP request: {error}")
            raise  # stops the parser
        self._unanswered.append(self.cycle)
        # The response to HEAD has no body that would take the head along.
        if self.scope["method"] != "HEAD":
            self.cycle.transport = _Output(self.transport)  # type: ignore[assignment]
        # The parser reports the trailers of a chunked body as headers, and they must not count as such.
        self.headers = []

    def on_body(self, body: bytes) -> None:
        """Pass a part of the body on."""
        self._head_bytes = 0
        super().on_body(body)

    def on_message_complete(self) -> None:
        """End the body."""
        if not self.parser.should_upgrade():
            super().on_message_complete()

    # -- serving ------------------------------------------------------------------------------------------------------

    async def _serve(self, application: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
        if self not in self.connections:
            return
        self._task = asyncio.current_task()
        try:
            await application(scope, receive, send)
        except asyncio.CancelledError:
            if self in self.connections:
                raise

    def on_response_complete(self) -> None:
        """Go on with pipelined requests. Restart the timeout, for them and for the rest of the response."""
        self._unanswered.popleft()
        super().on_response_complete()
        self.since_s = self.loop.time()
        if self.flow.unparsed and not self.transport.is_closing():
            self._parse(self.flow.unparsed)
            self.flow.resume_reading()

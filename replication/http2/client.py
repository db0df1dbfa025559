"""A channel on the compiled transport, with the part of grpc.aio's interface that the calls between nodes use.

Messages are bytes. Unlike grpc.aio's, a channel makes one connection, at once, and never reconnects. Where TLS is
optional, it uses plain text if the server does not answer with TLS.

Guarantees: a call fails with the AioRpcError that grpc.aio would raise: UNAVAILABLE as soon as the connection is
refused, reset or fails its TLS checks, and DEADLINE_EXCEEDED after its timeout. The text of a lasting failure is the
same at each attempt, so that it is logged once.
Leaves to the caller: a timeout for each call, which also bounds connecting, and closing the channel.
Reference: gRPC over HTTP/2.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator
from functools import partial
from typing import Any, Final
from urllib.parse import unquote

import grpc

from replication.http2.calls import CONTENT_TYPE, CallSide, Limits, Metadata, headers_of, metadata_of
from replication.http2.connecting import connect, host_and_port
from replication.http2.libraries import HAS_HTTP2

if HAS_HTTP2:
    from replication.http2 import compiled

STATUS_BY_NUMBER: Final = {str(code.value[0]): code for code in grpc.StatusCode}
STATUS_BY_RESET: Final = {
    7: grpc.StatusCode.UNAVAILABLE,
    8: grpc.StatusCode.CANCELLED,
    11: grpc.StatusCode.RESOURCE_EXHAUSTED,
}
"""By HTTP/2 error code: REFUSED_STREAM, CANCEL and ENHANCE_YOUR_CALM. All others mean INTERNAL."""
NO_METHOD: Final = "/redan.raft.v1.RaftService/None"
"""A path that every server rejects, without any effect."""


class Channel:
    """One connection to ``host:port``."""

    def __init__(
        self,
        address: str,
        limits: Limits,
        tls: compiled.TlsContext | None,
        *,
        via: str = "",
        is_tls_optional: bool = False,
    ) -> None:
        # via: where to connect, if not to ``address``, whose host the certificate must name in any case.
        self._address = address
        self._via = via or address
        self._scheme = b"http" if tls is None else b"https"
        self._connection: compiled.Connection | None = None
        self._problem = ""
        """Why there is no connection, once that is final."""
        self._tls_problem = ""
        """Why optional TLS was given up."""
        self._waiting: list[Callable[[], None]] | None = []
        """Begins each call that was made while connecting; None afterwards."""
        self._connecting = asyncio.get_running_loop().create_task(self._connect(limits, tls, is_tls_optional))

    async def _connect(self, limits: Limits, tls: compiled.TlsContext | None, is_tls_optional: bool) -> None:
        try:
            connection = await self._open(limits, tls)
            if is_tls_optional and not await self._is_answered(connection):
                connection.close()
                self._tls_problem, self._connection, self._scheme = self.problem, None, b"http"
                await self._open(limits, None)
        except OSError as error:
            self._problem = f"failed to connect to {self._address}: {error.strerror or error}"
        finally:
            self._begin_waiting_calls()

    async def _open(self, limits: Limits, tls: compiled.TlsContext | None) -> compiled.Connection:
        host, _ = host_and_port(self._address)
        with await connect(*host_and_port(self._via)) as connected:
            self._connection = compiled.Connection(connected, tls, host, limits)
        return self._connection

    async def _is_answered(self, connection: compiled.Connection) -> bool:
        """Return whether the server answers a call. With TLS 1.3 it rejects a certificate only after the handshake."""
        call = Call(self, None)
        self._begin(call, NO_METHOD, b"", ())
        await call.code()
        return connection.is_established

    def _begin_waiting_calls(self) -> None:
        waiting, self._waiting = self._waiting, None
        for begin in waiting or ():
            begin()

    @property
    def problem(self) -> str:
        """Why the connection could not be made, or has ended; otherwise empty."""
        problem = self._problem if self._connection is None else str(self._connection.problem)
        return f"in plain text: {problem}; with TLS: {self._tls_problem}" if problem and self._tls_problem else problem

    def get_state(self) -> grpc.ChannelConnectivity:
        """Return READY if the server has answered and the connection is open."""
        if self._connection is not None and self._connection.is_established:
            return grpc.ChannelConnectivity.READY
        return grpc.ChannelConnectivity.TRANSIENT_FAILURE if self.problem else grpc.ChannelConnectivity.CONNECTING

    def unary_unary(self, path: str) -> Callable[..., Call]:
        """Return a function that begins a call with one request. Await the call for its response."""
        return partial(self._call, path)

    def stream_stream(self, path: str) -> Callable[..., Call]:
        """Return a function that begins a call with a stream in each direction."""
        return partial(self._call, path, None)

    def _call(self, path: str, request: bytes | None, *, timeout: float | None = None, metadata: Metadata = ()) -> Call:
        call = Call(self, timeout)
        if self._waiting is None:
            self._begin(call, path, request, metadata)
        else:
            self._waiting.append(partial(self._begin, call, path, request, metadata))
        return call

    def _begin(self, call: Call, path: str, request: bytes | None, metadata: Metadata) -> None:
        headers = (
            (b":method", b"POST"),
            (b":scheme", self._scheme),
            (b":path", path.encode()),
            (b":authority", self._address.encode()),
            (b"te", b"trailers"),
            CONTENT_TYPE,
            *headers_of(metadata),
        )
        if not call.done():
            call.begin(None if self._connection is None else self._connection.request(headers), request)

    async def close(self) -> None:
        """Close the connection, and end its calls."""
        self._problem = self._problem or "the connection was closed here"
        self._connecting.cancel()
        if self._connection is not None:
            self._connection.close()
        self._begin_waiting_calls()


class Call(CallSide):
    """The client's side of a call."""

    def __init__(self, channel: Channel, timeout_seconds: float | None) -> None:
        super().__init__()
        self._channel = channel
        self._status: tuple[grpc.StatusCode, str] | None = None
        self._timer: asyncio.TimerHandle | None = None
        if timeout_seconds is not None:
            self._timer = asyncio.get_running_loop().call_later(
                timeout_seconds, self._end, grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded"
            )

    def begin(self, stream: compiled.Stream | None, request: bytes | None) -> None:
        """Take the stream that the channel has opened, if it could, and send the request of a unary call."""
        if stream is None:
            self._end(grpc.StatusCode.UNAVAILABLE, self._channel.problem or "the connection takes no more calls")
            return
        self.stream = stream
        stream.on_news = self._news
        if request is not None:
            stream.write(request)
            stream.end()
        self._changed.set()

    def _news(self) -> None:
        stream = self.stream
        assert stream is not None
        if self._status is None and (stream.is_input_ended or stream.is_closed):
            self._end(*self._status_of(stream))
        else:
            self.on_news()

    def _status_of(self, stream: compiled.Stream) -> tuple[grpc.StatusCode, str]:
        if stream.is_input_ended:
            fields = dict(metadata_of(stream))
            if (number := fields.get("grpc-status")) is None:
                return grpc.StatusCode.UNKNOWN, f"the response has no gRPC status (HTTP {fields.get(':status')!s})"
            return STATUS_BY_NUMBER.get(str(number), grpc.StatusCode.UNKNOWN), unquote(fields.get("grpc-message", ""))
        if self._channel.problem:
            return grpc.StatusCode.UNAVAILABLE, self._channel.problem
        code = STATUS_BY_RESET.get(stream.error_code, grpc.StatusCode.INTERNAL)
        return code, f"the stream was reset with HTTP/2 error code {stream.error_code}"

    def _end(self, code: grpc.StatusCode, details: str) -> None:
        self._status = code, details
        if self._timer is not None:
            self._timer.cancel()
        if self.stream is not None:
            self.stream.cancel()
        self._changed.set()
        self.on_news()

    @property
    def is_over(self) -> bool:
        """Whether the call has its status."""
        return self._status is not None

    def done(self) -> bool:
        """Return whether the call has its status."""
        return self._status is not None

    async def _final_status(self) -> tuple[grpc.StatusCode, str]:
        await self._until(self.done)
        assert self._status is not None
        return self._status

    async def _raise_for_status(self) -> None:
        code, details = await self._final_status()
        if code is not grpc.StatusCode.OK:
            raise grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(), details)

    async def code(self) -> grpc.StatusCode:
        """Wait for the end of the call, and return its status code."""
        return (await self._final_status())[0]

    async def details(self) -> str:
        """Wait for the end of the call, and return its status message."""
        return (await self._final_status())[1]

    async def initial_metadata(self) -> Metadata:
        """Wait for the server's headers, and return them; none if the call has ended first."""
        await self._until(lambda: self.stream is not None and self.stream.has_headers)
        return () if self.stream is None else metadata_of(self.stream)

    async def read(self) -> Any:
        """Return the next message, or EOF after the last. Raises AioRpcError."""
        message = await self._next_message()
        if message is grpc.aio.EOF:
            await self._raise_for_status()
        return message

    async def write(self, message: bytes) -> None:
        """Send a message; wait while the server does not read. Raises AioRpcError, InvalidStateError."""
        if not await self._send(message):
            await self._raise_for_status()
            raise asyncio.InvalidStateError("the call has ended")

    def __await__(self) -> Generator[Any, None, bytes]:
        return self._response().__await__()

    async def _response(self) -> bytes:
        message = await self._next_message()
        await self._raise_for_status()
        if not isinstance(message, bytes):
            raise OSError("the call ended without a response")
        return message

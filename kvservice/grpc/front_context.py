"""An implementation of grpc.aio's ServicerContext for calls that arrive through the compiled front.

Guarantees: trailers, status details, streams and deadlines behave as with grpc.aio. Writing to a response stream waits
while the client does not read. A client whose messages are not being read can send at most one more window.
Leaves to the caller: running the servicer and ending the call (grpc/front_server). Responses are never compressed.
Reference: gRPC over HTTP/2 (status messages, binary metadata, timeouts).
"""

from __future__ import annotations

from asyncio import AbstractEventLoop, Event, Queue
from base64 import b64encode
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from typing import Any, Final, NoReturn, Protocol

import grpc
from grpc_status import rpc_status  # type: ignore[import-untyped]

from kvservice.cluster.client import CLUSTER_ID
from kvservice.errors import CommitTimeout, DeadlinePassed, RedanError
from kvservice.grpc.status import status_of
from kvservice.grpc.transport_errors import BY_REASON
from kvservice.state_machine.defects import InternalError

BINARY: Final = "-bin"
UNAUTHENTICATED_MESSAGE_BYTES_MAX: Final = 4096
"""The longest message of a call without valid credentials. Requests of health and reflection hold only a name."""


class Call(Protocol):
    """The interface of the compiled ``Call`` (grpc/front_calls.pxi)."""

    method: Any
    timeout_s: float
    credentials: Any
    authorization: bytes | None
    cluster_id: bytes | None
    request: bytes
    on_message: Callable[[bytes | None], object] | None
    on_closed: Callable[[], object] | None
    on_room: Callable[[], object] | None
    is_cancelled: bool
    is_limited: bool
    has_authenticated_connection: bool

    @property
    def peer(self) -> str:
        """Address of the client."""

    @property
    def is_tls(self) -> bool:
        """Whether the connection uses TLS."""

    @property
    def certificate_user(self) -> bytes:
        """The user that the client's certificate names, or empty."""

    @property
    def unsent_bytes(self) -> int:
        """Unsent response bytes of the whole connection."""

    @property
    def taken_bytes(self) -> int:
        """The response bytes that the client has taken on the whole connection."""

    def write_parts(self, parts: list[bytes]) -> bool:
        """Like ``write``, for a message that is not joined."""

    def lift_limits(self) -> bool:
        """Treat the call as authenticated from now on; return False if part of its request was discarded."""

    def accept(self) -> None:
        """Acknowledge a message of the request stream, so that the client can send more."""

    def answer(self, message: bytes) -> bool:
        """Finish with a single message; return whether it was queued."""

    def write(self, message: bytes) -> bool:
        """Send one message of a response stream; return whether the caller should wait for ``on_room``."""

    def send_headers(self) -> None:
        """Send the headers."""

    def finish(self, code: int = 0, text: bytes = b"", trailers: list[tuple[bytes, bytes]] | None = None) -> None:
        """End with a status."""


def quoted(text: str) -> bytes:
    """Percent-encode a status message for the grpc-message header."""
    return b"".join(b"%c" % byte if 32 <= byte < 127 and byte != 37 else b"%%%02X" % byte for byte in text.encode())


def encoded(metadata: Iterable[tuple[str, str | bytes]]) -> list[tuple[bytes, bytes]]:
    """Return metadata as headers."""
    headers = []
    for name, value in metadata:
        raw = value if isinstance(value, bytes) else value.encode()
        headers.append((name.encode(), b64encode(raw).rstrip(b"=") if name.endswith(BINARY) else raw))
    return headers


def ending_of(error: RedanError) -> tuple[int, bytes, list[tuple[bytes, bytes]]]:
    """Return the arguments of ``Call.finish`` for an error."""
    status = rpc_status.to_status(status_of(error))
    return status.code.value[0], quoted(status.details), encoded(status.trailing_metadata)


def refused(reason: str, text: bytes) -> tuple[int, bytes, list[tuple[bytes, bytes]]]:
    """Return the arguments of ``Call.finish`` for a call that the front itself refuses (grpc/transport_errors)."""
    return ending_of(BY_REASON[reason](text.decode()))


DEADLINE_EXCEEDED: Final = ending_of(CommitTimeout())
"""The arguments of ``Call.finish`` for a call whose deadline passes while it runs."""
REQUEST_TOO_LATE: Final = ending_of(DeadlinePassed())
"""The same for a call whose deadline passes before its request has arrived."""


def text_of(value: bytes) -> str:
    """Return the text of a header, as grpc.aio reads it."""
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value.decode("latin-1")


class FrontContext(grpc.aio.ServicerContext[Any, Any]):
    """The context of one call."""

    def __init__(
        self,
        call: Call,
        serialize: Callable[[Any], bytes] | None,
        loop: AbstractEventLoop,
        flush_soon: Callable[[], None],
    ) -> None:
        self._call = call
        self._serialize = serialize
        self._loop = loop
        self._flush_soon = flush_soon
        self._messages: Queue[bytes | None] | None = None
        self._trailing: list[tuple[str, str | bytes]] = []
        self._code = grpc.StatusCode.OK
        self._details = ""
        self.deadline_s: float | None = None
        """The call's deadline, on the event loop's clock."""
        self.take_at_once: Callable[[bytes], bool] | None = None
        """Is offered a message for which ``read`` waits, and returns whether it takes it."""
        self._is_reading = False
        self._is_in_poll = False

    # -- the request

    def peer(self) -> str:
        """Return the address of the client."""
        return self._call.peer

    def invocation_metadata(self) -> Any:
        """Return the credentials and the cluster id. The front keeps no other, because no servicer reads any."""
        entries = (("authorization", self._call.authorization), (CLUSTER_ID, self._call.cluster_id))
        return [(name, text_of(value)) for name, value in entries if value is not None]

    def time_remaining(self) -> float | None:  # type: ignore[override]  # as grpc.aio does, and its stubs do not say
        """Return the seconds until the deadline, or None if the call has none."""
        return None if self.deadline_s is None else max(0.0, self.deadline_s - self._loop.time())

    @property
    def has_authenticated_connection(self) -> bool:
        """Whether any call of the connection has had valid credentials."""
        return self._call.has_authenticated_connection

    def lift_limits(self) -> bool:
        """Treat the call as authenticated from now on; return False if part of its request was discarded."""
        return self._call.lift_limits()

    def receive(self) -> None:
        """Start queueing the messages of a request stream."""
        self._messages = Queue()
        self._call.on_message = self._arrive

    def _arrive(self, message: bytes | None) -> None:
        assert self._messages is not None
        if message is not None and self._is_reading and self.take_at_once is not None and self._messages.empty():
            self._is_in_poll = True
            try:
                is_taken = self.take_at_once(message)
            except Exception as error:
                # The stream must not go on behind a message that is lost.
                self._messages.put_nowait(None)
                self._call.finish(*ending_of(InternalError(f"unexpected {type(error).__name__}")))
                self._loop.call_exception_handler({"message": "a stream failed", "exception": error, "protocol": self})
                return
            finally:
                self._is_in_poll = False
            if is_taken:
                self._call.accept()
                return
        self._messages.put_nowait(message)

    async def read(self) -> Any:
        """Return the next message, or EOF."""
        assert self._messages is not None, "the call has no stream of requests"
        self._is_reading = True
        try:
            message = await self._messages.get()
        finally:
            self._is_reading = False
        if message is None:
            self._messages.put_nowait(None)
            return grpc.aio.EOF
        self._call.accept()
        self._flush_soon()
        return message

    async def requests(self, parse: Callable[[bytes], Any]) -> AsyncIterator[Any]:
        """Yield the messages of the client."""
        while (message := await self.read()) is not grpc.aio.EOF:
            yield parse(message)

    # -- the response

    @property
    def unsent_bytes(self) -> int:
        """Unsent response bytes of the whole connection."""
        return self._call.unsent_bytes

    def count_taken_bytes(self) -> int:
        """Return the response bytes that the client has taken on the whole connection."""
        return self._call.taken_bytes

    async def send_initial_metadata(self, initial_metadata: Any) -> None:
        """Send the response headers now. Custom initial metadata is not supported."""
        assert not initial_metadata, "headers of a servicer are not sent"
        self._call.send_headers()
        self._flush_soon()

    async def write(self, message: Any) -> None:
        """Send a message; return when the client has read enough for another one."""
        await self._sent(self._call.write(self._serialize(message) if self._serialize is not None else message))

    async def write_parts(self, parts: list[bytes]) -> None:
        """Like ``write``, for an encoded message that is not joined. This empties the list."""
        is_much = self._call.write_parts(parts)
        parts.clear()
        await self._sent(is_much)

    async def _sent(self, is_much: bool) -> None:
        self._flush_soon()
        if is_much:
            room = Event()
            self._call.on_room = room.set
            await room.wait()

    def write_at_once(self, message: bytes) -> None:
        """Send a short message without waiting. The caller has checked ``unsent_bytes``."""
        self._call.write(message)
        if not self._is_in_poll:
            self._flush_soon()

    def respond(self, response: Any) -> None:
        """End a call with its only message."""
        message = self._serialize(response) if self._serialize is not None else response
        if self._code is grpc.StatusCode.OK and not self._trailing:
            self._call.answer(message)
            return
        if self._code is grpc.StatusCode.OK:
            self._call.write(message)
        self.end()

    def end(self) -> None:
        """End the call with the status that the servicer has set."""
        self._call.finish(self._code.value[0], quoted(self._details), encoded(self._trailing))

    async def abort(self, code: grpc.StatusCode, details: str = "", trailing_metadata: Any = ()) -> NoReturn:
        """End the call with a status; raise AbortError."""
        self._code, self._details = code, details
        self._trailing += trailing_metadata or ()
        self.end()
        raise grpc.aio.AbortError

    async def abort_with_status(self, status: Any) -> NoReturn:
        """End the call with a status that has details; raise AbortError."""
        await self.abort(status.code, status.details, status.trailing_metadata)

    def set_trailing_metadata(self, trailing_metadata: Any) -> None:
        """Set the trailing metadata."""
        self._trailing = [*trailing_metadata]

    def trailing_metadata(self) -> Any:
        """Return the trailing metadata."""
        return tuple(self._trailing)

    def set_code(self, code: grpc.StatusCode) -> None:
        """Set the status with which the call will end."""
        self._code = code

    def code(self) -> grpc.StatusCode:
        """Return the status code."""
        return self._code

    def set_details(self, details: str) -> None:
        """Set the status message."""
        self._details = details

    def details(self) -> str:
        """Return the status message."""
        return self._details

    # -- compression, which the front does not support, and the client's identity

    def set_compression(self, compression: grpc.Compression) -> None:
        """Do nothing: responses are never compressed."""

    def disable_next_message_compression(self) -> None:
        """Do nothing: responses are never compressed."""

    def peer_identities(self) -> Iterable[bytes] | None:
        """Return None: servicers read ``auth_context`` instead."""
        return None

    def peer_identity_key(self) -> str | None:
        """Return None: servicers read ``auth_context`` instead."""
        return None

    def auth_context(self) -> Mapping[str, Iterable[bytes]]:
        """Return the transport security type of the connection, and the common name if that logs a client in."""
        security = b"ssl" if self._call.is_tls else b"insecure"
        return {"transport_security_type": [security], "x509_common_name": [self._call.certificate_user]}

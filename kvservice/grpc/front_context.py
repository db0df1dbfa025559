"""What a servicer gets with a call that the compiled front has taken: the context of grpc.aio.

Guarantees: metadata, status with details, streams and deadlines reach servicer and client as they do by grpc.aio. A
stream's client that does not read is waited for, and one whose messages are not read may send a window more.
Leaves to the caller: running the servicer and ending the call (grpc/front_server). Responses are never compressed.
Reference: gRPC over HTTP/2 (status messages, binary metadata, time-outs).
"""

from __future__ import annotations

from asyncio import AbstractEventLoop, Event, Queue
from base64 import b64decode, b64encode
from binascii import Error as NotBase64
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from typing import Any, Final, NoReturn, Protocol

import grpc
from grpc_status import rpc_status  # type: ignore[import-untyped]

from kvservice.errors import CommitTimeout, RedanError
from kvservice.grpc.status import status_of
from kvservice.grpc.transport_errors import BY_REASON

UNIT_SECONDS: Final = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
DIGITS_MAX: Final = 8
BINARY: Final = "-bin"


class Call(Protocol):
    """A call as the front has it (grpc/front_calls.pxi)."""

    method: Any
    timeout: bytes | None
    authorization: bytes | None
    metadata: list[tuple[bytes, bytes]] | None
    request: bytes
    on_message: Callable[[bytes | None], object] | None
    on_closed: Callable[[], object] | None
    on_room: Callable[[], object] | None
    is_over: bool

    @property
    def peer(self) -> str:
        """Address of the client."""

    @property
    def is_tls(self) -> bool:
        """Whether the client came by TLS."""

    @property
    def unsent_bytes(self) -> int:
        """Bytes of all answers of its connection that have not left."""

    def let_in(self, known: object) -> None:
        """Remember that the client may call."""

    def accept(self) -> None:
        """Let the client send on."""

    def answer(self, message: bytes) -> bool:
        """End with a message; return whether the client gets it."""

    def write(self, message: bytes) -> bool:
        """Send one of several messages; return whether the next should wait."""

    def send_headers(self) -> None:
        """Send the headers."""

    def finish(self, code: int = 0, text: bytes = b"", trailers: list[tuple[bytes, bytes]] | None = None) -> None:
        """End with a status."""


def quoted(text: str) -> bytes:
    """Return the message of a status as it has to be in a header."""
    return b"".join(b"%c" % byte if 32 <= byte < 127 and byte != 37 else b"%%%02X" % byte for byte in text.encode())


def seconds_of(timeout: bytes | None) -> float | None:
    """Return what a client's grpc-timeout means; None if there is none, or it is no time: grpc.aio ignores it then."""
    if not timeout or not timeout[:-1].isdigit() or len(timeout) > DIGITS_MAX + 1 or timeout[-1:] not in UNIT_SECONDS:
        return None
    return int(timeout[:-1]) * UNIT_SECONDS[timeout[-1:]]


def encoded(metadata: Iterable[tuple[str, str | bytes]]) -> list[tuple[bytes, bytes]]:
    """Return metadata as headers."""
    headers = []
    for name, value in metadata:
        raw = value if isinstance(value, bytes) else value.encode()
        headers.append((name.encode(), b64encode(raw).rstrip(b"=") if name.endswith(BINARY) else raw))
    return headers


def ending_of(error: RedanError) -> tuple[int, bytes, list[tuple[bytes, bytes]]]:
    """Return what ``Call.finish`` takes to end a call with an error."""
    status = rpc_status.to_status(status_of(error))
    return status.code.value[0], quoted(status.details), encoded(status.trailing_metadata)


def refused(reason: str, text: bytes) -> tuple[int, bytes, list[tuple[bytes, bytes]]]:
    """Return how a call ends that never reaches a servicer (grpc/transport_errors)."""
    return ending_of(BY_REASON[reason](text.decode()))


DEADLINE_EXCEEDED: Final = ending_of(CommitTimeout())
"""How a call ends whose client has given up while something was done for it."""


def text_of(value: bytes) -> str:
    """Return the text of a header, as grpc.aio reads it."""
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value.decode("latin-1")


def _decoded(name: bytes, value: bytes) -> tuple[str, str | bytes]:
    """Return a header as metadata; what is no base64 stays as it came."""
    key = name.decode("latin-1")
    if key.endswith(BINARY):
        try:
            return key, b64decode(value + b"=" * (-len(value) % 4), validate=True)
        except NotBase64:
            return key, value
    return key, text_of(value)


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
        """When the client gives up, by the event loop's clock."""

    # -- the client and what it sent

    def peer(self) -> str:
        """Return the address of the client."""
        return self._call.peer

    def invocation_metadata(self) -> Any:
        """Return the client's headers, but for those of its library."""
        call = self._call
        headers = [_decoded(name, value) for name, value in call.metadata or ()]
        if call.authorization is not None:
            headers.append(("authorization", text_of(call.authorization)))
        return tuple(headers)

    def time_remaining(self) -> float | None:  # type: ignore[override]  # as grpc.aio does, and its stubs do not say
        """Return in how many seconds the client gives up; None if it does not."""
        return None if self.deadline_s is None else max(0.0, self.deadline_s - self._loop.time())

    def receive(self) -> None:
        """Have the front pass on the messages of a stream of requests."""
        self._messages = Queue()
        self._call.on_message = self._messages.put_nowait

    async def read(self) -> Any:
        """Return the next message, or EOF."""
        assert self._messages is not None, "the call has no stream of requests"
        message = await self._messages.get()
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

    # -- what it gets

    @property
    def unsent_bytes(self) -> int:
        """Bytes of all answers of the client's connection that have not left."""
        return self._call.unsent_bytes

    async def send_initial_metadata(self, initial_metadata: Any) -> None:
        """Send the headers now; nobody here has any of his own."""
        assert not initial_metadata, "headers of a servicer are not sent"
        self._call.send_headers()
        self._flush_soon()

    async def write(self, message: Any) -> None:
        """Send a message; return when the client has read enough for another one."""
        is_much = self._call.write(self._serialize(message) if self._serialize is not None else message)
        self._flush_soon()
        if is_much:
            room = Event()
            self._call.on_room = room.set
            await room.wait()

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
        """Set what goes out beside the status."""
        self._trailing = [*trailing_metadata]

    def trailing_metadata(self) -> Any:
        """Return what goes out beside the status."""
        return tuple(self._trailing)

    def set_code(self, code: grpc.StatusCode) -> None:
        """Set the status with which the call will end."""
        self._code = code

    def code(self) -> grpc.StatusCode:
        """Return that status."""
        return self._code

    def set_details(self, details: str) -> None:
        """Set the text of that status."""
        self._details = details

    def details(self) -> str:
        """Return that text."""
        return self._details

    # -- what a port without TLS and compression has no answer for

    def set_compression(self, compression: grpc.Compression) -> None:
        """Do nothing: a response is sent as it is."""

    def disable_next_message_compression(self) -> None:
        """Do nothing: a response is sent as it is."""

    def peer_identities(self) -> Iterable[bytes] | None:
        """Return None: a certificate names no user."""
        return None

    def peer_identity_key(self) -> str | None:
        """Return None: a certificate names no user."""
        return None

    def auth_context(self) -> Mapping[str, Iterable[bytes]]:
        """Tell how the connection is secured."""
        return {"transport_security_type": [b"ssl" if self._call.is_tls else b"insecure"]}

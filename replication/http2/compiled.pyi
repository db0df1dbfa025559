import socket
from collections.abc import Callable

class TlsContext:
    """A key, a certificate and an authority, for connections in both directions."""

    def __init__(self, key: bytes, certificate: bytes, authority: bytes) -> None: ...

class Connection:
    """One HTTP/2 connection. It is a server's if ``host`` is None."""

    on_call: Callable[[Stream], object] | None
    """On a server: called with the stream of each new call."""
    on_closed: Callable[[], object] | None
    """Called once, after the streams have ended."""
    problem: str
    """Why the connection has ended; empty while it is open."""
    def __init__(
        self, connected: socket.socket, tls: TlsContext | None, host: str | None, limits: tuple[int, int, float]
    ) -> None: ...
    @property
    def is_established(self) -> bool:
        """Whether it is open, and the other side has answered with its HTTP/2 settings."""
    def open_window(self, window_bytes: int) -> None:
        """On a server: let the client send more than 64 KiB ahead."""
    def request(self, headers: tuple[tuple[bytes, bytes], ...]) -> Stream | None:
        """Begin a call; return None if the connection takes no more."""
    def close(self, problem: str = ...) -> None:
        """Close the socket and end all streams. What the kernel has not taken yet is lost."""

class Stream:
    """One HTTP/2 stream, which is one gRPC call."""

    on_news: Callable[[], None] | None
    """Called when input has arrived, or one of the attributes below has changed."""
    has_headers: bool
    is_input_ended: bool
    """Whether the peer has ended its side in order. Messages may still be waiting for ``take``."""
    is_closed: bool
    """Whether the stream has ended in both directions, was reset, or has lost its connection."""
    error_code: int
    """The HTTP/2 error code with which it was reset; otherwise 0."""
    is_sending: bool
    """Whether the last message is still being sent, so that ``write`` must not be called."""
    message_bytes_max: int
    def headers(self) -> list[tuple[bytes, bytes]]:
        """Return the headers and trailers that have arrived."""
    def take(self) -> bytes | None:
        """Return the next message; None if it is not complete. One that cannot be read resets the stream."""
    def write(self, message: bytes) -> None:
        """Send a message, at once as far as the socket and the peer's window allow."""
    def respond(self, headers: tuple[tuple[bytes, bytes], ...], has_body: bool) -> None:
        """Send a server's headers, once. Unless ``has_body``, they end the stream."""
    def end(self, trailers: tuple[tuple[bytes, bytes], ...] = ()) -> None:
        """End this side after the message that is being sent. Only the first call counts."""
    def cancel(self) -> None:
        """Reset the stream."""

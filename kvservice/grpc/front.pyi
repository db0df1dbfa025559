import socket
from collections.abc import Callable
from typing import Any, Final

from kvservice.grpc.front_context import Call

TICK_SECONDS: Final[float]
"""How often the caller must call ``tick``."""

class Front:
    """All gRPC clients of a node. The caller sets the limits and callbacks, which front.pyx describes."""

    message_bytes_max: int
    request_bytes_max: int
    requests_max: int
    unsent_bytes_max: int
    overloaded: tuple[Any, ...]
    unread: tuple[Any, ...]
    hold: Callable[[Any, int], object]
    may_read: Callable[[Any, int, int], bool]
    accepts: Callable[..., bool]
    on_empty: Callable[[], object] | None
    on_resumed: Callable[[int], object]
    on_ended: Callable[[Any], object]
    on_stalled: Callable[[str, int], object]
    flush_soon: Callable[[], object]
    expire_soon: Callable[[], object]
    def __init__(self, on_calls: Callable[[list[Call]], object], find: Callable[[bytes], object]) -> None: ...
    def fileno(self) -> int:
        """Return the epoll descriptor, which is readable when a client socket is ready."""
    @property
    def connections(self) -> int:
        """The number of open connections."""
    @property
    def held_bytes(self) -> int:
        """Total size of the requests that no servicer has taken yet."""
    @property
    def unauthenticated_connections(self) -> int:
        """The number of open connections that have not authenticated."""
    def drop_unauthenticated(self) -> None:
        """Close the oldest unauthenticated connection, if there is one. Must not be called during a poll."""
    def forget_credentials(self) -> None:
        """Check the next call of every connection again."""
    def add(self, connected: socket.socket, peer: str, certificate_user: bytes) -> None:
        """Take over a connected non-blocking socket. Its TLS handshake, if any, must be complete."""
    def poll(self) -> None:
        """Read from the ready sockets, dispatch their calls and write the responses."""
    def expire_requests(self) -> None:
        """End the calls whose deadline has passed while their request is incomplete."""
    def flush(self) -> None:
        """Write all pending responses, then run the ``on_room`` and ``on_closed`` callbacks that are due."""
    def tick(self) -> None:
        """Run the periodic checks of all connections."""
    def announce_stop(self) -> None:
        """Tell all clients to begin no more calls, but still accept the calls that are on their way."""
    def refuse_new_calls(self) -> None:
        """Stop waiting for the clients that have not answered the ping of ``announce_stop``."""
    def close(self) -> None:
        """Close all connections."""

"""Accepts connections on a TLS port and runs their handshakes.

Guarantees: pending handshakes are bounded in number and duration, so silent clients cannot exhaust the node's file
descriptors. At the limit one is dropped (replication/unauthenticated). Few handshakes start per event-loop turn: a
signature takes up to a few milliseconds, and a thousand in one turn would cost the leader its leadership. The long
turns of a busy node start more, so that the rate stays the same. None starts for a client that has given up.
Leaves to the caller: the certificates (security/client_tls), and the connection once it is established.
"""

from __future__ import annotations

import asyncio
import select
import socket
import ssl
from collections import deque
from collections.abc import Awaitable, Callable
from time import monotonic
from typing import Final

from kvservice.sockets.tls_errors import clear_tls_errors
from persistence.portable import set_no_delay
from replication.tasks import start_task
from replication.unauthenticated import Unauthenticated

HANDSHAKE_SECONDS: Final = 20.0
STARTED_MAX: Final = 1024
"""Handshakes for which OpenSSL holds buffers. A silent connection has none."""
BURST_SECONDS: Final = 3.0
"""At that limit, the busiest host's further handshakes wait this long before they displace its earlier ones. A client
that opens thousands of connections at once finishes those meanwhile."""
ACCEPT_AGAIN_SECONDS: Final = 0.1
ACCEPTS_MAX: Final = 100
"""Connections accepted per turn."""
START_SECONDS: Final = 0.004
"""One handshake starts for each such time that the last turn took."""
STARTS_MAX: Final = 32
"""In one turn."""


class Handshakes:
    """The unfinished connections of one TLS port."""

    def __init__(
        self,
        secure: Callable[[socket.socket], Awaitable[None]],
        room: Callable[[], int],
        on_failed: Callable[[str, str], None],
    ) -> None:
        # secure: runs the handshake and takes over the socket; raises OSError. room: returns how many handshakes may be
        # pending. on_failed: called with the client's host and the reason.
        self._secure = secure
        self._room = room
        self._on_failed = on_failed
        self._accepting: list[asyncio.Task[None]] = []
        self._unfinished: Unauthenticated[asyncio.Task[None]] = Unauthenticated(asyncio.Task.cancel)
        self._started: Unauthenticated[asyncio.Task[None]] = Unauthenticated(asyncio.Task.cancel)
        self._waiting: deque[tuple[socket.socket, asyncio.Future[None]]] = deque()
        """The handshakes that wait for their turn. ``_start_some`` is scheduled while there are any."""
        self._starts = 1
        """How many of them start in the next turn."""

    def __len__(self) -> int:
        return len(self._unfinished)

    def listen(self, listeners: list[socket.socket], backlog: int) -> None:
        """Accept on sockets that are bound."""
        for listener in listeners:
            listener.listen(backlog)
            listener.setblocking(False)
            self._accepting.append(start_task(self._accept(listener), "accept"))

    async def close(self) -> None:
        """Stop listening, and end the unfinished handshakes."""
        await asyncio.sleep(0)  # a task closes its socket only if it has begun
        tasks = [*self._accepting, *self._unfinished]
        self._accepting.clear()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _accept(self, listener: socket.socket) -> None:
        with listener:
            while True:
                await _ready(listener)
                try:
                    self._accept_some(listener)
                except BlockingIOError:
                    pass
                except OSError:
                    # Out of descriptors, or the client is gone. The other clients wait in the kernel's backlog.
                    await asyncio.sleep(ACCEPT_AGAIN_SECONDS)

    def _accept_some(self, listener: socket.socket) -> None:
        # Near the limit, connections must not arrive faster than handshakes start, or they would displace each other.
        for _ in range(max(1, min(ACCEPTS_MAX, self._room() // 2 - len(self._unfinished)))):
            connected, address = listener.accept()
            task = asyncio.create_task(self._finish(connected, address[0]))
            self._unfinished.add(task, address[0], self._room())
            task.add_done_callback(self._unfinished.discard)
            task.add_done_callback(self._started.discard)

    async def _wait_to_start(self, connected: socket.socket, host: str) -> None:
        await self._next_turn(connected)
        if len(self._started) >= STARTED_MAX and host == self._started.busiest_host:
            await asyncio.sleep(BURST_SECONDS)
            await self._next_turn(connected)
        task = asyncio.current_task()
        assert task is not None
        self._started.add(task, host, STARTED_MAX)

    async def _next_turn(self, connected: socket.socket) -> None:
        """Wait until a handshake may start. Raises ConnectionAbortedError if its client has gone by then."""
        loop = asyncio.get_running_loop()
        if not self._waiting:
            loop.call_soon(self._start_some)
        turn: asyncio.Future[None] = loop.create_future()
        self._waiting.append((connected, turn))
        await turn

    def _measure_turn(self, since_s: float) -> None:
        self._starts = max(1, min(STARTS_MAX, int((monotonic() - since_s) / START_SECONDS)))

    def _start_some(self) -> None:
        loop, count = asyncio.get_running_loop(), self._starts
        # This runs before the handshakes. If their own time counted, slow signatures would start ever more.
        loop.call_soon(self._measure_turn, monotonic())
        while self._waiting and count:
            connected, turn = self._waiting.popleft()
            if turn.cancelled():
                continue
            if _has_hung_up(connected):
                turn.set_exception(ConnectionAbortedError())
            else:
                turn.set_result(None)
                count -= 1
        if self._waiting:
            loop.call_soon(self._start_some)

    async def _finish(self, connected: socket.socket, host: str) -> None:
        is_taken = False
        try:
            connected.setblocking(False)
            set_no_delay(connected)
            async with asyncio.timeout(HANDSHAKE_SECONDS):
                await _ready(connected)
                if not connected.recv(1, socket.MSG_PEEK):
                    return  # a load balancer's TCP health check
                await self._wait_to_start(connected, host)
                await self._secure(connected)
            is_taken = True
        except OSError as error:
            self._on_failed(host, _reason(error))
        finally:
            if not is_taken:
                connected.close()


async def secured(context: ssl.SSLContext, connected: socket.socket) -> ssl.SSLSocket:
    """Run the server side of a handshake on a non-blocking socket that will be served without asyncio.

    Raises OSError, after closing the socket.
    """
    wrapped = context.wrap_socket(connected, server_side=True, do_handshake_on_connect=False)
    try:
        while True:
            try:
                wrapped.do_handshake()
            except (ssl.SSLWantReadError, ssl.SSLWantWriteError) as wanted:
                await _ready(wrapped, to_write=isinstance(wanted, ssl.SSLWantWriteError))
            else:
                return wrapped
    except BaseException:
        wrapped.close()
        raise
    finally:
        # Also after success: OpenSSL ignores a failure to send the session tickets.
        clear_tls_errors()


async def _ready(watched: socket.socket, *, to_write: bool = False) -> None:
    """Wait until a socket can be read, or written."""
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    add, remove = (loop.add_writer, loop.remove_writer) if to_write else (loop.add_reader, loop.remove_reader)
    add(watched.fileno(), ready.set)
    try:
        await ready.wait()
    finally:
        remove(watched.fileno())


def _has_hung_up(connected: socket.socket) -> bool:
    """Return whether a client has closed the connection, although its input is unread."""
    poller = select.poll()
    poller.register(connected, select.POLLRDHUP)
    return bool(poller.poll(0))


def _reason(error: OSError) -> str:
    if isinstance(error, TimeoutError):
        return f"not finished within {HANDSHAKE_SECONDS:.0f} s"
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the caller's certificate: {error.verify_message}"
    reason = getattr(error, "reason", None)
    if reason in ("WRONG_VERSION_NUMBER", "HTTP_REQUEST"):
        return "the caller does not speak TLS"
    return str(reason).lower().replace("_", " ") if reason else "the caller closed the connection"

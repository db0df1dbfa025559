"""Accepts connections on a TLS port and runs their handshakes.

Guarantees: pending handshakes are bounded in number and duration, so silent clients cannot exhaust the node's file
descriptors. At the limit one is dropped (replication/unauthenticated). Only one handshake starts per event-loop turn: a
signature takes up to a few milliseconds, and a thousand in one turn would cost the leader its leadership.
Leaves to the caller: the certificates (security/client_tls), and the connection once it is established.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable
from typing import Final

from kvservice.sockets.tls_errors import clear_tls_errors
from replication.unauthenticated import Unauthenticated

HANDSHAKE_SECONDS: Final = 20.0
STARTED_MAX: Final = 1024
"""Handshakes for which OpenSSL holds buffers. A silent connection has none."""
BURST_SECONDS: Final = 3.0
"""At that limit, the busiest host's further handshakes wait this long before they displace its earlier ones. A client
that opens thousands of connections at once finishes those meanwhile."""
ACCEPT_AGAIN_SECONDS: Final = 0.1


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
        self._turn = asyncio.Lock()

    def __len__(self) -> int:
        return len(self._unfinished)

    def listen(self, listeners: list[socket.socket], backlog: int) -> None:
        """Accept on sockets that are bound."""
        for listener in listeners:
            listener.listen(backlog)
            listener.setblocking(False)
            self._accepting.append(asyncio.create_task(self._accept(listener)))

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
                    connected, address = listener.accept()
                except OSError:
                    # Out of descriptors, or the client is gone. The other clients wait in the kernel's backlog.
                    await asyncio.sleep(ACCEPT_AGAIN_SECONDS)
                    continue
                task = asyncio.create_task(self._finish(connected, address[0]))
                self._unfinished.add(task, address[0], self._room())
                task.add_done_callback(self._unfinished.discard)
                task.add_done_callback(self._started.discard)

    async def _wait_to_start(self, host: str) -> None:
        await self._next_turn()
        if len(self._started) >= STARTED_MAX and host == self._started.busiest_host:
            await asyncio.sleep(BURST_SECONDS)
            await self._next_turn()
        task = asyncio.current_task()
        assert task is not None
        self._started.add(task, host, STARTED_MAX)

    async def _next_turn(self) -> None:
        async with self._turn:
            await asyncio.sleep(0)

    async def _finish(self, connected: socket.socket, host: str) -> None:
        is_taken = False
        try:
            connected.setblocking(False)
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            async with asyncio.timeout(HANDSHAKE_SECONDS):
                await _ready(connected)
                if not connected.recv(1, socket.MSG_PEEK):
                    return  # a load balancer's TCP health check
                await self._wait_to_start(host)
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


def _reason(error: OSError) -> str:
    if isinstance(error, TimeoutError):
        return f"not finished within {HANDSHAKE_SECONDS:.0f} s"
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the caller's certificate: {error.verify_message}"
    reason = getattr(error, "reason", None)
    if reason in ("WRONG_VERSION_NUMBER", "HTTP_REQUEST"):
        return "the caller does not speak TLS"
    return str(reason).lower().replace("_", " ") if reason else "the caller closed the connection"

"""Opens a TCP connection to ``host:port`` without blocking the event loop.

Guarantees: a name is resolved by the system for every connection. Each lookup has its own thread, so a DNS server that
does not answer delays neither the names in /etc/hosts nor the process's exit. There is one lookup at a time per
address. Of several IP addresses, one that does not answer delays the next only briefly. A cancelled connect leaves
nothing in the event loop, which may then be closed.
Leaves to the caller: the timeout.
Reference: RFC 8305.
"""

from __future__ import annotations

import asyncio
import os
import socket
from concurrent.futures import Future
from contextlib import suppress
from errno import EINPROGRESS
from threading import Thread
from typing import Any, Final

from persistence.portable import limit_unsent_bytes, set_no_delay

HEAD_START_SECONDS: Final = 0.25
"""How long one IP address is tried alone, as RFC 8305 recommends."""

_Place = tuple[socket.AddressFamily, socket.SocketKind, int, str, Any]
"""An item of ``getaddrinfo``."""

_lookups: Final[dict[tuple[str, int], Future[list[_Place]]]] = {}
"""The running lookups."""


def host_and_port(address: str) -> tuple[str, int]:
    """Split ``host:port`` or ``[host]:port``. Raise OSError."""
    host, _, port = address.rpartition(":")
    if not host or not (port.isascii() and port.isdigit()) or len(port) > 5 or int(port) > 0xFFFF:
        raise OSError(f"{address!r} is not host:port")
    return host.removeprefix("[").removesuffix("]"), int(port)


async def connect(host: str, port: int) -> socket.socket:
    """Return a connected non-blocking socket. Raise OSError."""
    places = await _resolve(host, port)
    attempts: list[asyncio.Task[socket.socket]] = []
    winner = None
    try:
        while winner is None:
            if places:
                attempts.append(asyncio.create_task(_connect_to(places.pop(0))))
            running = [attempt for attempt in attempts if not attempt.done()]
            if not running:
                return attempts[0].result()  # raises: all have failed
            timeout = HEAD_START_SECONDS if places else None
            await asyncio.wait(running, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
            winner = next((attempt for attempt in attempts if attempt.done() and not attempt.exception()), None)
        return winner.result()
    finally:
        for attempt in attempts:
            if attempt is not winner and not attempt.cancel() and not attempt.cancelled() and not attempt.exception():
                attempt.result().close()


async def accepting_address(host: str, port: int) -> str:
    """Return the ``ip:port`` at which a host accepts a connection, which is closed at once. Raise OSError."""
    with await connect(host, port) as connected:
        ip = connected.getpeername()[0]
    return f"[{ip}]:{port}" if ":" in ip else f"{ip}:{port}"


async def _connect_to(place: _Place) -> socket.socket:
    family, kind, protocol, _name, address = place
    made = socket.socket(family, kind, protocol)
    try:
        made.setblocking(False)
        set_no_delay(made)
        # By default the kernel queues megabytes, which a heartbeat cannot overtake.
        limit_unsent_bytes(made, 256 * 1024)
        # Not `loop.sock_connect`: uvloop's resolves the address again in libuv's thread pool, where the request waits
        # behind other lookups, cannot be cancelled, and fails with an error if it ends after the loop was closed.
        error = made.connect_ex(address)
        if error == EINPROGRESS:
            await _writable(made)
            error = made.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if error:
            raise OSError(error, os.strerror(error))
    except BaseException:
        made.close()
        raise
    return made


async def _writable(watched: socket.socket) -> None:
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    loop.add_writer(watched.fileno(), ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_writer(watched.fileno())


async def _resolve(host: str, port: int) -> list[_Place]:
    with suppress(OSError, ValueError):
        return [*socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)]
    lookup = _lookups.get((host, port))
    if lookup is None:
        lookup = _lookups[host, port] = Future()
        try:
            Thread(target=_look_up, args=(host, port, lookup), name="resolver", daemon=True).start()
        except RuntimeError as error:
            del _lookups[host, port]
            raise OSError(str(error)) from error
    loop, ended = asyncio.get_running_loop(), asyncio.Event()

    def wake(_lookup: object) -> None:
        # The lookup may outlast the event loop.
        with suppress(RuntimeError):
            loop.call_soon_threadsafe(ended.set)

    lookup.add_done_callback(wake)
    await ended.wait()
    return [*lookup.result()]


def _look_up(host: str, port: int, lookup: Future[list[_Place]]) -> None:
    try:
        try:
            places: list[_Place] = [*socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)]
        finally:
            del _lookups[host, port]
    except (OSError, ValueError) as error:
        lookup.set_exception(error if isinstance(error, OSError) else OSError(str(error)))
    else:
        lookup.set_result(places)

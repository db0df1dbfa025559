"""Binds a port on every address of every host that its setting names, and accepts clients for the compiled fronts.

Guarantees: ``[::]`` means IPv6 and IPv4, or IPv4 alone on a machine without IPv6. If a name resolves to several
addresses, the local ones are used. An address in use raises an OSError that names it.
Leaves to the caller: ``listen``.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from errno import EADDRINUSE, EADDRNOTAVAIL, EAFNOSUPPORT
from typing import Any, Final

from kvservice.settings.values import HostPort
from kvservice.sockets.accept_limit import AcceptLimit
from persistence.portable import reuse_address, set_no_delay

ANY_FAMILY: Final = "::"
ANY_IPV4: Final = "0.0.0.0"
NOT_HERE: Final = frozenset({EADDRNOTAVAIL, EAFNOSUPPORT})
"""The errors for an address or an address family that the machine does not have."""
FREE_PORT_ATTEMPTS: Final = 10
"""With port 0, the port that the system chooses for the first address may be in use on another."""
ACCEPT_AGAIN_SECONDS: Final = 0.1


async def bound(setting: str, address: HostPort) -> list[socket.socket]:
    """Return sockets that are bound to all addresses, on one port. Raise OSError, which names the setting."""
    attempts_left = 1 if address.port else FREE_PORT_ATTEMPTS
    while True:
        sockets: list[socket.socket] = []
        try:
            for host in address.hosts:
                await _bind(host, address.port, sockets)
        except OSError as error:
            for one in sockets:
                one.close()
            attempts_left -= 1
            if error.errno != EADDRINUSE or not attempts_left:
                raise OSError(f"{setting} {address} cannot be used: {error.strerror or error}") from error
        else:
            return sockets


async def grpc_addresses(setting: str, address: HostPort) -> list[str]:
    """Return the same addresses in gRPC's format, after checking that they can be bound. Raise OSError.

    For either wildcard host gRPC opens a dual-stack socket, so only one wildcard is returned.
    """
    sockets = await bound(setting, address)
    hosts = [str(one.getsockname()[0]) for one in sockets]
    for one in sockets:
        one.close()
    if ANY_FAMILY in hosts or ANY_IPV4 in hosts:
        hosts = [ANY_FAMILY if ANY_FAMILY in hosts else ANY_IPV4]
    return [str(HostPort(host, address.port)) for host in hosts]


def accept_clients(
    listener: socket.socket, serve: Callable[[socket.socket, Any], None], warn: Callable[..., None]
) -> None:
    """Call ``serve`` with each new connection and its address. To stop, remove the listener's reader and close it."""
    loop = asyncio.get_running_loop()
    limit = AcceptLimit(listener)
    is_tcp = listener.family != socket.AF_UNIX

    def accept_pending() -> None:
        for _ in range(limit.begin_turn()):
            try:
                connected, address = listener.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError as error:
                # Out of file descriptors. The client stays in the kernel's backlog; retry later instead of spinning.
                warn(error=str(error))
                loop.remove_reader(listener)
                loop.call_later(ACCEPT_AGAIN_SECONDS, accept_clients, listener, serve, warn)
                return
            connected.setblocking(False)
            if is_tcp:
                set_no_delay(connected)
            try:
                serve(connected, address)
            except Exception:
                with suppress(OSError):
                    connected.shutdown(socket.SHUT_RDWR)
                raise
        limit.note_reached()

    if listener.fileno() >= 0:
        loop.add_reader(listener, accept_pending)


async def _bind(host: str, port: int, sockets: list[socket.socket]) -> None:
    """Add a socket for each local address of a host. With port 0, the first socket chooses the port for all."""
    loop = asyncio.get_running_loop()
    names = (ANY_FAMILY, ANY_IPV4) if host == ANY_FAMILY else (host,)
    found = [place for name in names for place in await loop.getaddrinfo(name, port, type=socket.SOCK_STREAM)]
    others = len(sockets)
    taken = {one.getsockname()[0] for one in sockets}
    missing: OSError | None = None
    for family, kind, number, _name, place in dict.fromkeys(found):
        if place[0] in taken:
            continue
        try:
            one = socket.socket(family, kind, number)
            sockets.append(one)
            reuse_address(one)
            if family == socket.AF_INET6:
                one.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            one.bind((place[0], port or _port_of(sockets), *place[2:]))
            one.setblocking(False)
        except OSError as error:
            if error.errno not in NOT_HERE:
                raise
            missing = error
            if sockets and sockets[-1].getsockname()[1] == 0:
                sockets.pop().close()
    if missing is not None and len(sockets) == others:
        raise missing


def _port_of(sockets: list[socket.socket]) -> int:
    return int(sockets[0].getsockname()[1])

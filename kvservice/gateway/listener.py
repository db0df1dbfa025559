"""Accepts RESP connections, and enforces the client limit and the idle timeout.

Guarantees: there are at most ``maxclients`` sessions, or fewer if the open-file limit requires it. A client over the
limit gets Redis's error and is disconnected.
Leaves to the caller: everything after the accept (gateway/connection).
"""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final, cast

from kvservice.dispatch.connections import Connections
from kvservice.gateway import gate
from kvservice.gateway.connection import Connection
from kvservice.gateway.lingering_close import linger
from kvservice.gateway.outbox import Outbox
from kvservice.observability.logs import Event, Log
from kvservice.protocol.limits import Limits
from kvservice.security.handshakes import Handshakes, secured
from kvservice.settings.values import HostPort
from kvservice.sockets.listening import bound
from kvservice.sockets.open_files import clients_within_open_files
from kvservice.sockets.unix_socket import listening_at

BACKLOG: Final = 4096
"""The listen backlog. asyncio's default of 100 drops connections when thousands arrive at once."""
HANDSHAKES_MIN: Final = 8
"""TLS handshakes allowed even at the client limit, so that those clients get to read why they are refused."""
TOO_MANY: Final = b"-ERR max number of clients reached\r\n"
ACCEPTS_MAX: Final = 100
"""Connections accepted per event-loop iteration; each takes about 50 us."""
ACCEPT_AGAIN_SECONDS: Final = 0.1

log = Log("gateway")


class Refusal(asyncio.Protocol):
    """The protocol for a connection over the client limit."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the error and close."""
        transport = cast(asyncio.Transport, transport)  # uvloop's transports do not inherit from this class
        transport.write(TOO_MANY)
        transport.close()


class Listener:
    """The RESP listeners: TCP, TLS and the Unix socket."""

    def __init__(self, connections: Connections, loop: asyncio.AbstractEventLoop) -> None:
        self._connections = connections
        self._sessions = connections.this_node.sessions
        self._loop = loop
        self.port = 0
        self.tls_address: HostPort | None = None
        self._limits = Limits()
        self._outbox = Outbox(loop.call_soon)
        self._gate = gate.Gate(connections, self._limits, loop) if gate.is_built() else None
        self._sockets: list[socket.socket] = []
        self._unix_path: Path | None = None
        """The Unix socket file that this node created."""
        self._servers: list[asyncio.Server] = []
        """asyncio servers, used only without the compiled front."""
        self._handshakes = Handshakes(
            self._secure,
            lambda: max(HANDSHAKES_MIN, self._clients_max - len(self._sessions)),
            lambda host, error: log.warning(Event.HANDSHAKE_FAILED, plane="resp_tls", address=host, error=error),
        )
        # Flush as soon as a log entry or ReadIndex round is answered, rather than at the end of the iteration.
        connections.replica.runner.on_answered = self._flush
        connections.this_node.on_config_changed.append(self._config_changed)
        connections.replica.status.on_removed.append(self._removed)
        self._config_changed(frozenset())

    async def start(self, address: HostPort) -> int:
        """Start listening and return the port. Raises OSError if the address cannot be bound."""
        self._sockets = await bound("resp_addr", address)
        for listener in self._sockets:
            listener.listen(BACKLOG)
        self.port = int(self._sockets[0].getsockname()[1])
        config = self._connections.config
        if config.unixsocket is not None:
            self._sockets.append(listening_at(config.unixsocket, int(config.unixsocketperm, 8), BACKLOG))
            self._unix_path = config.unixsocket
        for listener in self._sockets:
            if self._gate is not None:
                self._loop.add_reader(listener, self._accept_all, listener)
                continue
            is_unix = listener.family == socket.AF_UNIX
            create = self._loop.create_unix_server if is_unix else self._loop.create_server
            self._servers.append(await create(self._accept, sock=listener, backlog=BACKLOG))
        if config.resp_tls_addr is not None:
            listeners = await bound("resp_tls_addr", config.resp_tls_addr)
            self._handshakes.listen(listeners, BACKLOG)
            self.tls_address = config.resp_tls_addr._replace(port=listeners[0].getsockname()[1])
            log.info(Event.LISTENING, plane="resp_tls", address=str(self.tls_address))
        return self.port

    async def stop(self) -> None:
        """Stop accepting connections. Existing sessions stay open."""
        for server in self._servers:
            server.close()
        if self._gate is not None:
            for listener in self._sockets:
                self._loop.remove_reader(listener)
                listener.close()
        self._servers.clear()
        self._sockets.clear()
        if self._unix_path is not None:
            self._unix_path.unlink(missing_ok=True)
            self._unix_path = None
        await self._handshakes.close()

    @property
    def is_sending(self) -> bool:
        """Whether any connection still has unsent replies or is in the middle of closing."""
        connections = (session for session in self._sessions.values() if isinstance(session, Connection))
        return any(each.is_closed or each.output_buffer_bytes for each in connections)

    def close_idle(self, now_s: float) -> None:
        """Close sessions that have been silent for longer than ``timeout`` seconds; call about once a second."""
        timeout_s = self._connections.config.timeout
        if timeout_s:
            for session in list(self._sessions.values()):
                if (
                    isinstance(session, Connection)
                    and now_s - session.last_active_s > timeout_s
                    and not session.pending
                ):
                    session.close(after_replies=False)

    def _removed(self, is_repeated: bool) -> None:
        """Close all connections. Later ones may still ask for INFO, and are closed when a command is refused."""
        if not is_repeated:
            for session in list(self._sessions.values()):
                # The replies that are outstanding would never come: this node receives no more entries.
                session.close(after_replies=False)

    def _flush(self) -> None:
        self._outbox.flush()
        if self._gate is not None:
            self._gate.flush()

    def _accept_all(self, listener: socket.socket) -> None:
        """Accept pending connections for the compiled front."""
        assert self._gate is not None
        for _ in range(ACCEPTS_MAX):
            try:
                connected, _address = listener.accept()
            except (BlockingIOError, ConnectionAbortedError):
                return
            except OSError as error:
                # Out of file descriptors. The client stays in the kernel's backlog; retry later instead of spinning.
                log.warning(Event.ACCEPT_FAILED, error=str(error))
                self._loop.remove_reader(listener)
                self._loop.call_later(ACCEPT_AGAIN_SECONDS, self._listen_again, listener)
                return
            connected.setblocking(False)
            if connected.family != socket.AF_UNIX:
                connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._serve(connected)

    def _serve(self, connected: socket.socket) -> None:
        """Hand a client to the compiled front, or refuse it if the client limit is reached."""
        assert self._gate is not None
        protocol = self._accept()
        if isinstance(protocol, Connection):
            self._gate.connect(connected, protocol)
        else:
            with suppress(OSError):
                connected.send(TOO_MANY)
            linger(self._loop, connected)

    async def _secure(self, connected: socket.socket) -> None:
        tls = self._connections.this_node.client_tls
        assert tls is not None
        if self._gate is None:
            await self._loop.connect_accepted_socket(self._accept, connected, ssl=tls.context("resp"))
        else:
            self._serve(await secured(tls.context("resp"), connected))

    def _listen_again(self, listener: socket.socket) -> None:
        if listener in self._sockets:
            self._loop.add_reader(listener, self._accept_all, listener)

    def _accept(self) -> asyncio.Protocol:
        connections = self._connections
        if len(self._sessions) >= self._clients_max:
            connections.stats.rejected_connections += 1
            return Refusal()
        return Connection(connections, self._limits, self._loop, self._outbox)

    def _config_changed(self, _fields: frozenset[str]) -> None:
        config = self._connections.config
        self._limits.bulk_bytes_max = config.value_bytes_max
        self._limits.query_buffer_bytes_max = config.query_buffer_bytes_max
        if self._gate is not None:
            self._gate.config_changed()
        self._clients_max = clients_within_open_files(config.maxclients)
        if self._clients_max < config.maxclients:
            log.warning(Event.CLIENTS_LIMITED, maxclients=config.maxclients, allowed_by_open_files=self._clients_max)

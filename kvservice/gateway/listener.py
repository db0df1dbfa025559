"""Accepts RESP connections, and enforces the client limit and the idle timeout.

Guarantees: there are at most ``maxclients`` sessions, or fewer if the open-file limit requires it. A client over the
limit takes the place of one that has not authenticated (gateway/logins), or else gets Redis's error and is
disconnected.
Leaves to the caller: everything after the accept (gateway/connection).
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from kvservice.dispatch.clients.defects import SessionFailedError
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.status import ReplicaStatus
from kvservice.gateway.cluster_connection import ClusterConnection
from kvservice.gateway.connection import Connection
from kvservice.gateway.gate import Gate
from kvservice.gateway.lingering_close import linger
from kvservice.gateway.logins import Logins
from kvservice.gateway.outbox import Outbox
from kvservice.node.acl.certificate_users import await_user_of
from kvservice.node.this_node import ThisNode
from kvservice.observability.logs import Event, Log
from kvservice.protocol.limits import Limits
from kvservice.protocol.reply import Pending
from kvservice.security.handshakes import Handshakes, secured
from kvservice.settings.values import HostPort
from kvservice.sockets.listening import accept_clients, bound
from kvservice.sockets.open_files import clients_within_open_files
from kvservice.sockets.unix_socket import listening_at

BACKLOG: Final = 4096
"""The listen backlog. asyncio's default of 100 drops connections when thousands arrive at once."""
HANDSHAKES_MIN: Final = 8
"""TLS handshakes allowed even at the client limit, so that those clients get to read why they are refused."""
TOO_MANY: Final = b"-ERR max number of clients reached\r\n"

log = Log("gateway")

NewGate = Callable[[Limits, asyncio.AbstractEventLoop], Gate]
NewConnection = Callable[[type[Connection], Limits, asyncio.AbstractEventLoop, Outbox, Logins], Connection]
"""These build a Gate and a Connection from the arguments that are not parts of the node (kvservice/assembly)."""


class SentinelConnection(Connection):
    """A connection to ``sentinel_addr`` (node/commands/sentinel)."""

    is_sentinel = True


class Listener:
    """The RESP listeners: the plain and the cluster port, each also with TLS, the Sentinel port and the Unix socket."""

    def __init__(
        self,
        this_node: ThisNode,
        status: ReplicaStatus,
        runner: Runner,
        catch_up: Callable[[], Pending],
        new_gate: NewGate,
        new_connection: NewConnection,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self._config = this_node.config
        self._stats = this_node.stats
        self._this_node = this_node
        self._catch_up = catch_up
        self._sessions = this_node.sessions
        self._new_connection = new_connection
        self._loop = loop
        self.port = 0
        self.addresses: dict[str, HostPort] = {}
        """Of the optional ports that are configured: resp_tls, sentinel, cluster and cluster_tls."""
        self._limits = Limits()
        self._logins = Logins()
        self._outbox = Outbox(loop.call_soon)
        self._gate = new_gate(self._limits, loop)
        self._sockets: list[socket.socket] = []
        """The listening sockets without TLS."""
        self._unix_path: Path | None = None
        """The Unix socket file that this node created."""
        self._handshakes: list[Handshakes] = []
        """One for each TLS port."""
        # Flush as soon as a log entry or ReadIndex round is answered, rather than at the end of the iteration.
        runner.on_answered.append(self._flush)
        this_node.on_config_changed.append(self._config_changed)
        status.on_removed.append(self._removed)
        status.on_leader_change.append(self._leader_changed)
        self._config_changed(frozenset())

    async def start(self, address: HostPort) -> int:
        """Start listening and return the plain port. Raises OSError if an address cannot be bound."""
        config = self._config
        listeners = await bound("resp_addr", address)
        self.port = int(listeners[0].getsockname()[1])
        self._listen(listeners, Connection)
        if config.unixsocket is not None:
            unix = listening_at(config.unixsocket, int(config.unixsocketperm, 8), BACKLOG)
            self._unix_path = config.unixsocket
            self._listen([unix], Connection)
        if config.resp_tls_addr is not None:
            self._listen_with_tls("resp_tls", await self._open("resp_tls", config.resp_tls_addr), Connection)
        if config.sentinel_addr is not None:
            self._listen(await self._open("sentinel", config.sentinel_addr), SentinelConnection)
        if config.cluster_addr is not None:
            self._listen(await self._open("cluster", config.cluster_addr), ClusterConnection)
        if config.cluster_tls_addr is not None:
            listeners = await self._open("cluster_tls", config.cluster_tls_addr)
            self._listen_with_tls("cluster_tls", listeners, ClusterConnection)
        return self.port

    async def _open(self, plane: str, address: HostPort) -> list[socket.socket]:
        listeners = await bound(f"{plane}_addr", address)
        self.addresses[plane] = address._replace(port=listeners[0].getsockname()[1])
        for listener in listeners:
            listener.listen(BACKLOG)
        log.info(Event.LISTENING, plane=plane, address=str(self.addresses[plane]))
        return listeners

    def _listen(self, listeners: list[socket.socket], kind: type[Connection]) -> None:
        for listener in listeners:
            listener.listen(BACKLOG)
            self._sockets.append(listener)
            warn = partial(log.warning, Event.ACCEPT_FAILED)
            accept_clients(listener, lambda connected, _address: self._serve(kind, connected), warn)

    def _listen_with_tls(self, plane: str, listeners: list[socket.socket], kind: type[Connection]) -> None:
        def room() -> int:
            of_others = sum(len(other) for other in self._handshakes if other is not handshakes)
            return max(HANDSHAKES_MIN, self._clients_max - len(self._sessions) - of_others)

        handshakes = Handshakes(
            partial(self._secure, kind),
            room,
            lambda host, error: log.warning(Event.HANDSHAKE_FAILED, plane=plane, address=host, error=error),
        )
        self._handshakes.append(handshakes)
        handshakes.listen(listeners, BACKLOG)

    async def stop(self) -> None:
        """Stop accepting connections. Existing sessions stay open."""
        for listener in self._sockets:
            self._loop.remove_reader(listener)
            listener.close()
        self._sockets.clear()
        if self._unix_path is not None:
            self._unix_path.unlink(missing_ok=True)
            self._unix_path = None
        for handshakes in self._handshakes:
            await handshakes.close()

    @property
    def is_sending(self) -> bool:
        """Whether any connection still has unsent replies or is in the middle of closing."""
        connections = (session for session in self._sessions.values() if isinstance(session, Connection))
        return any(each.is_closed or each.output_buffer_bytes for each in connections)

    def close_idle(self, now_s: float) -> None:
        """Close sessions that have been silent for longer than ``timeout`` seconds; call about once a second.

        As in Redis, a client is not idle while it waits for a reply or for messages.
        """
        timeout_s = self._config.timeout
        if timeout_s:
            for session in list(self._sessions.values()):
                if session.holds or session.has_batched_pop or session.subscribed_names or session.is_monitor:
                    session.last_active_s = now_s
                elif isinstance(session, Connection) and now_s - session.last_active_s > timeout_s:
                    session.count_scripts()
                    if session.pending or session.waits_for_memory:
                        session.last_active_s = now_s
                    else:
                        session.close(after_replies=False)

    def _leader_changed(self) -> None:
        for session in self._sessions.values():
            if isinstance(session, ClusterConnection):
                session.follow_leader()

    def _removed(self, is_repeated: bool) -> None:
        """Close all connections. Later ones may still ask for INFO, and are closed when a command is refused."""
        if not is_repeated:
            for session in list(self._sessions.values()):
                # The replies that are outstanding would never come: this node receives no more entries.
                session.close(after_replies=False)

    def _flush(self) -> None:
        self._outbox.flush()
        self._gate.flush()

    def _serve(self, kind: type[Connection], connected: socket.socket) -> None:
        """Hand a client to the compiled front, or refuse it if the client limit is reached."""
        try:
            if len(self._sessions) < self._clients_max or self._logins.make_room():
                connection = self._new_connection(kind, self._limits, self._loop, self._outbox, self._logins)
                self._gate.connect(connected, connection)
                return
        except Exception as error:
            # The front may have the descriptor already. It then notices the shutdown, and closes the socket itself.
            with suppress(OSError):
                connected.shutdown(socket.SHUT_RDWR)
            raise SessionFailedError from error
        self._stats.rejected_connections += 1
        with suppress(OSError):
            connected.send(TOO_MANY)
        linger(self._loop, connected)

    async def _secure(self, kind: type[Connection], connected: socket.socket) -> None:
        tls = self._this_node.client_tls
        assert tls is not None
        wrapped = await secured(tls.context("resp"), connected)
        await await_user_of(self._config, self._this_node.permissions, self._catch_up, wrapped)
        self._serve(kind, wrapped)

    def _config_changed(self, _fields: frozenset[str]) -> None:
        config = self._config
        self._limits.bulk_bytes_max = config.value_bytes_max
        self._limits.query_buffer_bytes_max = config.query_buffer_bytes_max
        self._gate.config_changed()
        self._clients_max = clients_within_open_files(config.maxclients)
        if self._clients_max < config.maxclients:
            log.warning(Event.CLIENTS_LIMITED, maxclients=config.maxclients, allowed_by_open_files=self._clients_max)

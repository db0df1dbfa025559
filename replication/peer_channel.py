"""Opens gRPC channels to other nodes, with their limits and TLS certificates.

A channel uses the compiled transport (replication/http2), or grpc.aio if replication/http2/libraries says so.

Guarantees: every channel has its own connection and resolves the peer's name again, so a member whose IP address has
changed is found at the next attempt. Proxy variables of the environment are ignored. Certificates are read from their
files for every channel and every accepted handshake, so replacing the files rotates them. With TLS both sides present a
certificate from the same CA. With a cluster secret every call carries a proof of it.
Leaves to the caller: retrying, and closing the channels.
Reference: gRPC core, grpc_types.h (channel arguments).
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple, cast

import grpc

from replication.http2.calls import Limits, tls_context
from replication.http2.client import Channel
from replication.http2.connecting import host_and_port
from replication.http2.libraries import HAS_HTTP2
from replication.peer_aliases import Aliases
from replication.peer_pems import PeerTls, check_pems, read_pems
from replication.peer_secret import ClusterSecret, Proof, unproven

MEBIBYTE: Final = 1024 * 1024
METADATA_BYTES_MAX: Final = 16 * 1024
"""The metadata limit of a call to the server; gRPC's default."""
UNAUTHENTICATED_MAX: Final = 128
"""Connections, and also calls, that have not proved the secret: two from each of 64 members at the same moment."""
STREAMS_MAX: Final = 16
"""Calls on one connection to grpc.aio's server, as in replication/http2/engine.h."""
SETTLE_SECONDS: Final = 0.02
"""Time for handshakes in progress to finish before their certificates are replaced. They need microseconds."""


class PeerOptions(NamedTuple):
    """Bounds of the traffic between nodes. Sizes in bytes, times in seconds."""

    message_bytes_max: int = 1024 * MEBIBYTE
    """Longest gRPC message: an entry may hold the largest value that can be configured."""
    read_ahead_bytes: int = 16 * MEBIBYTE
    """Sent before the receiver has read: 800 MB/s where a round trip takes 20 ms."""
    queue_messages_max: int = 4096
    """Messages queued per peer. The core's own window is smaller, so only a flood of heartbeats reaches this."""
    queue_bytes_max: int = 64 * MEBIBYTE
    """Bytes queued per peer. The last append, and the request that is being sent, come on top of this."""
    request_bytes_max: int = 4 * MEBIBYTE
    """The size limit of a request with several appends."""
    piece_bytes: int = 128 * 1024
    """A longer request is sent in pieces of this size. One takes 50 ms at 20 Mbit/s."""
    snapshot_bytes_per_second: int = 100 * MEBIBYTE
    """The limit for all outgoing snapshots together; 0 = none. Half a disk's bandwidth, so that the log keeps up."""
    retry_seconds_min: float = 0.02
    retry_seconds_max: float = 1.0
    greeting_seconds: float = 2.0
    """For connection, handshake and greeting; a lost SYN is sent again after one second."""
    greeting_seconds_max: float = 32.0
    """The timeout doubles up to this while a peer is too slow for it; otherwise no attempt would ever succeed."""
    keepalive_seconds: float = 5.0
    """A connection is closed if a ping stays unanswered this long. Elections do not wait for that."""
    rpcs_max: int = 256
    """Calls that the server runs at one time: four a peer, with 64 members."""
    connections_max: int = 256
    """Connections to the server, as many as calls."""
    is_compiled: bool = HAS_HTTP2
    """Whether the compiled transport is used instead of grpc.aio."""

    @property
    def calls_max(self) -> int:
        """All calls that grpc.aio's server takes. A stranger's call that gives way takes a moment to end."""
        return self.rpcs_max + 2 * UNAUTHENTICATED_MAX

    @property
    def limits(self) -> Limits:
        """The bounds of a connection of the compiled transport."""
        return Limits(self.message_bytes_max, self.read_ahead_bytes, self.keepalive_seconds)


def _sizes_and_pings(options: PeerOptions) -> list[tuple[str, int]]:
    keepalive_ms = int(options.keepalive_seconds * 1000)
    return [
        ("grpc.max_receive_message_length", options.message_bytes_max),
        ("grpc.max_send_message_length", options.message_bytes_max),
        # Use a fixed window: bandwidth probes choose a smaller one, and wake idle nodes 20 times a second.
        ("grpc.http2.bdp_probe", 0),
        ("grpc.http2.lookahead_bytes", options.read_ahead_bytes),
        ("grpc.keepalive_time_ms", keepalive_ms),
        ("grpc.keepalive_timeout_ms", keepalive_ms),
        # This is the timeout that applies to a ping. Without it gRPC waits a minute, whatever the one above says.
        ("grpc.http2.ping_timeout_ms", keepalive_ms),
        ("grpc.keepalive_permit_without_calls", 1),
        ("grpc.http2.max_pings_without_data", 0),
        # Accept pings twice as often as peers send them. The default of 5 minutes would cause GOAWAY too_many_pings.
        ("grpc.http2.min_ping_interval_without_data_ms", keepalive_ms // 2),
        ("grpc.http2.min_recv_ping_interval_without_data_ms", keepalive_ms // 2),
    ]


def client_arguments(options: PeerOptions) -> list[tuple[str, int]]:
    """Return the arguments of a channel to a peer."""
    return [
        *_sizes_and_pings(options),
        # Otherwise channels to one address share a connection, and snapshots would delay heartbeats.
        ("grpc.use_local_subchannel_pool", 1),
        ("grpc.enable_http_proxy", 0),
        ("grpc.enable_retries", 0),
        ("grpc.service_config_disable_resolution", 1),
    ]


def server_arguments(options: PeerOptions) -> list[tuple[str, int]]:
    """Return the arguments of the server. SO_REUSEPORT is off, so a second Redan process cannot share the port."""
    return [
        *_sizes_and_pings(options),
        ("grpc.so_reuseport", 0),
        # Longer metadata is the ping of replication/busy_peers. gRPC would delay its refusal by up to a second.
        ("grpc.absolute_max_metadata_size", METADATA_BYTES_MAX),
        ("grpc.http.tarpit", 0),
        # Peers compress nothing. A stranger could make one megabyte grow to the longest message.
        ("grpc.compression_enabled_algorithms_bitset", 1 << grpc.Compression.NoCompression),
        ("grpc.max_concurrent_streams", STREAMS_MAX),
        # Calls that the event loop has not seen yet. Each may buffer a window, and gRPC would keep 3,000 of them.
        ("grpc.server.max_pending_requests", options.calls_max),
        ("grpc.server.max_pending_requests_hard_limit", options.calls_max),
        ("grpc.max_allowed_incoming_connections", options.connections_max),
        # Drop connections that never complete a handshake, since they count against the limit.
        ("grpc.server_handshake_timeout_ms", int(options.keepalive_seconds * 1000)),
        # A node closes its connection when the call on it has ended.
        ("grpc.max_connection_idle_ms", int(options.greeting_seconds_max * 1000)),
    ]


def problem_of(error: Exception) -> str:
    """Return a readable reason why a call failed."""
    return f"{error.code().name}: {error.details()}" if isinstance(error, grpc.aio.AioRpcError) else str(error)


def is_timeout(error: BaseException) -> bool:
    """Return whether a call failed because it timed out."""
    if isinstance(error, grpc.aio.AioRpcError):
        return error.code() is grpc.StatusCode.DEADLINE_EXCEEDED
    return isinstance(error, TimeoutError)


def longer_greeting(options: PeerOptions, seconds: float) -> float:
    """Return the timeout for the next greeting, after one that timed out after ``seconds``."""
    return min(2 * seconds, options.greeting_seconds_max)


class Dialer:
    """Opens channels to other nodes."""

    def __init__(
        self,
        options: PeerOptions,
        tls: PeerTls | None = None,
        *,
        name: str = "",
        secret: ClusterSecret | None = None,
        aliases: Aliases | None = None,
    ) -> None:
        # name: this node's.
        self.options = options
        self._tls = tls
        self._name = name
        self._secret = secret
        self._aliases = aliases

    async def channel(self, address: str, timeout_seconds: float = 0.0) -> grpc.aio.Channel:
        """Return a new channel to ``host:port``. Its calls wait for the connection.

        Raise OSError for a PEM file, or if the host has an alias and neither name accepts a connection in time.
        """
        via = ""
        if self._aliases is not None:
            via = await self._aliases.find(address, timeout_seconds or self.options.greeting_seconds)
        if self.options.is_compiled:
            context = None if self._tls is None else await asyncio.to_thread(tls_context, self._tls)
            is_optional = self._tls is not None and self._tls.is_optional
            channel = Channel(address, self.options.limits, context, via=via, is_tls_optional=is_optional)
            return cast(grpc.aio.Channel, channel)
        arguments: list[tuple[str, int | str]] = [*client_arguments(self.options)]
        if self._tls is None:
            return grpc.aio.insecure_channel(via or address, options=arguments)
        key, certificate, authority = await asyncio.to_thread(read_pems, self._tls)
        credentials = grpc.ssl_channel_credentials(authority, key, certificate)
        if via:
            arguments.append(("grpc.ssl_target_name_override", host_and_port(address)[0]))
        return grpc.aio.secure_channel(via or address, credentials, options=arguments)

    async def proof(self, channel: grpc.aio.Channel, timeout_seconds: float = 0.0) -> Proof:
        """Return the credentials for the next call on a channel. Raise AioRpcError, SecretUnknown."""
        if self._secret is None:
            return unproven(self._name)
        return await self._secret.prove(channel, self._name, timeout_seconds or self.options.greeting_seconds)


def server_credentials(tls: PeerTls) -> grpc.ServerCredentials:
    """Return credentials for one address that require a client certificate.

    Blocks on files, and raises OSError if one is unusable. The files are read again at each handshake.
    """
    check_pems(tls)
    return reloading_credentials(partial(read_pems, tls), requires_certificate=True)


def reloading_credentials(
    pems: Callable[[], tuple[bytes, bytes, bytes]], *, requires_certificate: bool
) -> grpc.ServerCredentials:
    """Return credentials with the key, certificate and authority that ``pems`` gives at each handshake.

    gRPC's threads call it; an OSError there leaves the last ones in force. They serve one address of one server: gRPC
    refuses a second one when it is told that nothing has changed.

    When gRPC 1.85 is given certificates, it frees its TLS context, though another thread may be starting a handshake
    with it (ssl_security_connector.cc, add_handshakers, uses it outside the lock), and the process crashes. So it gets
    them only when they differ, and after a pause, during which its lock keeps further handshakes from starting.
    """
    given = pems()

    def configuration() -> grpc.ServerCertificateConfiguration:
        key, certificate, authority = given
        return grpc.ssl_server_certificate_configuration(
            [(key, certificate)], authority if requires_certificate else None
        )

    def newer() -> grpc.ServerCertificateConfiguration | None:
        nonlocal given
        try:
            found = pems()
        except OSError:
            return None
        if found == given:
            return None
        given = found
        time.sleep(SETTLE_SECONDS)
        return configuration()

    # None says that nothing has changed, which the types of the library do not know.
    return grpc.dynamic_ssl_server_credentials(
        configuration(), cast(Any, newer), require_client_authentication=requires_certificate
    )

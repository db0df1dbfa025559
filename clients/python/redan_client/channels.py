"""How connections to nodes are made.

Guarantees: proxy environment variables are ignored; a restarted node is reached within a second; a connection
that is silently gone is noticed within 15 seconds, and a call before that by its own time limit.
Leaves to the caller: closing.
Reference: gRPC core, grpc_types.h (channel arguments).
"""

from __future__ import annotations

from base64 import b64encode
from typing import Any, Final, Protocol

import grpc

from redan_client.tls import Tls

MESSAGE_BYTES_MAX: Final = 1024 * 1024 * 1024
"""Above the largest value that a server can be set to take. The server enforces its own limit."""
CONNECT_MS: Final = 500
TLS_CONNECT_MS: Final = 2000
"""TLS adds up to two round trips, and a signature on each side."""


class Grpc[Channel](Protocol):
    """The module grpc or grpc.aio."""

    def insecure_channel(self, target: str, options: Any) -> Channel:
        """Return a channel in plain text."""

    def secure_channel(self, target: str, credentials: grpc.ChannelCredentials, options: Any) -> Channel:
        """Return a channel with TLS."""


def open_channel[Channel](
    module: Grpc[Channel], address: str, tls: Tls | None, connect_ms: int | None = None
) -> Channel:
    """Return a channel to a node; it connects at its first call."""
    if tls is None:
        return module.insecure_channel(address, channel_options(connect_ms or CONNECT_MS))
    named = [("grpc.ssl_target_name_override", tls.server_name)] if tls.server_name else []
    return module.secure_channel(address, tls.credentials, [*channel_options(connect_ms or TLS_CONNECT_MS), *named])


def channel_options(connect_ms: int = CONNECT_MS) -> list[tuple[str, int]]:
    """Return the options of a channel."""
    return [
        ("grpc.enable_http_proxy", 0),
        ("grpc.use_local_subchannel_pool", 1),  # or all channels of the process to one address share a connection
        ("grpc.initial_reconnect_backoff_ms", 50),
        ("grpc.min_reconnect_backoff_ms", connect_ms),  # despite its name, the time limit of an attempt to connect
        ("grpc.max_reconnect_backoff_ms", 1000),
        ("grpc.keepalive_time_ms", 10_000),
        ("grpc.keepalive_timeout_ms", 5_000),
        # These two decide when a stream leaves a node that stands still. Without them that takes a minute or more.
        ("grpc.http2.ping_timeout_ms", 20_000),
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
        ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ]


def credentials_of(password: str | None, user: str | None = None) -> tuple[tuple[str, str], ...]:
    """Return the metadata that prove who asks. Raise ValueError, without it, for a password that gRPC cannot carry."""
    if user is not None:
        named = b64encode(f"{user}:{password or ''}".encode(errors="surrogateescape")).decode()
        return (("authorization", f"Basic {named}"),)
    if password and not (password.isascii() and password.isprintable()):
        raise ValueError("the password has characters that gRPC cannot carry: it takes printable ASCII")
    return (("authorization", f"Bearer {password}"),) if password else ()

"""Diagnoses what keeps a command from its endpoints: a wrong port, a TLS problem, or no node at all.

gRPC reports most failed handshakes as a closed socket, which clients retry until they time out. So if gRPC cannot reach
an endpoint, this module tries one more handshake with the standard library, whose errors name the cause.

Guarantees: no password is sent. A node that is slow is not reported; the command waits for it as usual.
Leaves to the caller: printing, and the exit code.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from queue import SimpleQueue
from time import time
from typing import Any, Final

import grpc

from kvservice.settings.values import parse_reachable_address
from redan_client import Tls

PROBE_SECONDS: Final = 2.0
"""An endpoint that takes longer is slow or hung, which is no problem of TLS."""
HEALTH_CHECK: Final = "/grpc.health.v1.Health/Check"
HTTP2_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0"
"""The HTTP/2 client preface, followed by an empty SETTINGS frame (RFC 9113, section 3.4)."""
PORTS_BY_FIRST_BYTE: Final = {b"-": "the Redis port", b"H": "the admin port or another HTTP server"}
# OpenSSL's X509_V_ERR_ codes.
OUTSIDE_VALIDITY_PERIOD: Final = (9, 10)
NAME_MISMATCH: Final = (62, 64)


def connection_problems(endpoints: Sequence[str], tls: Tls | None) -> list[str]:
    """Return a line for each of the unavailable endpoints that has a wrong port or a TLS problem."""
    causes = {one: _cause_without_tls(one) if tls is None else _cause_with_tls(one, tls) for one in endpoints}
    return [f"{endpoint}: {cause}" for endpoint, cause in causes.items() if cause]


def absence_of(endpoints: Sequence[str]) -> str:
    """Return why no endpoint accepts a connection, or "" if one does or may yet."""
    absent = []
    for endpoint in endpoints:
        address = parse_reachable_address(endpoint)
        try:
            socket.create_connection((address.host, address.port), PROBE_SECONDS).close()
            return ""
        except TimeoutError, ValueError:
            return ""
        except OSError as error:
            absent.append(f"{endpoint} ({str(error.strerror).lower()})")
    return f"no node at {' or '.join(absent)}"


def are_all_unavailable(endpoints: Sequence[str], open_channel: Callable[[str], grpc.Channel]) -> bool:
    """Probe all endpoints concurrently, so that a hung endpoint causes no delay if another one responds."""
    ended: SimpleQueue[Any] = SimpleQueue()
    with ExitStack() as channels:
        for endpoint in endpoints:
            check: Any = channels.enter_context(open_channel(endpoint)).unary_unary(HEALTH_CHECK)
            check.future(b"", timeout=PROBE_SECONDS).add_done_callback(ended.put)
        return all(ended.get().code() is grpc.StatusCode.UNAVAILABLE for _ in endpoints)


def _cause_without_tls(endpoint: str) -> str:
    try:
        # This context trusts no CA, so a verification error shows that the server speaks TLS.
        _handshake(endpoint, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), None).close()
    except ssl.SSLCertVerificationError:
        return "this port speaks TLS; add --tls, or --cacert with the authority of the node's certificate"
    except OSError, ValueError:
        pass
    return _wrong_port(endpoint)


def _wrong_port(endpoint: str) -> str:
    """Return which other port of a node this is, judging by its reply to the beginning of a gRPC connection."""
    address = parse_reachable_address(endpoint)
    try:
        with socket.create_connection((address.host, address.port), PROBE_SECONDS) as connection:
            connection.sendall(HTTP2_PREFACE)
            port = PORTS_BY_FIRST_BYTE.get(connection.recv(1))
    except OSError, ValueError:
        return ""
    return f"this is {port}, not the gRPC port; use the node's grpc_addr (port 7400 by default)" if port else ""


def _cause_with_tls(endpoint: str, tls: Tls) -> str:
    try:
        connection = _handshake(endpoint, tls.ssl_context(), tls.server_name)
    except ssl.SSLCertVerificationError as error:
        return _why_not_trusted(error)
    except (ssl.SSLError, ConnectionResetError) as error:
        reason = getattr(error, "reason", None) or ""
        if "ALERT" in reason:
            return f"the server refused the TLS handshake ({reason})"
        return "this port does not speak TLS; use the node's grpc_tls_addr, or leave out the TLS options"
    except OSError, ValueError:
        return ""
    with connection:
        if connection.selected_alpn_protocol() != "h2":
            return "this port speaks TLS, but not gRPC; use the node's grpc_tls_addr"
        return _why_not_admitted(tls) if _is_closed_by_node(connection) else ""


def _handshake(endpoint: str, context: ssl.SSLContext, server_name: str | None) -> ssl.SSLSocket:
    address = parse_reachable_address(endpoint)
    context.set_alpn_protocols(["h2"])
    with socket.create_connection((address.host, address.port), PROBE_SECONDS) as plain:
        return context.wrap_socket(plain, server_hostname=server_name or address.host)


def _is_closed_by_node(connection: ssl.SSLSocket) -> bool:
    """Return whether the node rejects the client certificate, which TLS 1.3 reveals only after the handshake."""
    try:
        connection.sendall(HTTP2_PREFACE)
        return not connection.recv(1)
    except OSError as error:
        return not isinstance(error, TimeoutError)


def _why_not_trusted(error: ssl.SSLCertVerificationError) -> str:
    if error.verify_code in OUTSIDE_VALIDITY_PERIOD:
        advice = "renew it, or check the clock of this machine"
    elif error.verify_code in NAME_MISMATCH:
        advice = "give a name that it has in --endpoint or --server-name"
    else:
        advice = "give the authority that signed it in --cacert"
    return f"the node's certificate is not trusted: {error.verify_message.rstrip('.')}; {advice}"


def _why_not_admitted(tls: Tls) -> str:
    if tls.cert is None:
        return "the node requires a client certificate; give one in --cert and --key"
    from kvservice.security.client_tls import end_of  # Late, because it imports the transport between nodes.

    if end_of(Path(tls.cert).read_text(encoding="utf-8-sig", errors="replace")) < time():
        return f"the client certificate {tls.cert} has expired"
    return f"the node refused the client certificate {tls.cert}; it must be signed for clients by the node's tls_ca"

"""Protected mode: without a password, only local clients are served.

Guarantees: while ``protected_mode`` is on and no password is set, RESP, KVService and ClusterService refuse every
client outside the loopback interface, with an error that lists the remedies. Both settings may change at run time, and
apply from the next connection (RESP) or call (gRPC).
Leaves to the caller: the peer port, which has its own secret and certificates; and probes, metrics, gRPC health and
gRPC reflection, which are open to all.
Reference: Redis, networking.c: clientAcceptHandler; text of redis-server 7.0.15.
"""

from __future__ import annotations

import ipaddress
import socket
from functools import lru_cache
from typing import Final

from kvservice.errors import RequestError
from kvservice.settings.config import Config

DENIED: Final = (
    "DENIED Redis is running in protected mode because protected mode is enabled and no password is set for the "
    "default user. In this mode connections are only accepted from the loopback interface. If you want to connect from "
    "external computers to Redis you may adopt one of the following solutions: 1) Just disable protected mode sending "
    "the command 'CONFIG SET protected-mode no' from the loopback interface by connecting to Redis from the same host "
    "the server is running, however MAKE SURE Redis is not publicly accessible from internet if you do so. Use CONFIG "
    "REWRITE to make this change permanent. 2) Alternatively you can just disable the protected mode by editing the "
    "Redis configuration file, and setting the protected mode option to 'no', and then restarting the server. 3) If "
    "you started the server manually just for testing, restart it with the '--protected-mode no' option. 4) Setup a an "
    "authentication password for the default user. NOTE: You only need to do one of the above things in order for the "
    "server to start accepting connections from the outside."
)
"""The error for a Redis client, word for word as in Redis."""


class ProtectedMode(RequestError):  # noqa: N818 - named as the rest of the tree
    """A gRPC call from another machine while there is no password."""

    resp_prefix = "DENIED"
    grpc_status = "PERMISSION_DENIED"
    reason = "PROTECTED_MODE"
    default_text = (
        "protected mode: no password is set, so only callers on the node's own machine are served. Set a password "
        "(--requirepass-file), or turn protected mode off (--protected-mode no) if the network is private"
    )


def denies(config: Config, address: str) -> bool:
    """Return whether a client at ``address`` (host:port, or [host]:port) is refused while no password is needed."""
    return config.protected_mode and not is_loopback(address)


def is_loopback(address: str) -> bool:
    """Return whether host:port is on the loopback interface; False if it is not an IP address."""
    return _is_loopback(address.rpartition(":")[0].strip("[]"))


def is_own_address(address: str) -> bool:
    """Return whether the caller at host:port is on this machine: the route to such a host starts at that host."""
    if is_loopback(address):
        return True
    host = address.rpartition(":")[0].strip("[]")
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.connect((host, 1))  # sends nothing
            return bool(probe.getsockname()[0] == host)
    except OSError:
        return False


@lru_cache(maxsize=1024)
def _is_loopback(host: str) -> bool:
    try:
        found = ipaddress.ip_address(host)
    except ValueError:
        return False
    # A dual-stack socket reports IPv4 clients as IPv4-mapped IPv6 addresses.
    mapped = found.ipv4_mapped if isinstance(found, ipaddress.IPv6Address) else None
    return (mapped or found).is_loopback

"""Real nodes with TLS ports and a named user, and the certificates that clients present to them.

Guarantees: the default user needs no password, so that the harness can still use the non-TLS ports.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from replication.peer_pems import PeerTls
from tests.harness.certificates import authority, certificate
from tests.harness.process import NodeProcess

USER: Final = "app"
PASSWORD: Final = "grün: 1"
"""Not ASCII, so over HTTP and gRPC it can be sent only with Basic authentication, not as a Bearer token."""
SERVER_NAME: Final = "redan.test"


class Certificates:
    """A CA, and valid, expired and untrusted certificates. Each works as a server or as a client certificate."""

    def __init__(self, folder: Path) -> None:
        self.ca = authority(folder, "ca")
        self.good = certificate(folder, "good", self.ca)
        self.named = certificate(folder, "named", self.ca, host=f"DNS:{SERVER_NAME}")
        self.expired = certificate(folder, "expired", self.ca, days=-1)
        self.foreign = certificate(folder, "foreign", authority(folder, "other-ca"))


def tls_options(own: PeerTls, auth_clients: str = "yes") -> tuple[str, ...]:
    """Return the flags that open a node's TLS ports."""
    return (
        *("--resp-tls-addr", "127.0.0.1:0", "--grpc-tls-addr", "127.0.0.1:0", "--tls-auth-clients", auth_clients),
        *("--tls-cert", str(own.certificate), "--tls-key", str(own.key), "--tls-ca", str(own.authority)),
    )


def address_of(node: NodeProcess, plane: str = "grpc_tls") -> str:
    """Return host:port of one of a node's ports."""
    host, port = node.addresses[plane]
    return f"{host}:{port}"


def add_user(node: NodeProcess, name: str = USER, *limits: str) -> None:
    """Add a user with PASSWORD, who has all permissions except for the given limits."""
    with node.client() as client:
        client.execute_command("ACL", "SETUSER", name, "on", f">{PASSWORD}", "~*", "+@all", *limits)


@contextmanager
def tls_nodes(folder: Path, made: Certificates) -> Iterator[dict[str, NodeProcess]]:
    """Run four standalone TLS nodes, and yield them by name. Each has the users USER and `reader`.

    Only the node `mutual` requires a client certificate.
    """
    options = {
        "mutual": tls_options(made.good),
        "open": tls_options(made.good, "no"),
        "named": tls_options(made.named, "no"),
        "expired": tls_options(made.expired, "no"),
    }
    with ExitStack() as running:
        nodes = {}
        for name, flags in options.items():
            (folder / name).mkdir()
            nodes[name] = running.enter_context(NodeProcess(folder / name, *flags))
            add_user(nodes[name])
            add_user(nodes[name], "reader", "-@write", "-@dangerous")
        yield nodes

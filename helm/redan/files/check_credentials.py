"""Refuses an upgrade or a rollback whose credentials the running nodes do not accept: a step of a rotation was skipped.

The first new pod would be shut out by the others, or clients by some of the pods. So this program gets the credentials
of a new pod, and tries them on every pod that is ready: the password on the gRPC port, and the cluster secret and the
certificate on the peer port.

Guarantees: it refuses only if a credential is unusable, or a ready pod rejects one. Pods that are not ready are not
    asked, so an upgrade may repair them. Nor is the only node of a release. Nothing secret is printed.
Leaves to the caller: the credentials, as the REDAN_… variables of a node and the REDANCTL_… variables of a job.
    Failing the hook if REFUSAL exists (prepare.py): Helm does not show the log of an init container.
"""

import argparse
import asyncio
import os
import socket
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import grpc
from grpc_health.v1 import health_pb2, health_pb2_grpc  # type: ignore[import-untyped]

from kvservice.cli.connection import Connection, connection_of
from kvservice.cluster.client import ClusterClient
from kvservice.cluster.peer_plane import cluster_secret
from kvservice.security.certificates import check_certificates, peer_tls
from kvservice.settings.config import Config
from kvservice.settings.sources import ConfigError, load_config
from redan.cluster.v1 import cluster_pb2
from replication.peer_channel import Dialer, PeerOptions
from replication.peer_servicer import SERVICE

REFUSAL = Path("/run/check/refusal")
PEER_PORT = 7401
VARIABLES = ("REDAN_REQUIREPASS", "REDAN_CLUSTER_SECRET", "REDAN_PEER_TLS_")
ASK_SECONDS = 3.0
NAME = "upgrade-check"
"""The name under which a node logs this program, if it refuses it."""
STEPS = 'Follow the steps under "Rotate credentials" in OPERATIONS.md of the chart. To accept an outage: --no-hooks'
NO_PASSWORD = "the new credentials cannot be used: the Secret of auth does not exist, or lacks the key auth.secretKey"


class Via(NamedTuple):
    """Takes the place of a dialer's aliases, to reach one IP address under a name that the certificate has."""

    address: str

    async def find(self, _address: str, _timeout_seconds: float) -> str:
        """Return where to connect."""
        return self.address


def pods_of(domain: str) -> list[str]:
    """Return the IP addresses of the pods. Asking for the name of a pod that is not there yet would delay its start."""
    try:
        found = socket.getaddrinfo(domain, None, type=socket.SOCK_STREAM)
    except socket.gaierror:
        return []
    return sorted({f"[{place[0]}]" if family == socket.AF_INET6 else str(place[0]) for family, *_, place in found})


def is_ready(connection: Connection, endpoint: str) -> bool:
    """Tell whether a node serves clients. The health service needs no password."""
    request = health_pb2.HealthCheckRequest(service="redan.kv.v1.KVService")
    try:
        with connection.channel(endpoint) as channel:
            answer = health_pb2_grpc.HealthStub(channel).Check(request, timeout=ASK_SECONDS)
    except grpc.RpcError:
        return False
    return bool(answer.status == answer.SERVING)


def rejects_password(connection: Connection, endpoint: str, password: str) -> bool:
    """Tell whether a node rejects a password."""
    connection = replace(connection, password=password)
    client = ClusterClient([endpoint], open_channel=connection.channel, metadata=connection.metadata)
    try:
        client.ask(endpoint, "Status", cluster_pb2.StatusRequest(), ASK_SECONDS)
    except grpc.RpcError as error:
        return error.code() is grpc.StatusCode.UNAUTHENTICATED
    return False


async def peer_refusal(config: Config, host: str, pod_name: str) -> str:
    """Return what a node rejects on its peer port; "" if nothing, or if the port cannot be reached."""
    try:
        _, writer = await asyncio.wait_for(asyncio.open_connection(host.strip("[]"), PEER_PORT), ASK_SECONDS)
        writer.close()
    except OSError:
        # The pod is down, or a NetworkPolicy of the user's admits only nodes.
        print(f"the peer port of {host} cannot be reached, so it is not checked", file=sys.stderr)
        return ""
    via: Any = Via(f"{host}:{PEER_PORT}")
    dialer = Dialer(PeerOptions(), peer_tls(config), name=NAME, secret=cluster_secret(config), aliases=via)
    channel = await dialer.channel(f"{pod_name}:{PEER_PORT}")
    try:
        proof = await dialer.proof(channel, ASK_SECONDS)
        introduce: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(f"/{SERVICE}/Introduce")
        await introduce(b"", timeout=ASK_SECONDS, metadata=proof.metadata)
    except grpc.aio.AioRpcError as error:
        rejected = {grpc.StatusCode.UNAUTHENTICATED: "clusterSecret", grpc.StatusCode.UNAVAILABLE: "peerTls"}
        if error.code() in rejected:
            return f"{rejected[error.code()]} ({error.details()})"
    finally:
        await channel.close()
    return ""


def new_credentials(*, is_issued_later: bool) -> Config:
    """Return settings with the credentials that a new pod would have. Raises ConfigError."""
    environ = {name: value for name, value in os.environ.items() if name.startswith(VARIABLES)}
    if is_issued_later and not Path(environ["REDAN_PEER_TLS_CERT"]).exists():
        if environ.get("REDAN_PEER_TLS_OPTIONAL") != "yes":
            raise ConfigError([f"cert-manager has not issued the certificate of peerTls yet. {STEPS}"])
        environ = {name: value for name, value in environ.items() if not name.startswith("REDAN_PEER_TLS_")}
    loaded = load_config({}, environ)
    check_certificates(loaded)
    return loaded.config


def refusals(connection: Connection, config: Config, ready: Sequence[str], pod_name: str) -> Iterator[str]:
    """Yield what the nodes at these gRPC endpoints reject."""
    # One password in common is enough, as in a rollback of the last step.
    passwords = [password for password in (config.requirepass, config.requirepass_alternate) if password]
    for endpoint in ready:
        host = endpoint.rpartition(":")[0]
        is_rejected = passwords and all(rejects_password(connection, endpoint, password) for password in passwords)
        found = ["auth (the password)"] if is_rejected else []
        found += filter(None, [asyncio.run(peer_refusal(config, host, pod_name))])
        # A pod that has stopped meanwhile fails in the same way as one that rejects a certificate.
        if found and is_ready(connection, endpoint):
            yield f"the pod at {host} does not accept the new values of {' and '.join(found)}"


def main() -> None:
    """Ask the pods; write the reason to REFUSAL if the release must not be changed."""
    parser = argparse.ArgumentParser(description="Try the credentials of an upgrade on the running nodes.")
    parser.add_argument("--replicas", type=int, required=True, help="number of pods afterwards")
    parser.add_argument("--name", required=True, help="name of the StatefulSet")
    parser.add_argument("--domain", required=True, help="name of the service that gives each pod a name")
    parser.add_argument("--port", type=int, required=True, help="gRPC port of the nodes")
    parser.add_argument("--password-file", type=Path)
    parser.add_argument("--issued-later", action="store_true", help="the peer certificate may not exist yet")
    arguments = parser.parse_args()
    endpoints = [f"{host}:{arguments.port}" for host in pods_of(arguments.domain)]
    if not endpoints:
        return
    files: dict[str, Any] = {
        name: Path(path) for name in ("cacert", "cert", "key") if (path := os.getenv(f"REDANCTL_{name.upper()}"))
    }
    if not all(path.exists() for path in files.values()):
        print("the certificates for clients do not exist yet, so the credentials are not checked", file=sys.stderr)
        return
    user, server_name = os.getenv("REDANCTL_USER"), os.getenv("REDANCTL_SERVER_NAME")
    lacks_password = arguments.password_file is not None and not arguments.password_file.exists()
    password_file = None if lacks_password else arguments.password_file
    connection = connection_of(endpoints, user, password_file, server_name=server_name, **files)
    with ThreadPoolExecutor(len(connection.endpoints)) as pool:
        answers = pool.map(partial(is_ready, connection), connection.endpoints)
    ready = [endpoint for endpoint, answer in zip(connection.endpoints, answers, strict=True) if answer]
    if ready and lacks_password:
        REFUSAL.write_text(NO_PASSWORD, encoding="utf-8")
        return
    if not ready or len(ready) == arguments.replicas == 1:
        return
    try:
        config = new_credentials(is_issued_later=arguments.issued_later)
    except ConfigError as error:
        REFUSAL.write_text(f"the new credentials cannot be used: {error}", encoding="utf-8")
        return
    if found := list(refusals(connection, config, ready, f"{arguments.name}-0.{arguments.domain}")):
        REFUSAL.write_text("\n".join([*found, STEPS]), encoding="utf-8")


if __name__ == "__main__":
    main()

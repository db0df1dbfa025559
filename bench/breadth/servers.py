"""Starts the servers that are compared, and reads the processor time that they have used.

All sync every write to disk. None takes snapshots or rewrites its log, because that would land on an arbitrary case.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Final

from bench.apps.deployments import wait_for_replicas
from bench.lib.clusters import Etcd, RedanCluster
from bench.lib.resp_client import RespClient
from bench.lib.servers import NO_SNAPSHOTS, Redan, Redis, Server, cpu_seconds

QUIET_SECONDS: Final = 0.004
QUIET_SHARE: Final = 0.15
QUIET_TRIES_MAX: Final = 1000


class CaseError(Exception):
    """A server or a load client did not do what a case expects."""


@dataclass
class Servers:
    """One server, or the servers of one cluster."""

    name: str
    pids: Sequence[int]
    ports: Sequence[int]
    """Where Redis clients connect."""
    grpc: str = ""
    http: str = ""

    def cpu_us(self) -> float:
        """Return the processor time that they have used so far, in the kernel and outside."""
        return sum(map(cpu_seconds, self.pids)) * 1e6

    def wait_until_quiet(self) -> None:
        """Wait for work that follows the last reply, such as replication and lazy freeing."""
        for _ in range(QUIET_TRIES_MAX):
            earlier = self.cpu_us()
            time.sleep(QUIET_SECONDS)
            if self.cpu_us() - earlier < QUIET_SECONDS * QUIET_SHARE * 1e6:
                return

    def send(self, commands: Sequence[bytes]) -> None:
        """Send encoded commands. Raise CaseError at an error reply."""
        with RespClient(self.ports[0]) as client:
            try:
                client.run_many(len(commands), commands.__getitem__)
            except RuntimeError as error:
                raise CaseError(f"{self.name}: {error}") from None

    def require_keys(self, count: int) -> None:
        """Raise CaseError unless there are so many keys."""
        with RespClient(self.ports[0]) as client:
            if (found := client.call(b"DBSIZE")) != count:
                raise CaseError(f"{self.name} has {found} keys instead of {count}")


@contextmanager
def single(server: Server) -> Iterator[Servers]:
    """Run one server of Redis or Redan."""
    with server:
        server.start()
        ports = (server.grpc_port, server.admin_port) if isinstance(server, Redan) else ()
        yield Servers(server.side, [server.pid], [server.port], *(f"127.0.0.1:{port}" for port in ports))


@contextmanager
def three_of_redis() -> Iterator[Servers]:
    """Run a primary with two replicas, for which clients do not wait."""
    with ExitStack() as stack:
        primary = Redis("always", ["--repl-diskless-sync-delay", "0"])
        replicas = [Redis("always", ["--replicaof", "127.0.0.1", str(primary.port)]) for _ in range(2)]
        for server in (primary, *replicas):
            stack.enter_context(server).start()
        wait_for_replicas(primary, len(replicas))
        yield Servers("redis", [server.pid for server in (primary, *replicas)], [primary.port])


@contextmanager
def three_of_redan() -> Iterator[Servers]:
    """Run a cluster whose clients are spread over all nodes."""
    with RedanCluster(3, [*NO_SNAPSHOTS, "--cluster-enabled", "never", "--client-scope", "cluster"]) as cluster:
        cluster.start()
        yield Servers("redan", cluster.pids, cluster.resp_ports)


@contextmanager
def etcd() -> Iterator[Servers]:
    """Run one node of etcd."""
    with Etcd(1) as cluster:
        cluster.start()
        yield Servers("etcd", cluster.pids, [], cluster.endpoints[0])

"""The servers that are measured: one Redis, or the nodes of a checkout of Redan.

Guarantees: each syncs every write to a simulated disk of its own, and takes no snapshot of its own accord.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from time import monotonic, sleep
from typing import Final, NamedTuple

from bench.apps.delays import on_slow_disk
from bench.apps.deployments import PEERS
from bench.lib.clusters import RedanCluster
from bench.lib.resp_client import RespClient, encode
from bench.lib.servers import NO_SNAPSHOTS, Redis, cpu_seconds

REST_SECONDS: Final = 0.1
REST_SECONDS_MAX: Final = 60.0
REST_CPU_MAX: Final = 0.5
"""A node at rest uses less of one processor, although it answers the other clients."""


class Server(NamedTuple):
    """A running Redis, or a cluster of Redan with its current leader."""

    ports: Sequence[int]
    """The Redis ports of all nodes. The leader's comes first."""
    pids: Sequence[int]
    grpc_endpoint: str | None = None
    """The leader's; Redis has none."""

    @property
    def is_redis(self) -> bool:
        """Whether this is Redis, which has neither gRPC nor JSON."""
        return self.grpc_endpoint is None

    def client(self) -> RespClient:
        """Return a new connection to the leader."""
        return RespClient(self.ports[0])

    def term(self) -> int:
        """Return the Raft term, or 0 for Redis."""
        with self.client() as client:
            return 0 if self.is_redis else int(client.info(b"raft")["raft_term"])

    def rest(self) -> None:
        """Wait until every node has applied all writes and has ended its background work, such as freeing memory."""
        for port in self.ports:
            with RespClient(port) as client:
                # A node answers a write only after it has applied the earlier ones.
                client.run_many(1, lambda _: encode(b"DEL", b"nothing"))
        deadline_s = monotonic() + REST_SECONDS_MAX
        while monotonic() < deadline_s:
            before_s = {pid: cpu_seconds(pid) for pid in self.pids}
            sleep(REST_SECONDS)
            if max(cpu_seconds(pid) - before_s[pid] for pid in self.pids) < REST_CPU_MAX * REST_SECONDS:
                return
        raise RuntimeError(f"the server did not come to rest within {REST_SECONDS_MAX:g} s")


class SlowRedis(Redis):
    """Redis on a simulated disk."""

    def __init__(self, sync_us: int) -> None:
        # The listen queue of Redan. With Redis's default of 511, `connect` would wait a second for a retransmission.
        super().__init__("always", ["--tcp-backlog", "4096"], program=PEERS["redis"])
        self._sync_us = sync_us

    def command(self) -> list[str]:
        """Return the command line."""
        return on_slow_disk(super().command(), self._sync_us)

    def server(self) -> Server:
        """Return where to send a job."""
        return Server([self.port], [self.pid])


class SlowCluster(RedanCluster):
    """Nodes of Redan on simulated disks."""

    def __init__(self, nodes: int, sync_us: int, checkout: Path | None) -> None:
        super().__init__(nodes, NO_SNAPSHOTS, checkout)
        self._sync_us = sync_us

    def command(self, number: int) -> list[str]:
        """Return the command line of a node."""
        return on_slow_disk(super().command(number), self._sync_us)

    def server(self) -> Server:
        """Return where to send a job. Raise RuntimeError if there is no leader."""
        leader = self.leader()
        if leader is None:
            raise RuntimeError("the cluster has no leader")
        followers = [self.resp_ports[number] for number in self.numbers if number != leader]
        return Server([self.resp_ports[leader], *followers], self.pids, self.endpoints[leader])


Side = SlowRedis | SlowCluster


@contextmanager
def started(side: Side) -> Iterator[Side]:
    """Start a side's processes, and remove them afterwards."""
    with side:
        side.start()
        yield side

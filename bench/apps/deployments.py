"""What is compared: one or three servers of Redis, Valkey or Redan, all of which sync every write to disk.

Three of Redis or Valkey are a primary with two replicas. All take snapshots and rewrite logs as by default.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from time import monotonic, sleep
from typing import Final, Literal

from bench.apps.delays import distant, on_slow_disk
from bench.lib.clusters import RedanCluster
from bench.lib.report import TOOLS
from bench.lib.resp_client import RespClient
from bench.lib.servers import Redis, cpu_seconds

Product = Literal["redis", "valkey", "redan", "lease", "follower-lease"]
"""The last two are Redan with that ``read_mode``."""
Route = Literal["all", "leader", "follower"]
"""The nodes that clients connect to. The only server of Redis that takes every command is the primary."""
PEERS: Final[dict[Product, Path]] = {
    "redis": TOOLS / "redis" / "bin" / "redis-server",
    "valkey": TOOLS / "valkey" / "bin" / "valkey-server",
}
REDIS_DEFAULTS: Final = ("--save", "3600 1 300 100 60 10000", "--auto-aof-rewrite-percentage", "100")
"""Restores what the class ``Redis`` turns off."""
SYNC_SECONDS_MAX: Final = 30.0
POLL_SECONDS: Final = 0.05


class Deployment:
    """Running servers of one product."""

    def __init__(self, product: Product, ports: Sequence[int], pids: Sequence[int], logs: Sequence[Path] = ()) -> None:
        self.product = product
        self.nodes = len(ports)
        self.pids = pids
        self._ports = ports
        self._logs = logs

    @property
    def waits_for_replica(self) -> bool:
        """Whether a client has to ask for what Redan always does: that a write is on a second disk."""
        return self.product in PEERS and self.nodes > 1

    def ports(self, route: Route) -> list[int]:
        """Return the ports for clients; the leader's comes first. Raise RuntimeError if there is no leader."""
        if self.product in PEERS:
            return [self._ports[0]]
        leaders = [port for port in self._ports if _is_leader(port)]
        if len(leaders) != 1:
            raise RuntimeError("the cluster has no leader")
        followers = [port for port in self._ports if port not in leaders]
        return {"all": leaders + followers, "leader": leaders, "follower": followers[:1]}[route]

    def client(self) -> RespClient:
        """Return a new connection to the leader."""
        return RespClient(self.ports("leader")[0])

    def require_ok(self, command: bytes) -> None:
        """Send a command to the leader. Raise RuntimeError unless it answers OK."""
        with self.client() as client:
            if (reply := client.call(*command.split())) != b"OK":
                raise RuntimeError(f"{command.decode()} on {self.product} answered {reply!r}")

    def wait_for_snapshots(self) -> None:
        """Wait until no server writes a snapshot or rewrites its append-only file."""
        deadline = monotonic() + SYNC_SECONDS_MAX
        while any(map(_is_saving, self._ports)):
            if monotonic() > deadline:
                raise RuntimeError(f"a snapshot of {self.product} did not end within {SYNC_SECONDS_MAX:g} s")
            sleep(POLL_SECONDS)

    def snapshots(self) -> int:
        """Return the number of snapshots and rewrites on the leader so far."""
        with self.client() as client:
            info = client.info(b"persistence")
        # Redan reports each snapshot under both names.
        return int(info["rdb_saves"]) + (int(info["aof_rewrites"]) if self.product in PEERS else 0)

    def has_slowed_writes(self) -> bool:
        """Return whether Redan's flow control has ever begun, which it must not on equal nodes."""
        return any(b'"writes_slowed"' in log.read_bytes() for log in self._logs)

    def cpu_seconds(self) -> float:
        """Return the processor time that all servers have used so far."""
        return sum(map(_cpu_seconds_with_children, self.pids))


class _Nodes(RedanCluster):
    """With ``distant_ports``, a node's peers reach it through those, and its disk is slow."""

    distant_ports: Sequence[int] = ()

    def command(self, number: int) -> list[str]:
        command = super().command(number)
        if not self.distant_ports:
            return command
        addresses = [f"127.0.0.1:{port}" for port in self.distant_ports]
        command[command.index("--initial-cluster") + 1] = ",".join(f"n{n}={addresses[n]}" for n in self.numbers)
        return on_slow_disk([*command, "--advertise-peer-addr", addresses[number]])


class _RedisOnSlowDisk(Redis):
    def command(self) -> list[str]:
        return on_slow_disk(super().command())


@contextmanager
def deployed(
    product: Product,
    nodes: int,
    redan_options: Sequence[str] = (),
    *,
    has_delays: bool = False,
) -> Iterator[Deployment]:
    """Start servers, wait until they replicate, and remove them afterwards. For ``has_delays`` see apps/delays."""
    with ExitStack() as stack:
        if product not in PEERS:
            read_mode = [] if product == "redan" else [f"--read-mode={product}"]
            cluster = stack.enter_context(_Nodes(nodes, [*redan_options, *read_mode]))
            cluster.distant_ports = stack.enter_context(distant(cluster.peer_ports)) if has_delays else ()
            cluster.start()
            logs = [cluster.folder / f"log{number}" for number in cluster.numbers]
            yield Deployment(product, cluster.resp_ports, cluster.pids, logs)
            return
        servers: list[Redis] = []
        options = [*REDIS_DEFAULTS, "--repl-diskless-sync-delay", "0"]
        for _ in range(nodes):
            server = (_RedisOnSlowDisk if has_delays else Redis)("always", options, program=PEERS[product])
            servers.append(stack.enter_context(server))
            server.start()
            if len(servers) == 1:
                [port] = stack.enter_context(distant([server.port])) if has_delays else [server.port]
                options = [*options, "--replicaof", "127.0.0.1", str(port)]
        wait_for_replicas(servers[0], nodes - 1)
        yield Deployment(product, [server.port for server in servers], [server.pid for server in servers])


def wait_for_replicas(primary: Redis, count: int) -> None:
    deadline = monotonic() + SYNC_SECONDS_MAX
    with primary.client() as client:
        while client.call(b"INFO", b"replication").count(b"state=online") < count:
            if monotonic() > deadline:
                raise RuntimeError(f"the replicas were not online within {SYNC_SECONDS_MAX:g} s")
            sleep(POLL_SECONDS)
        if count:
            # A replica writes its append-only file anew after the first synchronization.
            client.call(b"SET", b"probe", b"x")
            if client.call(b"WAITAOF", b"1", b"%d" % count, b"%d" % (SYNC_SECONDS_MAX * 1000)) != [1, count]:
                raise RuntimeError(f"the replicas did not sync a write within {SYNC_SECONDS_MAX:g} s")


def _is_leader(port: int) -> bool:
    with RespClient(port) as client:
        return client.info(b"raft")["raft_role"] == "leader"


def _is_saving(port: int) -> bool:
    with RespClient(port) as client:
        info = client.info(b"persistence")
    return "1" in (info["rdb_bgsave_in_progress"], info["aof_rewrite_in_progress"])


def _cpu_seconds_with_children(pid: int) -> float:
    # Redis saves in child processes. The time of those that have ended is in cutime and cstime; see proc(5).
    ended = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]
    seconds = cpu_seconds(pid) + sum(map(int, ended)) / os.sysconf("SC_CLK_TCK")
    for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
        with suppress(OSError):
            seconds += cpu_seconds(int(child))
    return seconds

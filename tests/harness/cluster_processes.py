"""A cluster of real processes on 127.0.0.1, with helpers to start, stop and query its nodes.

Guarantees: entering the context returns once the cluster has settled; leaving it leaves no process behind; every wait
has a timeout, and the timeout error names the condition that was not met.
Leaves to the caller: checking the results.
"""

from __future__ import annotations

import fcntl
import json
import os
import random
import shutil
import socket
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import redirect_stderr, redirect_stdout, suppress
from functools import partial
from io import StringIO
from itertools import pairwise
from pathlib import Path
from types import TracebackType
from typing import Any, Final

import grpc
import redis
from redis.exceptions import ClusterDownError

from kvservice.cli.program import run_command
from kvservice.cluster.client import ClusterClient
from kvservice.cluster.feature_level import allowed_level
from kvservice.settings.config import Config
from redan.cluster.v1 import cluster_pb2
from replication.feature_level import OLDEST_LEVEL
from tests.harness.process import POLL_S, TIMEOUT_S, NodeProcess
from tests.harness.waiting import Progress, until

REDIS_ERRORS: Final = (redis.RedisError, OSError)
FREE_PORTS: Final = range(20_000, 32_000)
PORT_TRIES: Final = 200
PORT_TURN: Final = Path(tempfile.gettempdir()) / f"redan-test-ports-{os.getuid()}"
"""A file, shared by all test processes, that holds the index in FREE_PORTS of the next port to hand out."""
LEVEL_VARIABLE: Final = "REDAN_FEATURE_LEVEL_MAX"
KEEPS_CLIENTS: Final = ("--cut-off-after-ms", "0")
"""Options that stop a node from closing its client connections when it has had no leader for some time.

Without them, a test's result would depend on whether an election finishes before that timeout.
"""
LONG_ELECTION_TIMEOUT: Final = ("--election-timeout-ms", "2000")
"""Every member gets this first, so that a busy machine causes no election. The failover after a kill is as quick."""
DEFAULT_ELECTION_TIMEOUT: Final = ("--election-timeout-ms", str(Config.model_fields["election_timeout_ms"].default))
"""Options for tests in which a node falls silent or is busy for long, and for tests of leases."""
SECRET: Final = ("--cluster-secret", "the-secret-of-the-test-cluster")
"""Nodes need one if they are on several machines, or if a node or a shard joins them once a password is set."""
NO_SECRET: Final = ("--cluster-secret", "")


class ClusterNode(NodeProcess):
    """A cluster member, which keeps its peer address across restarts."""

    def __init__(self, name: str, folder: Path, port: int, *options: str) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.name = name
        self.peer_address = f"127.0.0.1:{port}"
        super().__init__(folder, "--name", name, "--peer-addr", self.peer_address, *LONG_ELECTION_TIMEOUT, *options)

    @property
    def grpc_endpoint(self) -> str:
        """The address of its gRPC port."""
        host, port = self.addresses["grpc"]
        return f"{host}:{port}"

    def status(self) -> Any:
        """Return the node's StatusResponse; raises grpc.RpcError if the node does not respond."""
        client = ClusterClient([self.grpc_endpoint])
        return client.ask(self.grpc_endpoint, "Status", cluster_pb2.StatusRequest(), TIMEOUT_S)

    def has_said(self, event: str, **fields: object) -> bool:
        """Return whether the current process has logged this event with these fields."""
        return any(
            line["event"] == event and all(line.get(name) == value for name, value in fields.items())
            for line in self.events()
        )

    def allowed_level(self) -> int:
        """Return the feature level to which this node lets its cluster rise."""
        limits = [value for flag, value in pairwise(self._options) if flag == "--feature-level-max"]
        return allowed_level(self.level, int(limits[-1] if limits else self.environment.get(LEVEL_VARIABLE) or 0))

    def has_settled(self, peers: set[str], level: int) -> bool:
        """Return whether the log says that this process is connected to these peers, and has applied this level."""
        connected: set[object] = set()
        reached = OLDEST_LEVEL
        for line in self.events():
            if line["event"] == "peer_connected":
                connected.add(line["peer"])
            elif line["event"] == "feature_level_reached":
                reached = int(str(line["feature_level"]))
        return connected >= peers and reached >= level


class ClusterProcesses:
    """Nodes n1, n2, … that start a cluster together, on free ports or on the given ones.

    If the options give them a password and do not decide on a cluster secret, they get SECRET.
    """

    def __init__(self, folder: Path, count: int, *options: str, ports: Sequence[int] = ()) -> None:
        flags = " ".join(map(str, options))
        if ("--requirepass" in flags or "--aclfile" in flags) and "--cluster-secret" not in flags:
            options += SECRET
        self.folder = folder
        self.options = options
        names = [f"n{number + 1}" for number in range(count)]
        port_of = dict(zip(names, ports or free_ports(count), strict=True))
        members = ",".join(f"{name}=127.0.0.1:{port}" for name, port in port_of.items())
        self.nodes = {
            name: ClusterNode(name, folder / name, port, "--initial-cluster", members, *options)
            for name, port in port_of.items()
        }

    def __enter__(self) -> ClusterProcesses:
        try:
            for node in self.nodes.values():
                node.launch()
            self.until_settled()
        except BaseException:
            self.kill_all()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.kill_all()

    def __getitem__(self, name: str) -> ClusterNode:
        return self.nodes[name]

    def joining(self, name: str, *options: str) -> ClusterNode:
        """Return a node, not started, that will join this cluster."""
        targets = ",".join(node.peer_address for node in self.nodes.values())
        node = ClusterNode(name, self.folder / name, free_ports(1)[0], "--join", targets, *self.options, *options)
        self.nodes[name] = node
        return node

    def wait_until_ready(self) -> None:
        """Wait until every node reports that it is ready."""
        for node in self.running():
            node.wait_until_ready()

    def until_settled(self) -> None:
        """Wait until all members are ready, are connected to each other, and have applied the rise of the level.

        A node is ready once it follows a leader, which can be before the rest. This reads only the nodes' logs, so it
        needs no credentials.
        """
        self.wait_until_ready()
        level = min(node.allowed_level() for node in self.nodes.values())
        for name, node in self.nodes.items():
            self.until(
                partial(node.has_settled, self.nodes.keys() - {name}, level), f"{name} to settle at level {level}"
            )

    def running(self) -> list[ClusterNode]:
        """Return the running nodes."""
        return [node for node in self.nodes.values() if node.is_running]

    def kill_all(self) -> None:
        """Stop every process."""
        for node in self.nodes.values():
            node.kill()

    def leader(self) -> ClusterNode:
        """Wait until a running node leads and every other one follows it; return it."""
        found: list[ClusterNode] = []

        def agrees() -> bool:
            states = [node.status() for node in self.running()]
            leaders = {state.leader for state in states}
            if len(leaders) != 1 or (name := leaders.pop()) not in {state.node for state in states}:
                return False
            found.append(self.nodes[name])
            return True

        self.until(agrees, "a leader that all follow")
        return found[-1]

    def followers(self) -> list[ClusterNode]:
        """Return the running nodes that do not lead."""
        leader = self.leader()
        return [node for node in self.running() if node is not leader]

    def until(self, condition: Callable[[], bool], what: str, progress: Progress = lambda: None) -> None:
        """Wait for a condition. If it raises because a node does not respond, it counts as not yet met."""

        def with_logs() -> str:
            logs = (f"{name}:\n{node.log_path.read_text()[-3000:]}" for name, node in self.nodes.items())
            return "\n".join([what, *logs])

        until(condition, with_logs, ignoring=(*REDIS_ERRORS, grpc.RpcError), progress=progress)

    def until_seen_down(self, node: ClusterNode) -> None:
        """Wait until the leader counts a killed node as down, which takes up to two election timeouts.

        Until then it keeps all of the log that the node lacks.
        """

        def is_down() -> bool:
            return [peer.active for peer in self.leader().status().peers if peer.name == node.name] == [False]

        self.until(is_down, f"the leader to miss {node.name}")

    def until_all_applied(self) -> None:
        """Wait until every running node has applied all entries that the leader's log holds at the time of the call."""
        leader = self.leader()
        goal = leader.status().last_index

        applied: dict[str, int] = {}

        def has_all(node: ClusterNode) -> bool:
            state = node.status()
            applied[node.name] = min(state.applied_index, goal)
            return bool(state.applied_index >= goal and not state.quarantined)

        for node in self.running():
            self.until(partial(has_all, node), f"{node.name} to apply {goal}", applied.copy)

    def ctl(self, *arguments: str, at: ClusterNode | None = None) -> Any:
        """Run ``redan ctl`` against a node; return its output. Raises RuntimeError with its error message.

        It runs in this process: an interpreter of its own would cost each call half a second.
        """
        node = at or self.running()[0]
        said, complaint = StringIO(), StringIO()
        with redirect_stdout(said), redirect_stderr(complaint):
            code = run_command(["ctl", *arguments, "-o", "json", "--endpoint", node.grpc_endpoint])
        if code:
            raise RuntimeError(complaint.getvalue())
        return json.loads(said.getvalue())

    def lose_disk(self, node: ClusterNode) -> None:
        """Remove the data of a node that does not run."""
        assert not node.is_running
        shutil.rmtree(node.data_dir)


class Writer(threading.Thread):
    """Writes new keys through the nodes in turn, and records which writes were acknowledged."""

    def __init__(self, cluster: ClusterProcesses, prefix: str = "w", pause_s: float = 0.0) -> None:
        super().__init__(daemon=True)
        self.acknowledged: list[str] = []
        self.gap_s = 0.0
        """The longest time between two consecutive acknowledged writes."""
        self.errors: list[str] = []
        self._cluster = cluster
        self._prefix = prefix
        self._pause_s = pause_s
        self._stopping = threading.Event()

    def run(self) -> None:
        """Write until told to stop."""
        clients: dict[int, redis.Redis] = {}
        last = 0.0
        number = 0
        while not self._stopping.wait(self._pause_s):
            number += 1
            nodes = [node for node in self._cluster.running() if "resp" in node.addresses]
            if not nodes:
                time.sleep(POLL_S)
                continue
            node = nodes[number % len(nodes)]
            try:
                client = clients.get(node.pid) or clients.setdefault(node.pid, node.client())
                client.set(f"{self._prefix}{number}", number)
            except REDIS_ERRORS as error:
                self.errors.append(str(error))
                continue
            now = time.monotonic()
            if last:
                self.gap_s = max(self.gap_s, now - last)
            last = now
            self.acknowledged.append(f"{self._prefix}{number}")

    def wait_for(self, count: int) -> None:
        """Wait until this many more writes are acknowledged."""
        goal = len(self.acknowledged) + count
        what = f"{count} writes ({self.errors[-3:]})"
        self._cluster.until(lambda: len(self.acknowledged) >= goal, what, lambda: len(self.acknowledged))

    def stop(self) -> list[str]:
        """Stop, and return the keys whose writes were acknowledged."""
        self._stopping.set()
        self.join(TIMEOUT_S)
        assert not self.is_alive()
        return self.acknowledged

    def __enter__(self) -> Writer:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def free_ports(count: int) -> list[int]:
    """Return ports that nobody listens on now, and that no other test has been given lately.

    The ports are below the kernel's ephemeral range, so the kernel does not assign them to other sockets. All test
    processes allocate them through one shared file, so parallel tests get different ones. A port therefore stays free
    until its server starts, and also while that server is stopped.
    """
    found: list[int] = []
    with PORT_TURN.open("a+") as turn:
        fcntl.flock(turn, fcntl.LOCK_EX)
        turn.seek(0)
        first = int(turn.read() or random.randrange(len(FREE_PORTS)))
        for place in range(first, first + PORT_TRIES):
            port = FREE_PORTS[place % len(FREE_PORTS)]
            with socket.socket() as probe, suppress(OSError):
                probe.bind(("127.0.0.1", port))
                found.append(port)
            if len(found) == count:
                break
        turn.truncate(0)
        turn.write(str(place + 1))
    if len(found) < count:
        raise RuntimeError(f"no {count} ports are free")
    return found


def store(client: redis.Redis, key: str, value: str | bytes) -> None:
    """Set a key, and retry if a leader change leaves the outcome unknown. Repeating a SET is harmless."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            client.set(key, value)
            return
        except redis.ResponseError as error:
            is_passing = isinstance(error, ClusterDownError) or str(error).startswith("UNKNOWN")
            if not is_passing or time.monotonic() > deadline:
                raise
        time.sleep(POLL_S)


def missing(node: ClusterNode, keys: list[str]) -> list[str]:
    """Return the keys that are missing on a node; they are queried in batches."""
    client = node.client()
    found: list[str] = []
    for start in range(0, len(keys), 500):
        part = keys[start : start + 500]
        found += [key for key, value in zip(part, client.mget(part), strict=True) if value is None]
    return found

"""Network links that can be cut in each direction, with a network namespace for each node (root only).

A bridge in an additional namespace connects the nodes. A cut is a rule in the receiver's packet filter, so the sender
gets no error and retransmits, as in a real partition. TCP needs acknowledgements, so a cut in one direction soon stalls
the other direction too.
Nothing outside of these namespaces reaches the nodes. tests/harness/relays cuts links without root.

Guarantees: `heal` undoes all cuts; exiting the cluster's context removes all its namespaces.
Leaves to the caller: connecting with ``NamespaceNode.connect``, or using ``ReachableCluster``.
Reference: ip-netns(8), setns(2), iptables(8).
"""

from __future__ import annotations

import ctypes
import os
import shutil
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Protocol

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, SECRET, ClusterNode, ClusterProcesses
from tests.harness.process import TIMEOUT_S

CLONE_NEWNET: Final = 0x40000000
NAMESPACES: Final = Path("/run/netns")
PEER_PORT: Final = 7401
CLIENT_PORTS: Final = {"resp": 6379, "grpc": 7400, "admin": 7402}
_libc = ctypes.CDLL(None, use_errno=True)


class Links(Protocol):
    """The links of a cluster."""

    def cut(self, source: str, target: str) -> None:
        """Drop all traffic from one node to another; the opposite direction is not affected."""

    def heal(self) -> None:
        """Undo all cuts."""


def _ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True, capture_output=True, text=True)


@contextmanager
def inside(namespace: str) -> Iterator[None]:
    """Move this thread into a network namespace, so that its new sockets and child processes are in it."""
    with Path("/proc/thread-self/ns/net").open("rb") as own, (NAMESPACES / namespace).open("rb") as other:
        _enter(other.fileno())
        try:
            yield
        finally:
            _enter(own.fileno())


def _enter(descriptor: int) -> None:
    if _libc.setns(descriptor, CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "setns")


def has_namespaces() -> bool:
    """Return whether this process may create network namespaces, and links between them that it can cut."""
    if os.geteuid() != 0 or shutil.which("ip") is None:
        return False
    try:
        with NamespaceLinks(["probe"]) as links:
            links.cut("probe", "probe")
            return True
    except OSError, subprocess.CalledProcessError:
        return False


class NamespaceLinks:
    """A network of namespaces around one bridge; use it as a context manager."""

    _made = 0

    def __init__(self, names: Sequence[str]) -> None:
        NamespaceLinks._made += 1
        self._prefix = f"redan-{os.getpid()}-{NamespaceLinks._made}"
        self._switch = f"{self._prefix}-switch"
        self._addresses = {name: f"10.77.0.{number + 1}" for number, name in enumerate(names)}
        self._filtering: set[str] = set()

    def namespace(self, name: str) -> str:
        """Return the namespace of a node."""
        return f"{self._prefix}-{name}"

    def address(self, name: str) -> str:
        """Return the address at which a node reaches another one."""
        return self._addresses[name]

    def __enter__(self) -> NamespaceLinks:
        try:
            _ip("netns", "add", self._switch)
            _ip("-n", self._switch, "link", "add", "br0", "type", "bridge")
            _ip("-n", self._switch, "link", "set", "br0", "up")
            for number, (name, address) in enumerate(self._addresses.items()):
                own, port = self.namespace(name), f"p{number}"
                _ip("netns", "add", own)
                _ip("-n", own, "link", "add", "v0", "type", "veth", "peer", "name", port, "netns", self._switch)
                _ip("-n", self._switch, "link", "set", port, "master", "br0", "up")
                _ip("-n", own, "address", "add", f"{address}/24", "dev", "v0")
                _ip("-n", own, "link", "set", "v0", "up")
                _ip("-n", own, "link", "set", "lo", "up")
        except BaseException:
            self.remove()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.remove()

    def remove(self) -> None:
        """Remove all namespaces of this network, and with them its links."""
        for namespace in [*map(self.namespace, self._addresses), self._switch]:
            if (NAMESPACES / namespace).exists():
                _ip("netns", "delete", namespace)

    def cut(self, source: str, target: str) -> None:
        """Drop the packets from one node to another."""
        self._filtering.add(target)
        self._iptables(target, "--append", "INPUT", "--source", self._addresses[source], "--jump", "DROP")

    def heal(self) -> None:
        """Remove all rules."""
        while self._filtering:
            self._iptables(self._filtering.pop(), "--flush", "INPUT")

    def _iptables(self, name: str, *arguments: str) -> None:
        # Some kernels have only nftables, and some only the older interface.
        command = ["netns", "exec", self.namespace(name)]
        try:
            _ip(*command, "iptables-nft", *arguments)
        except subprocess.CalledProcessError:
            _ip(*command, "iptables-legacy", "--wait", *arguments)


class NamespaceNode(ClusterNode):
    """A node in its own network namespace. From outside that namespace, only ``connect`` can reach its client ports."""

    def __init__(self, name: str, folder: Path, links: NamespaceLinks, *options: str) -> None:
        self._namespace = links.namespace(name)
        address = f"{links.address(name)}:{PEER_PORT}"
        super().__init__(name, folder, PEER_PORT, *DEFAULT_ELECTION_TIMEOUT, *SECRET, *options, "--peer-addr", address)
        self.peer_address = address

    def launch(self) -> None:
        """Start the node in its namespace without waiting for it."""
        with inside(self._namespace):
            super().launch()

    def connect(self, plane: str = "resp") -> socket.socket:
        """Return a connected socket with a timeout, made in the namespace of the node."""
        with inside(self._namespace):
            return super().connect(plane)

    def client(self) -> redis.Redis:
        """Return a Redis client that never retries a command, for a thread whose namespace reaches the node."""
        return redis.Redis(*self.addresses["resp"], socket_timeout=TIMEOUT_S, retry=Retry(NoBackoff(), 0))


class NamespaceCluster(ClusterProcesses):
    """Nodes in namespaces, and the links between them."""

    def __init__(self, folder: Path, count: int, *options: str) -> None:
        self.folder = folder
        self.options = options
        names = [f"n{number + 1}" for number in range(count)]
        self.links = NamespaceLinks(names)
        members = ",".join(f"{name}={self.links.address(name)}:{PEER_PORT}" for name in names)
        self.nodes = {
            name: NamespaceNode(name, folder / name, self.links, "--initial-cluster", members, *options)
            for name in names
        }

    def __enter__(self) -> NamespaceCluster:
        self.links.__enter__()
        try:
            super().__enter__()
        except BaseException:
            self.links.remove()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        super().__exit__(kind, error, trace)
        self.links.remove()


class ReachableCluster(NamespaceCluster):
    """Three nodes, each in its own network namespace, which ordinary clients can reach.

    Inside the context, the calling thread and the threads and processes that it starts run in a fourth namespace on the
    same network. gRPC's own threads stay outside that namespace, so gRPC calls must come from child processes.
    """

    def __init__(self, folder: Path, *options: str, password: str | None = None) -> None:
        self.folder, self.options, self._password = folder, options, password
        names = ["n1", "n2", "n3"]
        self.links = NamespaceLinks([*names, "clients"])
        members = ",".join(f"{name}={self.links.address(name)}:{PEER_PORT}" for name in names)
        options += ("--requirepass", password) if password else ("--protected-mode", "no")
        self.nodes = {}
        for name in names:
            own = [f"--{plane}-addr={self.links.address(name)}:{port}" for plane, port in CLIENT_PORTS.items()]
            own += ["--initial-cluster", members]
            self.nodes[name] = NamespaceNode(name, folder / name, self.links, *own, *options)
        self._stack = ExitStack()

    def __enter__(self) -> ReachableCluster:
        super().__enter__()
        self._stack.enter_context(inside(self.links.namespace("clients")))
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stack.close()
        super().__exit__(kind, error, trace)

    def client_of(self, node: ClusterNode) -> redis.Redis:
        """Return a Redis client of a node."""
        return redis.Redis(*node.addresses["resp"], password=self._password, socket_timeout=TIMEOUT_S)

    def leader_first(self) -> list[ClusterNode]:
        """Return the nodes, beginning with the leader."""
        client = self.client_of(self.nodes["n1"])
        self.until(lambda: client.set("leader", "is known"), "a leader")
        leader = client.info("raft")["raft_leader"]
        return sorted(self.nodes.values(), key=lambda node: node.name != leader)


def cut_off(cluster: Any, node: ClusterNode) -> None:
    """Cut all links between a node and the other members, in both directions."""
    for other in cluster.nodes.keys() - {node.name}:
        cluster.links.cut(node.name, other)
        cluster.links.cut(other, node.name)

"""TCP proxies between Redis clients and the nodes of a cluster, which lose or replace chosen replies.

Each node advertises the address of its own proxy. One more proxy stands in front of all nodes, like a Kubernetes
Service. The first INCR of a key that begins with ``lost:`` reaches the node, but its connection gets no more replies.
The reply to the first INCR of a key that begins with ``unknown:`` is replaced by the error UNKNOWN.

Guarantees: leaving ``ProxiedCluster`` closes all sockets and ends the thread.
Leaves to the caller: keeping requests and replies small, because a single thread forwards them with blocking sends.
"""

from __future__ import annotations

import ctypes
import re
import selectors
import socket
import struct
import threading
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from kvservice.errors import OutcomeUnknownError
from tests.harness.cluster_processes import DEFAULT_ELECTION_TIMEOUT, ClusterNode, ClusterProcesses, free_ports
from tests.harness.process import POLL_S, TIMEOUT_S
from tests.harness.shard_processes import CLUSTER_PORT

PASSWORD: Final = "password-of-the-test"
MARKED_KEY: Final = re.compile(rb"\r\n((lost|unknown):\S+)\r\n")
UNKNOWN: Final = f"-{OutcomeUnknownError.resp_prefix} the write may or may not have been applied\r\n".encode()
SO_ATTACH_FILTER: Final = 26
DROP_ALL: Final = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0))
"""A BPF socket filter whose only instruction, "return 0", drops every packet; see socket(7)."""


def ignore_packets(one: socket.socket) -> None:
    """Make a socket drop all that it receives, without even a TCP acknowledgement."""
    one.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(DROP_ALL)))


def address_of(listener: socket.socket) -> str:
    return "{}:{}".format(*listener.getsockname())


@dataclass(eq=False)
class Connection:
    client: socket.socket
    server: socket.socket
    node: ClusterNode
    loses_replies: bool = False
    replaces_reply: bool = False


class ProxiedCluster(ClusterProcesses):
    """Three nodes with a password, and their proxies, which lead to the port ``plane``: resp or cluster."""

    def __init__(self, folder: Path, *options: str, plane: str = "resp") -> None:
        self.folder, self._plane = folder, plane
        options += CLUSTER_PORT if plane == "cluster" else ()
        self.options = ("--requirepass", PASSWORD, *DEFAULT_ELECTION_TIMEOUT, *options)
        ports = dict(zip(("n1", "n2", "n3"), free_ports(3), strict=True))
        members = ",".join(f"{name}=127.0.0.1:{port}" for name, port in ports.items())
        self._service = socket.create_server(("127.0.0.1", 0))
        self._listeners = {name: socket.create_server(("127.0.0.1", 0)) for name in ports}
        self.nodes = {}
        for name, port in ports.items():
            own = ("--initial-cluster", members, f"--advertise-{plane}-addr", address_of(self._listeners[name]))
            self.nodes[name] = ClusterNode(name, folder / name, port, *own, *self.options)
        self.marked_keys: set[str] = set()
        """The keys whose reply was lost or replaced."""
        self.addresses: list[str] = []
        """The proxies' addresses: first the one in front of all nodes, then the leader's, then the followers'."""
        self.node_of_last_increment: ClusterNode | None = None
        self._connections: set[Connection] = set()
        self._silent: list[socket.socket] = []
        self._selector = selectors.DefaultSelector()
        self._lock = threading.Lock()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> ProxiedCluster:
        super().__enter__()
        try:
            self.first_leader = self.leader()
        except BaseException:
            self.kill_all()
            raise
        # Put the leader first, both in `addresses` and among the shared proxy's targets, so that clients connect to the
        # node that the test will kill.
        nodes = sorted(self.nodes.values(), key=lambda node: node is not self.first_leader)
        self.addresses = [address_of(self._service), *(address_of(self._listeners[node.name]) for node in nodes)]
        self._selector.register(self._service, selectors.EVENT_READ, nodes)
        for node in nodes:
            self._selector.register(self._listeners[node.name], selectors.EVENT_READ, [node])
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.join(TIMEOUT_S)
        self.kill_all()
        for connection in list(self._connections):
            self._close(connection)
        for one in (self._service, *self._listeners.values(), *self._silent):
            one.close()
        self._selector.close()

    def client(self) -> Any:
        """Return a client of a running node that bypasses the proxies."""
        port = self.running()[0].addresses["resp"][1]
        return redis.Redis(port=port, password=PASSWORD, socket_timeout=TIMEOUT_S, retry=Retry(NoBackoff(), 0))

    def leader(self) -> ClusterNode:
        """Wait until a running node leads, and return it."""
        with self.client() as client:
            found: list[ClusterNode] = []

            def is_known() -> bool:
                name = client.info("raft")["raft_leader"]
                found.extend(node for node in self.running() if node.name == name)
                return bool(found)

            self.until(is_known, "a leader")
        return found[0]

    def kill(self, node: ClusterNode, *, silently: bool = False) -> None:
        """Kill a node and close its clients' connections.

        With ``silently``, the connections hang instead of closing, as they do when a machine loses power.
        """
        with self._lock:
            listener = self._listeners[node.name]
            self._selector.unregister(listener)
            if silently:
                ignore_packets(listener)
            else:
                listener.close()
            # Also close every connection whose replies are being dropped. After an unplanned election, such a
            # connection may lead to a node other than the one being killed.
            for connection in [one for one in self._connections if one.node is node or one.loses_replies]:
                if silently:
                    ignore_packets(connection.client)
                    self._silent.append(connection.client.dup())
                self._close(connection)
            node.kill()

    def _run(self) -> None:
        while not self._stopping.is_set():
            ready = self._selector.select(10 * POLL_S)
            with self._lock:
                for key, _ in ready:
                    if self._selector.get_map().get(key.fd) is not key:
                        continue  # Closed since select returned.
                    if isinstance(key.data, Connection):
                        self._forward(key.data, key.fileobj)
                    else:
                        self._accept(key.fileobj, key.data)

    def _accept(self, listener: Any, nodes: Sequence[ClusterNode]) -> None:
        client, _ = listener.accept()
        node = next(node for node in nodes if node.is_running)
        connection = Connection(client, node.connect(self._plane), node)
        self._connections.add(connection)
        for one in (connection.client, connection.server):
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._selector.register(one, selectors.EVENT_READ, connection)

    def _forward(self, connection: Connection, source: Any) -> None:
        with suppress(OSError):
            if received := source.recv(1 << 16):
                if source is connection.client:
                    self._send_request(connection, received)
                else:
                    self._send_reply(connection, received)
                return
        self._close(connection)

    def _send_request(self, connection: Connection, request: bytes) -> None:
        if (match := MARKED_KEY.search(request)) and (key := match[1].decode()) not in self.marked_keys:
            self.marked_keys.add(key)
            connection.loses_replies |= match[2] == b"lost"
            connection.replaces_reply |= match[2] == b"unknown"
        if b"\r\nINCR\r\n" in request:
            self.node_of_last_increment = connection.node
        connection.server.sendall(request)

    def _send_reply(self, connection: Connection, reply: bytes) -> None:
        if connection.replaces_reply and b":1\r\n" in reply:
            connection.replaces_reply = False
            reply = reply.replace(b":1\r\n", UNKNOWN, 1)
        if not connection.loses_replies:
            connection.client.sendall(reply)

    def _close(self, connection: Connection) -> None:
        self._connections.remove(connection)
        for one in (connection.client, connection.server):
            self._selector.unregister(one)
            one.close()

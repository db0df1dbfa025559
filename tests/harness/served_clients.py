"""Runs the scenarios of scripts/several over TCP, with the clients spread over the given nodes.

Guarantees: a step's write is in the Raft log before the next step begins, whichever node it was sent to.
Leaves to the caller: providing nodes that no other test uses, because each scenario begins with FLUSHALL.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Sequence

from tests.harness.resp2 import encode_command
from tests.harness.several_clients import replies_in

PATIENCE_S = 10.0
"""How long an expected reply may take on a busy machine."""
MOMENT_S = 0.02
"""How long a step waits for unexpected extra replies. One that arrives later makes the next step fail."""


class _Client:
    """One connection."""

    def __init__(self, connected: socket.socket) -> None:
        self.socket = connected
        self.stream = b""
        self.id = self.call(b"CLIENT", b"ID")

    def call(self, *command: bytes) -> int:
        """Send a command that has an integer reply, and return the integer."""
        self.socket.sendall(encode_command([*command]))
        while not self.stream.endswith(b"\r\n"):
            self.stream += self.socket.recv(4096)
        answer, self.stream = self.stream, b""
        return int(answer[1:])

    def received(self) -> list[bytes]:
        """Return the complete replies received so far, followed by an empty one if the connection was closed."""
        self.socket.setblocking(False)
        is_over = False
        try:
            while not is_over:
                received = self.socket.recv(65536)
                self.stream += received
                is_over = not received
        except BlockingIOError:
            pass
        finally:
            self.socket.settimeout(30)
        replies = replies_in(self.stream)
        self.stream = self.stream[sum(map(len, replies)) :]
        return replies + [b""] * is_over


class ServedClients:
    """The named clients of a scenario, each with a TCP connection to one of the nodes."""

    def __init__(self, nodes: Sequence[Callable[[], socket.socket]]) -> None:
        # Each element of `nodes` is a function that opens a connection to one node.
        self._nodes = nodes
        self._controls = [_Client(connect()) for connect in nodes]
        self._clients: dict[str, _Client] = {}
        self._ids: dict[str, int] = {}

    def __enter__(self) -> ServedClients:
        return self

    def __exit__(self, *_error: object) -> None:
        for client in (*self._clients.values(), *self._controls):
            client.socket.close()

    def begin(self) -> None:
        """Begin a scenario."""
        for name in list(self._clients):
            self.close(name)
        self._ids.clear()
        self._controls[0].call(b"EVAL", b"redis.call('FLUSHALL') return 1", b"0")

    def send(self, client: str, command: list[bytes]) -> None:
        """Send a command."""
        self._client(client).socket.sendall(encode_command(command))
        self._settle()

    def id_of(self, client: str) -> int:
        """Return a client's reply to CLIENT ID."""
        return self._ids.get(client) or self._client(client).id

    def close(self, client: str) -> None:
        """Close a connection."""
        self._clients.pop(client).socket.close()
        self._settle()

    def pass_ms(self, duration_ms: int) -> None:
        """Let time pass."""
        time.sleep(duration_ms / 1000)

    def received(self, count: int) -> list[tuple[str, bytes]]:
        """Return the replies that clients receive: wait for ``count`` of them, then briefly for unexpected ones."""
        found: dict[str, list[bytes]] = {name: [] for name in sorted(self._clients)}
        quiet_s = time.monotonic() + (PATIENCE_S if count else MOMENT_S)
        while time.monotonic() < quiet_s:
            for name, client in list(self._clients.items()):
                if replies := client.received():
                    found[name] += replies
                    is_all = sum(map(len, found.values())) >= count
                    quiet_s = time.monotonic() + (MOMENT_S if is_all else PATIENCE_S)
                    if not replies[-1]:
                        self._clients.pop(name).socket.close()
            time.sleep(0.002)
        return [(name, reply) for name, replies in found.items() for reply in replies]

    def _settle(self) -> None:
        """Wait until earlier commands are in the log, by sending each node a write that is ordered after them."""
        for control in self._controls:
            control.call(b"DEL", b"nosuch")

    def _client(self, name: str) -> _Client:
        if name not in self._clients:
            # The node is chosen by the client's name, so that the assignment is the same in every run.
            client = self._clients[name] = _Client(self._nodes[ord(name[0]) % len(self._nodes)]())
            self._ids[name] = client.id
        return self._clients[name]

"""Several clients of one service that a test drives by hand: scripts/several is played with them, without a socket.

Guarantees: after each step everything has happened that follows from it, timers aside.
Leaves to the caller: nothing.
"""

from __future__ import annotations

from kvservice.protocol.encoding import encode_resp2, encode_resp3
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.feature_level import NEWEST_LEVEL
from tests.harness.several_clients import replies_in
from tests.kvservice.fake_node import FakeNode, Peer


class Clients:
    """Callers of a node by name."""

    def __init__(self) -> None:
        self.node = node = FakeNode()
        node.machine.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
        self.peers: dict[str, Peer] = {}
        self._ids: dict[str, int] = {}
        """Also those of clients that have gone."""

    def begin(self) -> None:
        """Begin a scenario."""
        for client in list(self.peers):
            self.close(client)
        self._ids.clear()
        self.node.run(self.node.peer(), "FLUSHALL")

    def send(self, client: str, command: list[bytes]) -> None:
        """Send a command, and let everything happen."""
        self.node.connections.submit(self._peer(client), [command], None)
        self.settle()

    def id_of(self, client: str) -> int:
        """Return what CLIENT ID answers a client."""
        return self._ids.get(client) or self._peer(client).id

    def close(self, client: str) -> None:
        """Close a connection."""
        peer = self.peers.pop(client)
        peer.close()
        self.node.connections.disconnected(peer)
        del self.node.replica.this_node.sessions[peer.id]
        self.settle()

    def pass_ms(self, duration_ms: int) -> None:
        """Let time pass."""
        self.node.driver.now_ms += duration_ms
        self.node.now_s += duration_ms / 1000
        self.node.fire_timers()
        self.settle()

    def received(self, _count: int = 0) -> list[tuple[str, bytes]]:
        """Return what clients have received; nothing for the end of the connection."""
        received: list[tuple[str, bytes]] = []
        for name, peer in sorted(self.peers.items()):
            encode = encode_resp2 if peer.protocol == 2 else encode_resp3
            received += [(name, reply) for reply in replies_in(encode(peer.taken()))]
            if peer.is_closed:
                received.append((name, b""))
                self.close(name)
        return received

    def settle(self) -> None:
        """Let everything happen that can happen now."""
        self.node.turn()
        while self.node.driver.queued or self.node.driver.reads:
            self.node.end_round()
            self.node.commit()
            self.node.turn()

    def _peer(self, client: str) -> Peer:
        if client not in self.peers:
            self.peers[client] = self.node.peer()
            self._ids[client] = self.peers[client].id
        return self.peers[client]

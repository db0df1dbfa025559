"""Nodes in this process that answer the steps of a conversation, on a clock that moves as the real server's did."""

from __future__ import annotations

from kvservice.protocol.encoding import encode_resp2, encode_resp3
from kvservice.state_machine.tables.registry import FeatureLevel
from replication.feature_level import NEWEST_LEVEL
from tests.harness.several_clients import replies_in
from tests.kvservice.commands.makers import Call
from tests.kvservice.commands.newer.real_server import SETUP, SUBSCRIBE, events_in
from tests.kvservice.dispatch.forwarding.fake_cluster import cluster_led_by_n1
from tests.kvservice.fake_node import FakeNode
from tests.kvservice.gateway.paired_nodes import SteppedNode


def expire_actively(node: FakeNode, settle) -> None:
    for expiry in (node.replica.active_expiry, node.replica.field_expiry):
        expiry.tick()
        settle()
        # Each entry is for one database, and a timer brings the next.
        for _ in range(3):
            node.fire_timers()
            settle()


class Alone:
    """One node, with clients of its compiled front if there is one."""

    def __init__(self, *, has_events: bool = True) -> None:
        self._node = SteppedNode(has_front=True)
        self._client, self._listener = self._node.connect(), self._node.connect()
        self.machine = self._node.node.machine
        self.send(SETUP if has_events else SETUP[1:])
        self._listener.send([SUBSCRIBE])
        self._node.settle()
        self._listener.taken()

    def send(self, commands: list[Call]) -> list[bytes]:
        self._client.send(commands)
        self._node.settle()
        received = self._client.taken()
        for _ in commands:
            if len(replies_in(received)) == len(commands):
                break
            self._node.node.fire_timers()
            self._node.settle()
            received += self._client.taken()
        return replies_in(received)

    def events(self) -> tuple[str, ...]:
        return events_in(replies_in(self._listener.taken()))

    def pass_ms(self, duration_ms: int) -> None:
        self._node.node.driver.now_ms += duration_ms

    def expire(self) -> None:
        expire_actively(self._node.node, self._node.settle)

    def close(self) -> None:
        self._node.close()


class Follower:
    """Three nodes, with clients of a follower."""

    def __init__(self) -> None:
        self._cluster = cluster = cluster_led_by_n1(sends_batches=True)
        for node in cluster.nodes.values():
            node.machine.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
            node.replica.runner.wall_clock_ms = lambda of=node: of.driver.now_ms
        cluster.settle()
        self._node = cluster.nodes["n2"]
        self.machine = self._node.machine
        self._client, self._listener = self._node.peer(), self._node.peer()
        self.send(SETUP)
        self._node.connections.submit(self._listener, [SUBSCRIBE], None)
        cluster.settle()
        self._listener.taken()

    def send(self, commands: list[Call]) -> list[bytes]:
        self._node.connections.submit(self._client, [[*command] for command in commands], None)
        for _ in commands:
            if len(self._client.replies) < len(commands):
                self._cluster.settle()
        return replies_in((encode_resp2 if self._client.protocol == 2 else encode_resp3)(self._client.taken()))

    def events(self) -> tuple[str, ...]:
        return events_in(replies_in(encode_resp2(self._listener.taken())))

    def pass_ms(self, duration_ms: int) -> None:
        for node in self._cluster.nodes.values():
            node.driver.now_ms += duration_ms

    def expire(self) -> None:
        expire_actively(self._cluster.nodes["n1"], self._cluster.settle)

    def close(self) -> None:
        digests = {(each.machine.digests.value, each.machine.tables.digest) for each in self._cluster.nodes.values()}
        assert len(digests) == 1, "the nodes have diverged"

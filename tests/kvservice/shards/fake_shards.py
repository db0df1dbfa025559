"""Shards of fake nodes in one process, with streams and a clock that the test controls."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from kvservice.commands.internal.shard_plans import GOAL, PREPARE
from kvservice.node.components import NO_OTHER_MEMBERS, MemberView
from kvservice.node.starting import StartingGroup
from kvservice.protocol.reply import Reply
from kvservice.shards.transport import Receiver
from kvservice.state_machine.tables.registry import FeatureLevel
from kvservice.state_machine.tables.shards import ShardTable
from replication.feature_level import NEWEST_LEVEL
from replication.node import no_crash
from tests.kvservice.fake_node import FakeNode


class End:
    """One end of a stream."""

    queued_bytes = 0

    def __init__(self, network: Network, address: str) -> None:
        self.network, self.address = network, address
        self.other: End | None = None
        self.receiver: Receiver
        self.is_closed = False

    def send(self, message: bytes) -> None:
        if self.other is not None and self.address not in self.network.silent:
            self.network.in_flight.append(lambda: self.other.is_closed or self.other.receiver.received(message))

    def probe(self, on_busy: Callable[[], None]) -> None:
        if self.address in self.network.busy:
            self.network.in_flight.append(on_busy)

    def close(self) -> None:
        self.is_closed = True
        if self.other is not None:
            self.network.in_flight.append(lambda: self.other.end("closed by the other side"))

    def end(self, reason: str) -> None:
        if not self.is_closed:
            self.is_closed = True
            self.receiver.ended(reason)


class Node(FakeNode):
    """The only node of a shard, or a copy of it."""

    def __init__(self, network: Network, number: int, cluster_id: str, address: str, **settings: object) -> None:
        self.network = network
        super().__init__(name=address.partition(":")[0], shard=number, home="a:1" if number else "", **settings)
        self.machine.tables.of(FeatureLevel).raise_to(NEWEST_LEVEL)
        self.members = [MemberView(self.config.name, True, "", address)]
        group = StartingGroup(self.config)
        group.cluster_id, group.members = cluster_id, lambda: self.members
        self.driver.leader_id = self.config.name
        self.table = self.machine.tables.of(ShardTable)
        self.map = self.replica.this_node.shard_map
        self.shards = self.new_shards(network, no_crash)
        self.join(group=group, members=NO_OTHER_MEMBERS, shards=self.shards.others)
        self.shards.start()

    def _call_later(self, seconds: float, act: Callable[[], None]) -> None:
        self.timers.append((self.now_s + seconds, act))

    def ask(self, *command: bytes, shard: int | None = None) -> Reply:
        """Run an internal command on this or another shard."""
        replies: list[Reply] = []
        self.replica.this_node.shards.ask(self.config.shard if shard is None else shard, 0, [command], replies.extend)
        self.network.settle()
        [reply] = replies
        return reply

    def say(self, line: str, seconds: float = 0.0) -> list[Reply]:
        """Send a command as a client, and return the replies that have come after some time."""
        peer = self.peer()
        self.send(peer, line)
        self.network.run(seconds)
        return peer.taken()


class Network:
    """The transport of all nodes. It starts with shard 0 at ``a:1``."""

    def __init__(self, **settings_of_home: object) -> None:
        self.nodes: dict[str, Node] = {}
        self.in_flight: deque[Callable[[], object]] = deque()
        self.silent: set[str] = set()
        """The streams that were dialed to these addresses carry nothing."""
        self.busy: set[str] = set()
        """The silent addresses that answer a probe."""
        self.dialed: list[str] = []
        self.home = self.add(0, "home", "a:1", **settings_of_home)

    def add(self, number: int, cluster_id: str, address: str, **settings: object) -> Node:
        node = self.nodes[address] = Node(self, number, cluster_id, address, **settings)
        return node

    def prepare(self) -> None:
        self.home.ask(PREPARE, b"home", b"a:1")

    def set_goal(self, goal: bytes, *active: int) -> None:
        self.home.ask(GOAL, b"%d" % self.home.table.plan.goal_version, goal, *(b"%d" % number for number in active))

    def dial(self, address: str, receiver: Receiver) -> End:
        self.dialed.append(address)
        ours = End(self, address)
        ours.receiver = receiver
        if address in self.nodes:
            theirs = ours.other = End(self, address)
            theirs.other = ours
            theirs.receiver = self.nodes[address].shards.links.accept(theirs)
        else:
            self.in_flight.append(lambda: ours.end("connection refused"))
        return ours

    def settle(self) -> None:
        """Run everything that needs no time."""
        for _ in range(1000):
            busy = [node for node in self.nodes.values() if node.soon or node.driver.queued or node.driver.reads]
            if not busy and not self.in_flight:
                return
            for node in busy:
                node.turn()
                node.commit()
                node.end_round()
            while self.in_flight:
                self.in_flight.popleft()()
        raise AssertionError("the shards do not come to rest")

    def run(self, seconds: float) -> None:
        self.settle()
        for _ in range(round(seconds * 10)):
            for node in [*self.nodes.values()]:
                node.now_s += 0.1001
                due = [timer for timer in node.timers if timer[0] <= node.now_s]
                node.timers[:] = [timer for timer in node.timers if timer[0] > node.now_s]
                for _due_s, act in due:
                    act()
            self.settle()

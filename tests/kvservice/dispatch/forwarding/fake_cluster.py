"""Services of several nodes with one log between them and streams that a test moves by hand.

Guarantees: the real services, routers, forwarders and forwarded streams, and real messages as bytes; only consensus,
the event loops and the wire are stand-ins. A leader commits only while it is the newest; a newer one takes over a
prefix of what the older had not committed. No node ends a round of reads before it has applied all that is committed.
Leaves to the caller: saying when anything happens.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import Any

from kvservice.dispatch.forwarding.forwarded import ForwardedStream
from kvservice.dispatch.forwarding.pending_call import Link
from kvservice.protocol.reply import ErrorReply
from redan.raft.v1 import raft_pb2
from replication.core.messages import Entry, EntryKind
from replication.errors import NotApplied, NotLeading, OutcomeUnknown
from replication.forward_wire import decode_request
from tests.kvservice.fake_node import FakeNode, Peer

SHORT_SECONDS = 0.1
"""Timers of so long are due whenever time passes."""


def next_response(stream: ForwardedStream) -> raft_pb2.ForwardResponse | None:
    """Take the next response of a leader's stream, and decode it."""
    encoded = stream.next_response()
    return None if encoded is None else raft_pb2.ForwardResponse.FromString(encoded)


class WireLink:
    """One stream from a follower to a leader; requests and responses wait on it until they are carried."""

    def __init__(self, follower: FakeNode, leader: FakeNode, name: str) -> None:
        self.follower = follower
        self.leader = leader
        self.name = name
        self.is_open = False
        self.is_closed = False
        self.requests: list[bytes] = []
        self.responses: list[bytes] = []
        self.on_flush: Callable[[], None] = lambda: None
        self.stream = leader.new_forwarded_stream(name, lambda: None, lambda: self.on_flush())

    def wake(self) -> None:
        """Be looked after by ``carry``."""

    def close(self) -> None:
        """End, as seen by the follower."""
        if not self.is_closed:
            self.is_closed = True
            self.stream.ended()

    def open(self) -> None:
        """Let the stream be there."""
        if not self.is_open and not self.is_closed:
            self.is_open = True
            self.follower.replica.forwarder.opened(self)

    def send(self) -> None:
        """Put what the follower has to say on the wire."""
        while (request := self.follower.replica.forwarder.next_request(self)) is not None:
            self.requests.append(request)

    def arrive(self) -> None:
        """Let the leader have the next request."""
        if self.requests and not self.is_closed:
            self.stream.received(decode_request(self.requests.pop(0)))

    def answer(self) -> None:
        """Put what the leader has to say on the wire."""
        while (response := self.stream.next_response()) is not None:
            self.responses.append(response)

    def come_back(self) -> None:
        """Let the follower have the next response."""
        if self.responses and not self.is_closed:
            response = raft_pb2.ForwardResponse.FromString(self.responses.pop(0))
            self.follower.replica.forwarder.received(self, response)

    def carry(self) -> None:
        """Let everything arrive on both sides."""
        for _ in range(100):
            self.send()
            self.answer()
            if self.is_closed or not (self.requests or self.responses):
                return
            self.arrive()
            self.come_back()
        raise AssertionError("the stream does not come to rest")

    def cut(self) -> None:
        """Break the connection: what is under way is lost."""
        if not self.is_closed:
            self.stream.ended()
            self.follower.replica.forwarder.broken(self)
            assert self.is_closed


class FakeCluster:
    """Nodes n1, n2, …"""

    def __init__(self, count: int = 3, *, sends_batches: bool = False, **settings: Any) -> None:
        self.nodes = {f"n{number}": FakeNode(**settings) for number in range(1, count + 1)}
        self.links: list[WireLink] = []
        self.log: list[Entry] = []
        """What is committed."""
        self.applied = dict.fromkeys(self.nodes, 0)
        self.own: dict[str, list[tuple[Entry, object]]] = {name: [] for name in self.nodes}
        """Batches of each node whose leadership is over and whose fate it does not know."""
        self.confirmed: dict[str, list[tuple[int, object]]] = {name: [] for name in self.nodes}
        """Each follower's batches of reads, with the read index for which they wait."""
        self.leader = ""
        self.term = 0
        for name, node in self.nodes.items():
            node.driver.reads_at_once = False
            node.replica.begin_incarnation(name, 1)
            node.replica.forwarder.dial = self._dial(name, node)
            if sends_batches:
                node.driver.commit_index = 1
                node.driver.leader_committed = lambda _term, _index: None
                node.driver.read_at = partial(self._read_at, name)
                node.driver.confirms_reads_of = lambda _peer, of=node: count <= 3 and of.machine.term == of.driver.term
                del node.replica.forwarder.batches.linked

    def _dial(self, name: str, node: FakeNode) -> Callable[[str], Link]:
        def dial(leader: str) -> Link:
            self.links = [link for link in self.links if not link.is_closed]
            self.links.append(WireLink(node, self.nodes[leader], name))
            return self.links[-1]

        return dial

    def _read_at(self, name: str, index: int, batch: object) -> None:
        self.confirmed[name].append((index, batch))
        self._run_reads(name)

    def _run_reads(self, name: str) -> None:
        confirmed, node = self.confirmed[name], self.nodes[name]
        while confirmed and confirmed[0][0] <= node.driver.commit_index and not node.machine.is_paused:
            node.replica.runner.read(confirmed.pop(0)[1])

    def _apply(self, name: str, entry: Entry, batch: object) -> None:
        self.applied[name] += 1
        # Entries here are numbered by their proposers. This counts the common log, and is never 0, like a real one.
        self.nodes[name].driver.commit_index = self.applied[name] + 1
        self.nodes[name].replica.runner.apply(entry, batch)
        self._run_reads(name)

    def elect(self, name: str, *, surviving: int | None = None) -> None:
        """Make a node the leader; it has the first ``surviving`` uncommitted entries of the last leader, or all.

        Nobody but the new leader learns of it: see ``tell``.
        """
        old = self.leader
        self.term += 1
        self.leader = name
        if old:
            queued = list(self.nodes[old].driver.queued)
            self.nodes[old].driver.queued.clear()
            self.own[old] += queued
            self.log += [entry for entry, _batch in queued[:surviving]]
        self._displace(name)
        self.tell(name)
        self.nodes[name].driver.propose(EntryKind.NOOP, b"", None)

    def _displace(self, name: str) -> None:
        """Void what a node proposed since another was elected: nobody else has it."""
        self.own[name] += self.nodes[name].driver.queued
        self.nodes[name].driver.queued.clear()

    def tell(self, name: str) -> None:
        """Let a node learn who leads."""
        node = self.nodes[name]
        if name != self.leader:
            self._displace(name)
        node.lead(self.leader, self.term, is_leader=name == self.leader)
        node.refuse_reads()

    def tell_all(self) -> None:
        """Let every node learn who leads."""
        for name in self.nodes:
            self.tell(name)

    def commit(self, count: int | None = None) -> None:
        """Commit the next ``count`` entries of the leader, or all; it applies them."""
        self.learn(self.leader)
        node = self.nodes[self.leader]
        for _ in range(len(node.driver.queued) if count is None else count):
            entry, batch = node.driver.queued.popleft()
            self.log.append(entry)
            node.driver.applied_index = entry.index
            self._apply(self.leader, entry, batch)

    def learn(self, name: str, count: int | None = None) -> None:
        """Let a node apply the next ``count`` committed entries, or all, and learn the fate of its own."""
        node = self.nodes[name]
        own = self.own[name]
        for entry in self.log[self.applied[name] :][:count]:
            if entry.term > node.driver.term:
                self.tell(name)
            if own and own[0][0] is not entry and entry.term > own[0][0].term:
                self.lose(name)
            batch = own.pop(0)[1] if own and own[0][0] is entry else None
            self._apply(name, entry, batch)

    def lose(self, name: str) -> None:
        """Let a node learn that its own entries which are not committed never will be."""
        node = self.nodes[name]
        while self.own[name] and self.own[name][0][0] not in self.log:
            entry, batch = self.own[name].pop(0)
            if batch is not None:
                node.replica.runner.refused(batch, NotApplied(entry.index, entry.term))

    def give_up(self, name: str) -> None:
        """Let a node no longer wait for the fate of its own entries."""
        node = self.nodes[name]
        while self.own[name]:
            entry, batch = self.own[name].pop(0)
            if batch is not None:
                node.replica.runner.refused(batch, OutcomeUnknown(entry.index, entry.term, "the time is over"))

    def end_rounds(self) -> None:
        """End the rounds of the leader that wait."""
        self.learn(self.leader)
        self.nodes[self.leader].end_round()

    def turn(self) -> None:
        """End the turns of all event loops."""
        for node in self.nodes.values():
            node.turn()
            node.connections.check_invariants()

    def pass_time(self, seconds: float = 0.0) -> None:
        """Let timers that are due after ``seconds`` fire on every node."""
        for node in self.nodes.values():
            node.now_s += seconds
            timers, node.timers = node.timers, []
            for after, act in timers:
                if after <= max(seconds, SHORT_SECONDS):
                    act()
                else:
                    node.timers.append((after - seconds, act))

    @property
    def is_at_rest(self) -> bool:
        """Whether nothing is under way."""
        nodes = self.nodes.values()
        return not any(self.own.values()) and not any(
            node.replica.forwarder.calls_pending or node.soon or node.driver.queued or node.driver.reads
            for node in nodes
        )

    def step(self) -> None:
        """Let every message, entry and short timer advance once."""
        self.turn()
        for link in list(self.links):
            link.open()
            link.carry()
        self.turn()
        self.commit()
        for name in self.nodes:
            self.learn(name)
            self.lose(name)
        self.end_rounds()
        self.pass_time()

    def settle(self) -> None:
        """Let everything happen that can, with a leader that all know and streams that all stand."""
        for _ in range(60):
            self.step()
            if self.is_at_rest:
                return


def cluster_led_by_n1(**settings: Any) -> FakeCluster:
    cluster = FakeCluster(**settings)
    cluster.elect("n1")
    cluster.tell_all()
    for link in cluster.links:
        link.open()
    return cluster


def link_from(cluster: FakeCluster, name: str) -> WireLink:
    """Return the newest link of a follower."""
    return [link for link in cluster.links if link.name == name and not link.is_closed][-1]


def error_of(peer: Peer) -> type[Exception]:
    [reply] = peer.taken()
    assert isinstance(reply, ErrorReply)
    return type(reply.cause)


def handing_over() -> NotLeading:
    """Return what a leader that hands over says to a proposal."""
    return NotLeading("n1")


def moves(cluster: FakeCluster, rng: random.Random) -> None:
    """Do one thing that can happen at any time."""
    name = rng.choice(list(cluster.nodes))
    links = cluster.links
    match rng.randrange(13):
        case 0 | 1:
            cluster.nodes[name].turn()
        case 2 | 3 | 4 if links:
            link = rng.choice(links)
            rng.choice([link.open, link.carry, link.send, link.arrive, link.answer, link.come_back, link.carry])()
        case 5 | 6 if cluster.nodes[cluster.leader].driver.queued:
            cluster.commit(1)
        case 7:
            cluster.end_rounds()
        case 8:
            cluster.learn(name, rng.randint(1, 3))
        case 9 if links and rng.random() < 0.3:
            rng.choice(links).cut()
        case 10 if rng.random() < 0.3:
            cluster.elect(name, surviving=rng.randint(0, 4))
            for other in cluster.nodes:
                if rng.random() < 0.5:
                    cluster.tell(other)
        case 11:
            cluster.tell(name)
            if rng.random() < 0.1:
                cluster.give_up(name)
        case _:
            cluster.pass_time()

"""A simulated network that drops, delays, duplicates and reorders messages, cuts links and resets connections.

Each ordered pair of nodes has one connection at a time, which delivers messages once and in order unless ``Weather``
says otherwise. A connection ends when either process ends or the network resets it, and its messages in flight are
lost. A process that ends resets its connections, while a power cut or a cut link is silent.

Guarantees: a message never reaches a later incarnation of its receiver, and is duplicated only within one connection.
Leaves to the caller: handling the messages, and changing the weather.
"""

from __future__ import annotations

from random import Random
from typing import Any, NamedTuple, Protocol

from kvservice.simulation.bandwidth import LimitedLink
from kvservice.simulation.clock import VirtualClock


class Endpoint(Protocol):
    """A running process as the network sees it."""

    incarnation: int

    def deliver(self, sender: str, incarnation: int, messages: list[Any]) -> None:
        """Take messages of one connection, in the order they arrive."""

    def connection_lost(self, peer: str) -> None:
        """Handle a connection to a peer that was reset or refused."""


class Weather(NamedTuple):
    """The network's behaviour. Times are in microseconds; probabilities apply per batch of messages."""

    latency_us: int = 200
    spread_us: int = 300
    """The maximum random latency added to ``latency_us``, skewed towards small values."""
    loss: float = 0.0
    repeat: float = 0.0
    reorder: float = 0.0
    bytes_per_us: int = 100


RECONNECT_US = 20_000
RECONNECT_SPREAD_US = 200_000
LATENCY_US_MAX = 5_000_000
RESEND_US = 200_000


class Connection:
    """One direction between two nodes."""

    __slots__ = ("cut", "epoch", "factor", "last_arrival_us", "opens_us", "receiver", "sender")

    def __init__(self, sender: str, receiver: str) -> None:
        self.sender = sender
        self.receiver = receiver
        self.epoch = 0
        """Incremented when the connection ends, so that messages in flight from an earlier epoch are dropped."""
        self.opens_us = 0
        """Messages sent before this time are dropped."""
        self.last_arrival_us = 0
        self.cut = False
        self.factor = 1
        """The latency multiplier of a slow link."""


class Network:
    """All nodes and the connections between them."""

    def __init__(self, clock: VirtualClock, random: Random, weather: Weather) -> None:
        self.weather = weather
        self.mbit_per_second = 0
        """The bandwidth for Raft's messages between any two nodes; 0 for no limit."""
        self._limited: dict[Connection, tuple[int, LimitedLink]] = {}
        """Each with the epoch of its connection."""
        self.sent = 0
        self.lost = 0
        self.repeated = 0
        self.heals = 0
        """The number of global heals, so that a fault's timer can tell that it has been superseded."""
        self._clock = clock
        self._random = random
        self._endpoints: dict[str, Endpoint] = {}
        self._connections: dict[tuple[str, str], Connection] = {}

    def connection(self, sender: str, receiver: str) -> Connection:
        """Return the connection of an ordered pair."""
        found = self._connections.get((sender, receiver))
        if found is None:
            found = self._connections[sender, receiver] = Connection(sender, receiver)
        return found

    # ---- processes

    def attach(self, name: str, endpoint: Endpoint) -> None:
        """Connect a process that has started to the network."""
        self._endpoints[name] = endpoint
        for connection in self._of(name):
            connection.opens_us = min(connection.opens_us, self._clock.now_us) + self._random.randrange(5_000)

    def detach(self, name: str, *, resets: bool) -> None:
        """Remove a process that has ended. With ``resets``, its kernel is still running and notifies the peers."""
        self._endpoints.pop(name, None)
        for connection in self._of(name):
            connection.epoch += 1
        if resets:
            for peer in list(self._endpoints):
                self._notify_lost(peer, name)

    def is_attached(self, name: str) -> bool:
        """Return whether a process of this name runs."""
        return name in self._endpoints

    def _of(self, name: str) -> list[Connection]:
        return [connection for pair, connection in self._connections.items() if name in pair]

    def _notify_lost(self, name: str, peer: str) -> None:
        """Notify a process, after the link's latency, that a peer has reset or refused a connection."""
        if not self.connection(peer, name).cut and name in self._endpoints:
            incarnation = self._endpoints[name].incarnation
            self._clock.after(self._latency(self.connection(peer, name)), self._lost_now, name, incarnation, peer)

    def _lost_now(self, name: str, incarnation: int, peer: str) -> None:
        endpoint = self._endpoints.get(name)
        if endpoint is not None and endpoint.incarnation == incarnation:
            endpoint.connection_lost(peer)

    # ---- links

    def cut(self, sender: str, receiver: str) -> None:
        """Cut a link in one direction."""
        self.connection(sender, receiver).cut = True

    def slow(self, sender: str, receiver: str, factor: int) -> None:
        """Multiply the latency from one to the other."""
        self.connection(sender, receiver).factor = factor

    def heal(self) -> None:
        """Restore all cut and slow links. Long-delayed messages are dropped, so that they do not hold up new ones."""
        self.heals += 1
        self.mbit_per_second = 0
        self._limited.clear()
        for connection in self._connections.values():
            connection.cut = False
            connection.factor = 1
            if connection.last_arrival_us > self._clock.now_us + LATENCY_US_MAX // 5:
                connection.epoch += 1
                connection.last_arrival_us = 0

    def break_connection(self, sender: str, receiver: str) -> None:
        """Reset a connection: messages in flight are lost, both ends are notified, and it reopens after a delay."""
        connection = self.connection(sender, receiver)
        connection.epoch += 1
        connection.opens_us = self._clock.now_us + RECONNECT_US + self._random.randrange(RECONNECT_SPREAD_US)
        self._notify_lost(sender, receiver)
        self._notify_lost(receiver, sender)

    # ---- messages

    def send(self, sender: str, receiver: str, incarnation: int, messages: list[Any]) -> None:
        """Send a batch of messages. Hot path."""
        self.sent += len(messages)
        connection = self._connections.get((sender, receiver)) or self.connection(sender, receiver)
        if self.mbit_per_second and receiver in self._endpoints:
            self._limited_link(connection, incarnation).send(messages)
        else:
            self._carry(connection, incarnation, messages)

    @property
    def longest_queue_bytes(self) -> int:
        """The most that waits for any link with limited bandwidth."""
        return max((link.queue.size_bytes for _epoch, link in self._limited.values()), default=0)

    def _limited_link(self, connection: Connection, incarnation: int) -> LimitedLink:
        epoch = connection.epoch

        def on_sent(messages: list[Any]) -> None:
            if connection.epoch == epoch:
                self._carry(connection, incarnation, messages)

        if connection not in self._limited or self._limited[connection][0] != epoch:
            self._limited[connection] = epoch, LimitedLink(self._clock, self.mbit_per_second, on_sent)
        return self._limited[connection][1]

    def _carry(self, connection: Connection, incarnation: int, messages: list[Any]) -> None:
        clock, weather = self._clock, self.weather
        target = self._endpoints.get(connection.receiver)
        if target is None or connection.cut or clock.now_us < connection.opens_us:
            self.lost += len(messages)
            return
        draw = self._random.random
        if weather.loss and draw() < weather.loss:
            self.lost += len(messages)
            return
        arrives_us = clock.now_us + self._latency(connection)
        if weather.reorder and draw() < weather.reorder:
            arrives_us += self._latency(connection) * 4
        elif arrives_us < connection.last_arrival_us:
            arrives_us = connection.last_arrival_us
        else:
            connection.last_arrival_us = arrives_us
        epoch, life = connection.epoch, target.incarnation
        clock.at(arrives_us, self._arrive, connection, epoch, life, incarnation, messages)
        if weather.repeat and draw() < weather.repeat:
            self.repeated += len(messages)
            again_us = arrives_us + self._latency(connection)
            clock.at(again_us, self._arrive, connection, epoch, life, incarnation, messages)

    def _arrive(self, connection: Connection, epoch: int, target: int, incarnation: int, messages: list[Any]) -> None:
        endpoint = self._endpoints.get(connection.receiver)
        if endpoint is None or connection.epoch != epoch or connection.cut or endpoint.incarnation != target:
            self.lost += len(messages)
            return
        endpoint.deliver(connection.sender, incarnation, messages)

    def transfer_us(self, sender: str, receiver: str, count: int) -> int | None:
        """Return how long a transfer of ``count`` bytes takes, or None if it fails."""
        connection = self.connection(sender, receiver)
        is_open = receiver in self._endpoints and self._clock.now_us >= connection.opens_us and not connection.cut
        if not is_open or self._random.random() < self.weather.loss:
            return None
        return self._latency(connection) * 2 + count * connection.factor // self.weather.bytes_per_us

    def stream_us(self, sender: str, receiver: str) -> int | None:
        """Return a stream message's delay, or None while the link is down. A loss adds a retransmission delay."""
        connection = self.connection(sender, receiver)
        if receiver not in self._endpoints or connection.cut or self._clock.now_us < connection.opens_us:
            return None
        is_lost = self.weather.loss and self._random.random() < self.weather.loss
        return self._latency(connection) + (RESEND_US if is_lost else 0)

    def _latency(self, connection: Connection) -> int:
        weather = self.weather
        draw = self._random.random()
        latency_us = (weather.latency_us + int(weather.spread_us * draw * draw * draw)) * connection.factor
        return min(LATENCY_US_MAX, latency_us)

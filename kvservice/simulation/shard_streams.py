"""The streams between nodes of different shards (shards/transport), with their faults.

Like TCP, a stream delivers messages once and in order, and holds them back while its route is cut. A process that is
killed resets its streams. After a power cut they stay silent.

Guarantees: nothing is delivered to an end that has been closed.
Leaves to the caller: calling ``process_ended``.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any, Final, Protocol

from kvservice.shards.transport import Receiver, Stream
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.host import Host

LATENCY_US: Final = 200
SPREAD_US: Final = 3_000


class Party(Protocol):
    """The process at one end of a stream."""

    host: Host[Any]

    def accept(self, stream: Stream) -> Receiver:
        """Take a stream that another node has opened."""


class Routes:
    """The network between the shards."""

    def __init__(self, clock: VirtualClock, random: Random) -> None:
        self.clock = clock
        self.listening: dict[str, Party] = {}
        """By peer address."""
        self.ends: list[End] = []
        """The open ones."""
        self._random = random
        self._cut_until_us: dict[tuple[str, str], int] = {}

    def cut(self, sender: str, receiver: str, length_us: int) -> None:
        """Hold back what one host sends to another."""
        self._cut_until_us[sender, receiver] = self.clock.now_us + length_us

    def arrival_us(self, sender: str, receiver: str) -> int:
        """Return when a message arrives that is sent now."""
        leaves_us = max(self.clock.now_us, self._cut_until_us.get((sender, receiver), 0))
        return leaves_us + LATENCY_US + int(SPREAD_US * self._random.random() ** 4)

    def dial(self, party: Party, address: str, receiver: Receiver) -> End:
        """Open a stream from a process."""
        own = End(self, party)
        own.receiver = receiver
        if (server := self.listening.get(address)) is None:
            self.clock.after(LATENCY_US, party.host.enter, party, own.ends, "connection refused")
        else:
            own.other = other = End(self, server)
            other.other = own
            own.carry(other.opens)
        return own

    def process_ended(self, party: Party, *, resets: bool) -> None:
        """End the streams of a process."""
        self.listening = {address: each for address, each in self.listening.items() if each is not party}
        for end in [end for end in self.ends if end.party is party]:
            if resets:
                end.close()
            else:
                self.ends.remove(end)
                end.is_open = False


class End:
    """One end of a stream."""

    queued_bytes = 0

    def __init__(self, routes: Routes, party: Party) -> None:
        self.party = party
        self.other: End | None = None
        self.receiver: Receiver | None = None
        self.is_open = True
        self._routes = routes
        self._last_arrival_us = 0
        routes.ends.append(self)

    def send(self, message: bytes) -> None:
        """Queue a message."""
        if self.is_open and self.other is not None:
            self.carry(self.other.receives, message)

    def probe(self, on_busy: Callable[[], None]) -> None:
        """Do nothing: a simulated process that is paused answers no ping either."""

    def close(self) -> None:
        """End the stream. The other side learns that after the messages that are on their way."""
        if self.is_open:
            self.is_open = False
            self._routes.ends.remove(self)
            if self.other is not None:
                self.carry(self.other.ends, "closed by the other side")

    def reset(self) -> None:
        """Break the stream at this end, which loses the messages that are on their way to it."""
        self.party.host.enter(self.party, self.ends, "connection reset")

    def carry(self, arrive: Callable[..., None], *arguments: object) -> None:
        """Schedule a call in the other end's process, after all earlier ones."""
        assert self.other is not None
        party, routes = self.other.party, self._routes
        arrival_us = max(routes.arrival_us(self.party.host.name, party.host.name), self._last_arrival_us + 1)
        self._last_arrival_us = arrival_us
        routes.clock.at(arrival_us, party.host.enter, party, arrive, *arguments)

    def opens(self) -> None:
        """Hand the stream to the node that was dialed."""
        if self.is_open:
            self.receiver = self.party.accept(self)

    def receives(self, message: bytes) -> None:
        """Deliver a message."""
        if self.is_open and self.receiver is not None:
            self.receiver.received(message)

    def ends(self, reason: str) -> None:
        """Deliver the end of the stream."""
        if self.is_open:
            self.close()
            if self.receiver is not None:
                self.receiver.ended(reason)

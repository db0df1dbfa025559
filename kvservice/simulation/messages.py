"""Simulated pub/sub clients.

A publisher writes a counter to a key and publishes it, in one transaction. Checks: a subscriber that receives a message
finds that write on its own node. From the time their subscriptions are confirmed, all subscribers receive the same
messages in the same order, with no duplicates and no gaps.

Guarantees: a message counts as received once a server has sent it on an open connection.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

import hiredis

from kvservice.simulation.clients import Client, ClientSession, Plan, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.ledger import Ledger
from kvservice.simulation.rules import RuleBroken

CHANNEL: Final = b"news"
SUBSCRIBERS: Final = 3


class Feed:
    """The order of the channel's messages, as observed by all subscribers."""

    def __init__(self) -> None:
        self._next: dict[bytes, bytes] = {}

    def receive(self, who: str, before: bytes, message: bytes) -> None:
        """Check and record that ``message`` followed ``before``, which is empty for the first. Raise RuleBroken."""
        publisher, _, number = message.partition(b" ")
        if before.startswith(publisher + b" ") and int(before[len(publisher) + 1 :]) >= int(number):
            raise RuleBroken("each message once, in order", f"{who} receives {message!r} after {before!r}")
        if before and self._next.setdefault(before, message) != message:
            raise RuleBroken(
                "one order of messages", f"{who} receives {message!r} after {before!r}, others {self._next[before]!r}"
            )


class Publisher(Client):
    """Publishes consecutive numbers, under another name on each connection.

    A write whose outcome was unknown when the client left may still be applied after those of its next connection.
    """

    last: int = 0
    _named: ClientSession | None = None
    _name: bytes = b""

    def _plan(self) -> Plan:
        if self.is_closing:
            return []
        self.last += 1
        if self._named is not self._session:
            self._named, self._name = self._session, b"{%b}%d" % (self.name.encode(), self.last)
        name, number = self._name, b"%d" % self.last
        commands = [[b"MULTI"], [b"SET", name, number], [b"PUBLISH", CHANNEL, name + b" " + number], [b"EXEC"]]
        return [(None, command) for command in commands]


class Subscriber(Client):
    """Stays subscribed on one node until its connection ends, then subscribes on another."""

    feed: Feed
    heard: int = 0
    """The total number of messages received."""
    _listening: ClientSession | None = None
    _before: bytes = b""
    """The last message on this connection."""

    def _plan(self) -> Plan:
        if self._listening is self._session or self.is_closing:
            return []
        self._listening, self._before = self._session, b""
        return [(None, [b"SUBSCRIBE", CHANNEL])]

    def pushed(self, session: ClientSession, encoded: bytes) -> None:
        """Check the messages that a server has sent."""
        if session is not self._listening or self._server is None:
            return
        reader = hiredis.Reader()
        reader.feed(encoded)
        while (message := reader.gets()) is not False:
            _kind, _channel, text = message
            self.feed.receive(self.name, self._before, text)
            self._before = text
            self.heard += 1
            key, _, number = text.partition(b" ")
            if (stored := self._server.number_at(key)) < int(number):
                raise RuleBroken("writes come first", f"{self.name} receives {text!r}, and its node has {stored}")


def messaging_clients(
    count: int, seed: int, clock: VirtualClock, ledger: Ledger, servers: Callable[[], list[Server]], pause_us: int
) -> list[Client]:
    """Return ``count`` publishers and, unless that is 0, SUBSCRIBERS subscribers."""
    feed = Feed()
    subscribers = [
        Subscriber(f"l{at}", clock, Random(f"{seed} l{at}"), ledger, servers, pause_us)
        for at in range(SUBSCRIBERS if count else 0)
    ]
    for subscriber in subscribers:
        subscriber.feed = feed
    names = [f"m{at}" for at in range(count)]
    return [
        *subscribers,
        *(Publisher(name, clock, Random(f"{seed} {name}"), ledger, servers, pause_us) for name in names),
    ]


def messages_received(clients: list[Client]) -> int:
    """Return the total number of messages received."""
    return sum(client.heard for client in clients if isinstance(client, Subscriber))

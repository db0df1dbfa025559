"""Simulated clients that write, read and remove ranges of keys.

They write five keys at once with one value, and remove all of them at once. So whoever reads the range, in whatever
direction, finds all five with one value, or none. Now and then they remove the first of the keys that others give
deadlines: nodes that do not agree which these are have different states soon.

Leaves to the caller: comparing the states of nodes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import chain
from random import Random
from typing import Final

from kvservice.commands.internal.key_ranges import DELETE_RANGE, DOWN, RANGE, UP, VALUES
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.simulation.clients import Client, ClientSession, Door, Plan
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.ledger import Ledger
from kvservice.simulation.rules import RuleBroken

KEYS: Final = [b"range:%d" % number for number in range(5)]
END: Final = b"range;"
"""The first key behind all that begin like these."""


class RangeClient(Client):
    """One such client."""

    ranges_read = 0
    """Ranges that it found full."""
    _writes = 0
    _asked: Sequence[bytes] = ()
    """The newest command."""

    def _connects(self) -> bool:
        if not super()._connects():
            return False
        assert self._session is not None
        self._session.is_trusted = True
        return True

    def _plan(self) -> Plan:
        if self.is_closing:
            return []
        command = self._command()
        self._asked = command
        return [(None, command)]

    def _command(self) -> list[bytes]:
        kind = self._random.random()
        if kind < 0.35:
            self._writes += 1
            value = b"%b %d" % (self.name.encode(), self._writes)
            return [b"MSET", *chain.from_iterable((key, value) for key in KEYS)]
        if kind < 0.5:
            return [DELETE_RANGE, KEYS[0], END, b"0"]
        if kind < 0.7:
            return [DELETE_RANGE, b"{c}", b"{d", b"%d" % self._random.randrange(1, 4)]
        if kind < 0.8:
            # Nodes drop such keys at different times, and must remove the same ones all the same.
            return [b"SET", b"{c}%d" % self._random.randrange(8), b"", b"PX", b"%d" % self._random.randrange(1, 200)]
        return [RANGE, KEYS[0], END, b"10", VALUES, self._random.choice((UP, DOWN))]

    def replies_left(self, session: ClientSession, replies: list[Reply]) -> None:
        """Judge what a server has sent."""
        for reply in replies:
            if isinstance(reply, ErrorReply):
                continue
            if self._asked[0] == RANGE:
                self._check_page(reply)
            elif self._asked[:2] == [DELETE_RANGE, KEYS[0]] and reply not in (0, len(KEYS)):
                raise RuleBroken("ranges are removed as a whole", f"{self.name} removes {reply!r} of {len(KEYS)}")
        super().replies_left(session, replies)

    def _check_page(self, reply: Reply) -> None:
        assert isinstance(reply, list)
        place, *page = reply
        if page:
            expected = KEYS if self._asked[5] == UP else KEYS[::-1]
            if place is not None or page[1::3] != expected or len(set(page[2::3])) != 1:
                raise RuleBroken("ranges are read as a whole", f"{self.name} finds {reply!r}")
            self.ranges_read += 1


def range_clients(
    count: int, seed: int, clock: VirtualClock, ledger: Ledger, doors: Callable[[], list[Door]], pause_us: int
) -> list[Client]:
    """Return so many of them."""
    return [RangeClient(f"g{at}", clock, Random(f"{seed} g{at}"), ledger, doors, pause_us) for at in range(count)]


def ranges_read(clients: Sequence[Client]) -> int:
    """Return how many full ranges they have found."""
    return sum(client.ranges_read for client in clients if isinstance(client, RangeClient))

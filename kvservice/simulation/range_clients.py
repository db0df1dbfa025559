"""Simulated clients that write, read and delete key ranges.

They set five keys atomically to one value, and delete all five atomically. A range read in either direction must
therefore find all five with the same value, or none. They also delete the first few of a set of keys with TTLs; nodes
that disagree about which keys those are soon diverge.

Leaves to the caller: comparing the nodes' states.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import chain
from random import Random
from typing import Final

from kvservice.commands.internal.key_ranges import DELETE_RANGE, DOWN, RANGE, UP, VALUES
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.simulation.clients import Client, ClientSession, Plan, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.ledger import Ledger
from kvservice.simulation.rules import RuleBroken

KEYS: Final = [b"range:%d" % number for number in range(5)]
END: Final = b"range;"
"""The exclusive end of the range that holds KEYS."""


class RangeClient(Client):
    """A client that uses key ranges."""

    ranges_read = 0
    """The number of range reads that found all keys."""
    _writes = 0
    _asked: Sequence[bytes] = ()
    """The last command sent."""

    is_trusted = True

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
            # Nodes remove expired keys at different times, but a range deletion must still pick the same keys.
            return [b"SET", b"{c}%d" % self._random.randrange(8), b"", b"PX", b"%d" % self._random.randrange(1, 200)]
        return [RANGE, KEYS[0], END, b"10", VALUES, self._random.choice((UP, DOWN))]

    def on_replies_sent(self, session: ClientSession, replies: list[Reply]) -> None:
        """Check the replies that a server has sent."""
        for reply in replies:
            if isinstance(reply, ErrorReply):
                continue
            if self._asked[0] == RANGE:
                self._check_page(reply)
            elif self._asked[:2] == [DELETE_RANGE, KEYS[0]] and reply not in (0, len(KEYS)):
                raise RuleBroken("ranges are removed as a whole", f"{self.name} removes {reply!r} of {len(KEYS)}")
        super().on_replies_sent(session, replies)

    def _check_page(self, reply: Reply) -> None:
        assert isinstance(reply, list)
        place, *page = reply
        if page:
            expected = KEYS if self._asked[5] == UP else KEYS[::-1]
            if place is not None or page[1::3] != expected or len(set(page[2::3])) != 1:
                raise RuleBroken("ranges are read as a whole", f"{self.name} finds {reply!r}")
            self.ranges_read += 1


def range_clients(
    count: int, seed: int, clock: VirtualClock, ledger: Ledger, servers: Callable[[], list[Server]], pause_us: int
) -> list[Client]:
    """Return ``count`` clients that use key ranges."""
    return [RangeClient(f"g{at}", clock, Random(f"{seed} g{at}"), ledger, servers, pause_us) for at in range(count)]

"""Bounds the connections, handshakes or calls that a port holds for callers who have not authenticated yet.

Every real client starts as one of them, so refusing new ones at the limit would let anybody lock the port. Instead, the
oldest one of the host that has the most is closed.

Guarantees: each is closed at its deadline, unless it is discarded first. A host loses none while another has more.
Leaves to the caller: bounding the bytes of each, and discarding it when it has authenticated or ended.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Iterator


def host_of(address: str) -> str:
    """Return an address without its port."""
    return address.rpartition(":")[0]


def of_busiest_host[Item](items: Iterable[Item], host: Callable[[Item], str]) -> Item:
    """Return the first item of the host that has the most. For short collections that have deadlines of their own."""
    listed = list(items)
    counts = Counter(map(host, listed))
    return max(listed, key=lambda item: counts[host(item)])


class Unauthenticated[Item]:
    """What one port holds for such callers."""

    def __init__(self, close: Callable[[Item], object], seconds: float | None = None) -> None:
        # seconds: None if the caller has a deadline of its own.
        self._close = close
        self._seconds = seconds
        self._hosts: dict[Item, str] = {}
        self._by_host: dict[str, dict[Item, asyncio.TimerHandle | None]] = {}
        """The oldest first."""

    def __len__(self) -> int:
        return len(self._hosts)

    def __iter__(self) -> Iterator[Item]:
        return iter(self._hosts)

    @property
    def busiest_host(self) -> str:
        """The host that has the most. There must be one."""
        most = max(self._by_host.values(), key=len)
        return self._hosts[next(iter(most))]

    def add(self, item: Item, host: str, count_max: int | None = None) -> None:
        """Add one unless it is there, and close others so that at most ``count_max`` remain."""
        if item in self._hosts:
            return
        while count_max is not None and len(self) >= max(1, count_max):
            self.evict()
        timer = None if self._seconds is None else asyncio.get_running_loop().call_later(self._seconds, self._end, item)
        self._hosts[item] = host
        self._by_host.setdefault(host, {})[item] = timer

    def discard(self, item: Item) -> None:
        """Forget one without closing it."""
        if (host := self._hosts.pop(item, None)) is None:
            return
        if (timer := self._by_host[host].pop(item)) is not None:
            timer.cancel()
        if not self._by_host[host]:
            del self._by_host[host]

    def evict(self) -> Item:
        """Close and return the oldest one of the busiest host."""
        item = next(iter(self._by_host[self.busiest_host]))
        self._end(item)
        return item

    def _end(self, item: Item) -> None:
        self.discard(item)
        self._close(item)

"""Keeps all read leases held while a case is counted (``read_mode`` follower-lease), and checks that they were."""

from __future__ import annotations

import time
from contextlib import ExitStack
from typing import Final

from bench.cost.lockstep import NS_PER_MS, Servers

READ_EVERY_MS: Final = 250
"""One read in 2 s would keep a lease. More of them show that it is held throughout."""
ATTEMPTS: Final = 100
ATTEMPT_MS: Final = 50


class Readers:
    """A client at each node. Its reads count as a part of the jobs."""

    def __init__(self, servers: Servers, stack: ExitStack) -> None:
        self._servers = servers
        self._clients = [stack.enter_context(servers.connect(port)) for port in servers.ports]
        for _ in range(ATTEMPTS):
            self._read()
            servers.sleep(ATTEMPT_MS)
            if all(self._figures("holds_read_lease")):
                break
            # The thread that notes the first use of leases on disk does not run in lockstep.
            time.sleep(0.01)
        else:
            raise RuntimeError("not every node has got a read lease")
        self._lapses = self._count_lapses()

    def read_if_due(self) -> None:
        """Read at each node, if the last time is long enough ago."""
        if self._servers.now_ns >= self._due_ns:
            self._read()

    def require_leases(self) -> None:
        """Raise RuntimeError unless all nodes hold leases, and have had one for every read."""
        if not all(self._figures("holds_read_lease")) or self._count_lapses() != self._lapses:
            raise RuntimeError("not every node has held its read lease throughout")

    def _read(self) -> None:
        servers = self._servers
        gap_ms, servers.gap_ms = servers.gap_ms, 0
        servers.wave(self._clients, [("GET", "unwritten")] * len(self._clients))
        servers.gap_ms, self._due_ns = gap_ms, servers.now_ns + READ_EVERY_MS * NS_PER_MS

    def _count_lapses(self) -> int:
        return sum(self._figures("fallback_reads") + self._figures("read_lease_recalls"))

    def _figures(self, name: str) -> list[int]:
        infos = [self._servers.call(port, "INFO", "raft").decode() for port in self._servers.ports]
        return [int(info.partition(f"raft_{name}:")[2].split()[0]) for info in infos]

"""Keeps the read leases of ``read_mode`` follower-lease in use during a measurement, and tells how well they were held.

A node asks for a lease only while its clients read. Without reads, a measurement of writes would not show the mode.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from threading import Event
from time import monotonic, sleep
from typing import Final, NamedTuple

from bench.lib.resp_client import RespClient

FOLLOWER_LEASE: Final = "follower-lease"
OPTIONS: Final = ("--read-mode", FOLLOWER_LEASE)
READ_EVERY_SECONDS: Final = 0.02
"""Often enough to show when a node had no lease, and too seldom to be a load."""
REPLY_SECONDS_MAX: Final = 5.0
LEASE_SECONDS_MAX: Final = 30.0
"""Several times as long as a leader refuses a lease to a node whose last one it has recalled."""

Address = tuple[int, str]
"""A port and a host."""


class Reads(NamedTuple):
    """The reads of a node's clients. Both counts stay 0 in other modes."""

    local: int
    total: int


def on_loopback(ports: Sequence[int]) -> list[Address]:
    """Return the addresses of ports of this machine."""
    return [(port, "127.0.0.1") for port in ports]


def reads_at(addresses: Sequence[Address], since: Sequence[Reads] = ()) -> list[Reads]:
    """Return the reads of each node since its start, or since an earlier result."""
    found = []
    for address, before in zip(addresses, since or [Reads(0, 0)] * len(addresses), strict=True):
        info = _info(address)
        local, fallback = (int(info.get(f"raft_{kind}_reads", 0)) for kind in ("local", "fallback"))
        found.append(Reads(local - before.local, local + fallback - before.total))
    return found


def local_shares(reads: Sequence[Reads]) -> str | None:
    """Return the share of each node's reads that were local; None if no node has counted any."""
    if not any(each.total for each in reads):
        return None
    return " / ".join(f"{each.local / each.total:.0%}" if each.total else "–" for each in reads)


def wait_for_leases(addresses: Sequence[Address]) -> None:
    """Read at each node that has the mode until it holds a lease. Raise TimeoutError if one gets none."""
    deadline = monotonic() + LEASE_SECONDS_MAX
    for address in addresses:
        while (info := _info(address))["raft_read_mode"] == FOLLOWER_LEASE and info["raft_holds_read_lease"] != "1":
            if monotonic() > deadline:
                raise TimeoutError(f"the node at port {address[0]} got no read lease in {LEASE_SECONDS_MAX:g} s")
            with RespClient(*address) as client:
                client.call(b"GET", b"unwritten")
            sleep(READ_EVERY_SECONDS)


@contextmanager
def repeating_at(addresses: Sequence[Address], command: bytes, every_seconds: float) -> Iterator[list[float]]:
    """Repeat a command at each node, also after its restart; yield the growing list of the times of successes."""
    answered: list[float] = []
    stopping = Event()

    def repeat(address: Address) -> None:
        while not stopping.wait(every_seconds):
            with suppress(OSError), RespClient(*address) as client:
                client.socket.settimeout(REPLY_SECONDS_MAX)
                while not stopping.wait(every_seconds):
                    if not isinstance(client.call(*command.split()), Exception):
                        answered.append(monotonic())

    with ThreadPoolExecutor(len(addresses)) as pool:
        clients = pool.map(repeat, addresses)
        try:
            yield answered
        finally:
            stopping.set()
        list(clients)


@contextmanager
def reading_at(addresses: Sequence[Address]) -> Iterator[None]:
    """Run a client that reads at each node. Begin when the nodes that have the mode hold their leases."""
    with repeating_at(addresses, b"GET unwritten", READ_EVERY_SECONDS):
        wait_for_leases(addresses)
        yield


def _info(address: Address) -> dict[str, str]:
    with RespClient(*address) as client:
        return client.info(b"raft")

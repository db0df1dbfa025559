"""The connections of a client, and which cluster has answered on each.

Short calls share one connection to a node. Calls that may wait have others, as many as they need, because a call queues
behind all others once its connection has no free stream.

Guarantees: threads may share the connections.
Leaves to the caller: asking for Status, and closing the channels.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from threading import Lock
from typing import Any, Final, Self

from redan_client.stubs import kv_pb2_grpc

WAITING_CALLS_MAX: Final = 500
"""On one connection. A node allows 1,000 streams, and each of these calls may need a second one for Status."""


class Connection:
    """One connection to a node."""

    def __init__(self, channel: Any) -> None:
        self.channel = channel
        self.kv: Any = kv_pb2_grpc.KVServiceStub(channel)
        self.cluster_id: str | None = None
        """The cluster that calls on it name; None if Status has to be asked first."""
        self.checkouts: set[Checkout] = set()


@dataclass(eq=False, slots=True)
class Checkout:
    """The use of a connection by one call, until ``release`` or the end of a with statement."""

    address: str
    connection: Connection
    metadata: tuple[tuple[str, str], ...] = ()
    """What the call carries: the credentials and, at an address that the caller did not give, the cluster id."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def release(self) -> None:
        """Make room for another call; harmless if repeated."""
        self.connection.checkouts.discard(self)


class Connections:
    """All connections of one client, each made when it is first needed."""

    def __init__(self, open_channel: Callable[[str], Any]) -> None:
        self._open_channel = open_channel
        self._lock = Lock()
        self._pools: dict[tuple[str, bool], list[Connection]] = {}
        """By address, and by whether their calls may wait."""

    def checkout(self, address: str, *, may_wait: bool = False) -> Checkout:
        """Return a connection for one call."""
        with self._lock:
            pool = self._pools.setdefault((address, may_wait), [])
            for connection in pool:
                if not may_wait or len(connection.checkouts) < WAITING_CALLS_MAX:
                    break
            else:
                pool.append(connection := Connection(self._open_channel(address)))
            connection.checkouts.add(checkout := Checkout(address, connection))
        return checkout

    def forget_ids(self, address: str) -> None:
        """Note that a call to a node was lost. Another cluster may be at its address by the next call."""
        with self._lock:
            for may_wait in (False, True):
                for connection in self._pools.get((address, may_wait), ()):
                    connection.cluster_id = None

    def take_channels(self) -> list[Any]:
        """Give up all connections, and return their channels."""
        with self._lock:
            pools, self._pools = self._pools, {}
        return [connection.channel for pool in pools.values() for connection in pool]

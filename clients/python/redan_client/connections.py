"""The connections of a client, and which cluster has answered on each.

Short calls share one connection to a node. Calls that may wait have others, as many as they need, because a call queues
behind all others once its connection has no free stream.

Guarantees: the cluster id of a connection is forgotten when the connection is found broken, because gRPC reconnects by
itself, to whatever is at the address then. Threads may share the connections.
Limit: grpcio cannot be kept from reconnecting. A call that starts just as its connection breaks can leave by the next
one unchecked, and is then noticed only by the header of its response.
Leaves to the caller: asking for Status, and closing the channels.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from threading import Lock
from typing import Any, Final, Self

import grpc
import grpc.aio

from redan_client.errors import OutcomeUnknownError
from redan_client.stubs import kv_pb2, kv_pb2_grpc

WAITING_CALLS_MAX: Final = 500
"""On one connection. A node allows 1,000 streams, and each of these calls may need a second one for Status."""


class Connection:
    """One connection to a node."""

    def __init__(self, channel: Any) -> None:
        self.channel = channel
        self.kv: Any = kv_pb2_grpc.KVServiceStub(channel)
        """Made once, so that little time passes between the look at the connection and the call."""
        self.cluster_id: str | None = None
        """What Status returned on it; None before that, and after it broke."""
        self.checkouts: set[Checkout] = set()

    def forget_id_if_broken(self) -> None:
        """Forget the cluster id if the next call would have to connect."""
        if not _is_connected(self.channel):
            self.cluster_id = None


@dataclass(eq=False, slots=True)
class Checkout:
    """The use of a connection by one call, until ``release`` or the end of a with statement."""

    address: str
    connection: Connection
    cluster_id: str | None = None
    """The cluster that has to answer; None at a given address, where any may."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def release(self) -> None:
        """Make room for another call; harmless if repeated."""
        self.connection.checkouts.discard(self)

    def check(self, header: kv_pb2.ResponseHeader) -> None:
        """Raise OutcomeUnknownError if another cluster has answered, as when a proxy has changed its target."""
        if self.cluster_id and header.cluster_id not in ("", self.cluster_id):
            raise OutcomeUnknownError(of_other_cluster(self.address, header.cluster_id), code="UNAVAILABLE")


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
        """Note that a call to a node was lost. Its channels may reconnect before the next call looks at them."""
        with self._lock:
            for may_wait in (False, True):
                for connection in self._pools.get((address, may_wait), ()):
                    connection.cluster_id = None

    def take_channels(self) -> list[Any]:
        """Give up all connections, and return their channels."""
        with self._lock:
            pools, self._pools = self._pools, {}
        return [connection.channel for pool in pools.values() for connection in pool]


def of_other_cluster(address: str, cluster_id: str) -> str:
    """Return the text of the error for an address at which another cluster answers."""
    return f"{address} leads to another cluster, {cluster_id}"


def _is_connected(channel: Any) -> bool:
    if isinstance(channel, grpc.aio.Channel):
        return channel.get_state() is grpc.ChannelConnectivity.READY
    # The public way, `subscribe`, needs a thread for each channel and reports a change only afterwards.
    state: int = channel._channel.check_connectivity_state(False)
    return state == grpc.ChannelConnectivity.READY.value[0]

"""Which node to ask: the leader if it is known, because any other node would forward to it; else any reachable one.

Guarantees: a node that failed is asked again only when no other is left, or after ``AVOID_SECONDS``. The addresses that
the caller gave are never forgotten, because those that the cluster advertises may be unreachable from here. They
also define the cluster: any other address is trusted only with a cluster id that was learned through them.
Leaves to the caller: asking for Status, and the time.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from redan_client.stubs import cluster_pb2, kv_pb2

AVOID_SECONDS: Final = 2.0
"""About as long as a node needs to restart, and longer than an election."""
DEFAULT_PORT: Final = 7400


def with_port(address: str) -> str:
    """Return host:port of an address that may lack the port. Raise ValueError for one that is none."""
    host, colon, port = address.rpartition(":")
    if not colon or address.endswith("]"):
        host, port = address, str(DEFAULT_PORT)
    if not host or not port.isdecimal() or not 0 < int(port) < 65536 or (":" in host and not host.startswith("[")):
        raise ValueError(f"invalid address {address!r}: expected host:port")
    return f"{host}:{port}"


class Routes:
    """The nodes as one client knows them."""

    def __init__(self, addresses: Sequence[str], cluster_id: str | None = None) -> None:
        # cluster_id: if the addresses were themselves discovered, the cluster that has to answer at them.
        if isinstance(addresses, str):
            addresses = addresses.split(",")
        self._initial = list(dict.fromkeys(with_port(address.strip()) for address in addresses))
        if not self._initial:
            raise ValueError("at least one address is needed")
        self.given = self._initial if cluster_id is None else []
        """The addresses that define the cluster."""
        self._cluster_ids = set() if cluster_id is None else {cluster_id}
        """The id of the cluster, or those of its shards."""
        self._members: list[str] = []
        """Addresses of members, as the cluster advertises them."""
        self._avoided: dict[str, float] = {}
        """Address → until when."""
        self._target = ""
        self._term = 0

    def target(self) -> str:
        """Return the node to ask, "" if it has to be found out first."""
        return self._target

    def candidates(self, now: float) -> list[str]:
        """Return the nodes to ask for Status, with those that failed recently last."""
        known = list(dict.fromkeys([*self._initial, *self._members]))
        return sorted(known, key=lambda address: until if (until := self._avoided.get(address, 0.0)) > now else 0.0)

    def failed(self, address: str, now: float) -> None:
        """Note that a node should not be asked next."""
        self._avoided[address] = now + AVOID_SECONDS
        if self._target == address:
            self._target = ""

    def is_own(self, cluster_id: str | None) -> bool:
        """Return whether a node with this cluster id may be used."""
        return cluster_id in self._cluster_ids

    def identified(self, address: str, cluster_id: str) -> None:
        """Note the cluster id at an address. A new one at a given address, as after a restore, replaces the old."""
        if address in self.given and cluster_id not in self._cluster_ids:
            self._cluster_ids = {cluster_id}

    def learned_shards(self, cluster_ids: Iterable[str]) -> None:
        """Record the ids of all shards, as a node of the cluster has listed them."""
        self._cluster_ids = set(cluster_ids) or self._cluster_ids

    def learned(self, address: str, status: cluster_pb2.StatusResponse, now: float) -> str:
        """Record the cluster status that the node at an address returned, and return the node to ask."""
        self._members = [member.grpc_address for member in status.members if member.grpc_address]
        self._term = max(self._term, status.term)
        self._target = address
        for member in status.members:
            if member.leader and member.grpc_address and self._avoided.get(member.grpc_address, 0.0) <= now:
                self._target = member.grpc_address
        if status.node == status.leader:
            self._target = address
        return self._target

    def use(self, address: str) -> None:
        """Ask this node until it fails."""
        self._target = address

    def answered(self, header: kv_pb2.ResponseHeader) -> None:
        """Note a response: in a new term there may be a new leader, which has to be found out."""
        if header.term > self._term:
            self._term, self._target = header.term, ""

"""The addresses that a node advertises, and how the leader updates the configuration when a member has moved.

Once a second the leader checks for these cases (``AddressUpdater.check``):

A. Its own address differs from the one in the configuration. It proposes the new address.
B. It reaches a member at an address other than the configured one (replication/peers tries both). The member has
restarted at a new address, and the leader proposes that address.
C. It reaches a member at the configured address. Nothing changes, whatever the member advertises: an operator chose
that address, and there may be a proxy in between that the member does not know of.

Guarantees: one change at a time, and never to an address that other nodes cannot dial.
Leaves to the caller: distinguishing a move from a copy, and finding members that moved together (cluster/copies).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from kvservice.cluster.members import Addresses, Members
from kvservice.settings.config import Config
from kvservice.settings.values import ANY_HOSTS, HostPort, is_reachable, parse_address
from replication.core.membership import Change, ChangeKind

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from replication.node import Node


class ClientPorts(NamedTuple):
    """Where a node listens for clients, with the ports that the system has chosen."""

    resp: HostPort
    grpc: HostPort
    resp_tls: HostPort | None = None
    grpc_tls: HostPort | None = None
    cluster: HostPort | None = None
    cluster_tls: HostPort | None = None


def own_addresses(config: Config, ports: ClientPorts, peer: str) -> Addresses:
    """Return the addresses that this node advertises."""

    def of_optional_port(chosen: HostPort | None, plain: HostPort | None, bound: HostPort | None) -> str:
        if bound is None:
            return ""
        # Reuse the host advertised for the main port: clients know that name, and the certificate has it.
        return str(advertised(chosen or (plain and HostPort(plain.host, bound.port)), bound, peer))

    return Addresses(
        peer,
        str(advertised(config.advertise_resp_addr, ports.resp, peer)),
        str(advertised(config.advertise_grpc_addr, ports.grpc, peer)),
        of_optional_port(config.advertise_resp_tls_addr, config.advertise_resp_addr, ports.resp_tls),
        of_optional_port(config.advertise_grpc_tls_addr, config.advertise_grpc_addr, ports.grpc_tls),
        of_optional_port(config.advertise_cluster_addr, config.advertise_resp_addr, ports.cluster),
        of_optional_port(
            config.advertise_cluster_tls_addr,
            config.advertise_cluster_addr or config.advertise_resp_tls_addr or config.advertise_resp_addr,
            ports.cluster_tls,
        ),
    )


def advertised(chosen: HostPort | None, bound: HostPort, peer_address: str) -> HostPort:
    """Return the address to advertise for a listener that is bound to ``bound``.

    That is ``chosen`` if given, else the bound address, with a wildcard host replaced by that of the peer address.
    """
    if chosen is not None:
        return chosen
    peer = parse_address(peer_address)
    return HostPort(peer.host, bound.port) if bound.host in ANY_HOSTS and is_reachable(peer) else bound.first


def can_be_dialed(peer_address: str) -> bool:
    """Return whether other nodes can connect to an advertised peer address."""
    try:
        return is_reachable(parse_address(peer_address))
    except ValueError:
        return False


class AddressUpdater:
    """Updates the configured addresses of members that have moved."""

    def __init__(self, members: Members, reached: Callable[[], Mapping[str, str]]) -> None:
        # reached: returns the address at which each connected peer was reached.
        self._members = members
        self._reached = reached

    def check(self, node: Node) -> None:
        """Propose one address change, if this node is the leader and a member has moved."""
        members = self._members
        if not node.is_leader or len(members.configuration.members) < 2:
            return
        for name, address in {members.name: members.own.peer, **self._reached()}.items():
            if can_be_dialed(address) and members.configuration.addresses.get(name) != address:
                node.change([Change(ChangeKind.CHANGE_ADDRESS, name, address)], lambda _error: None)
                return

"""The members of this shard as a master and its replicas, by their plain ports. node/cluster_layout has all shards.

The leader is shown as the master, because commands sent there need no forwarding, and the other members as its
replicas.

Guarantees: the ids of the members and of the shard depend only on names, so all nodes show the same ids at any time.
Leaves to the caller: formatting the reply (node/commands/cluster, sentinel, info, server).
"""

from __future__ import annotations

from hashlib import sha1
from typing import NamedTuple

from kvservice.node.availability import Observer
from kvservice.node.components import GroupPort, MemberView
from kvservice.node.this_node import ThisNode
from kvservice.protocol.session import Routing, Session
from kvservice.security.protected_mode import is_loopback
from kvservice.settings.values import ANY_HOSTS


class Endpoint(NamedTuple):
    """A member's address for clients; host "" and port 0 if it has not announced one yet."""

    host: str
    port: int


class Shape(NamedTuple):
    """The cluster as one shard."""

    master: MemberView
    replicas: list[MemberView]


class ShownReplica(NamedTuple):
    """Another member as a replica of this node. In INFO and ROLE, each member shows itself as a master."""

    endpoint: Endpoint
    offset: int
    is_loading: bool


def is_clustered(node: ThisNode, session: Session | None = None) -> bool:
    """Return whether a client sees a Redis Cluster: on the cluster port, or anywhere if the settings ask for it."""
    return node.config.cluster_enabled == "yes" or (session is not None and session.routing is Routing.REDIRECTED)


def mode_of(node: ThisNode, session: Session | None) -> str:
    """Return the mode that INFO and HELLO report to a client."""
    if session is not None and session.is_sentinel:
        return "sentinel"
    return "cluster" if is_clustered(node, session) else "standalone"


def endpoint_of(address: str) -> Endpoint:
    """Return host and port of ``host:port``; an IPv6 host comes without brackets."""
    host, _, port = address.rpartition(":")
    return Endpoint(host.strip("[]"), int(port)) if port.isdigit() else Endpoint("", 0)


def address_for(node: ThisNode, session: Session, member: MemberView, address: str) -> str:
    """Return one of a member's addresses as a client is to dial it.

    A node that has no host to advertise falls back on a loopback or wildcard one, with which a remote client would dial
    its own machine. That client gets the host at which it has reached this machine.
    """
    config, own_host = node.config, session.local_address.rpartition(":")[0]
    if not address or not own_host or session.is_unix:
        return address
    host, port = endpoint_of(address)
    misleads = host in ANY_HOSTS or (is_loopback(address) and not is_loopback(session.local_address))
    is_on_this_machine = member.name == config.name or is_loopback(member.peer_address)
    chosen = (
        config.advertise_resp_addr,
        config.advertise_resp_tls_addr,
        config.advertise_cluster_addr,
        config.advertise_cluster_tls_addr,
    )
    # Behind a container's published ports, a loopback address can be the right one.
    is_chosen = any(each is not None and each.host == host for each in chosen)
    return f"{own_host}:{port}" if misleads and is_on_this_machine and not is_chosen else address


def members_for(node: ThisNode, session: Session) -> list[MemberView]:
    """Return the members, as ``seen_by`` a client."""
    return [seen_by(node, session, member) for member in node.group.members()]


def seen_by(node: ThisNode, session: Session, member: MemberView) -> MemberView:
    """Return a member with the ``resp_address`` for one client. With TLS that is the TLS address, as in Redis 7.2."""
    address = member.resp_tls_address if session.is_tls else member.resp_address
    return member._replace(resp_address=address_for(node, session, member, address))


def known_shape(node: ThisNode, session: Session) -> Shape | None:
    """Return the leader and the others; None while the leader or its address is unknown."""
    members = members_for(node, session)
    master = next((each for each in members if each.name == node.consensus.leader_id and each.resp_address), None)
    return None if master is None else Shape(master, [member for member in members if member is not master])


def observer_of(node: ThisNode) -> Observer:
    """Return the position from which this node judges its own shard."""
    leader = node.consensus.leader_id
    return Observer(leader, leader is None and not node.group.is_master, node.config.name)


def replicas_of(node: ThisNode, session: Session | None) -> list[ShownReplica]:
    """Return what INFO and ROLE show as this node's replicas: in a Redis Cluster, the other members that serve.

    A standalone server shows none. Programs take replicas as a sign that a failover loses writes, and then refuse to
    lock, or WAIT for all of them.
    """
    group = node.group
    if session is None or not is_clustered(node, session) or not group.is_master:
        return []
    loading = {peer.name for peer in group.peers() if peer.state == "snapshot"}
    shown = []
    for member in sorted(members_for(node, session)):
        if member.name != node.config.name and (seen := group.sighting(member.name)).is_serving:
            address = member.cluster_tls_address if session.is_tls else member.cluster_address
            if session.routing is not Routing.REDIRECTED or not address:
                address = member.resp_address
            endpoint = endpoint_of(address_for(node, session, member, address))
            shown.append(ShownReplica(endpoint, seen.index, member.name in loading))
    return shown


def node_id(cluster_id: str, name: str) -> str:
    """Return the id of a member: 40 hexadecimal digits."""
    return sha1(f"{cluster_id}/{name}".encode(), usedforsecurity=False).hexdigest()


def shard_id(group: GroupPort) -> str:
    """Return the id of this shard."""
    return sha1(group.cluster_id.encode(), usedforsecurity=False).hexdigest()

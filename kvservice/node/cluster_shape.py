"""The members of the cluster as Redis Cluster and Redis Sentinel would show them: a master and its replicas.

The leader is shown as the master, because commands sent there need no forwarding, and the other members as its
replicas. While no leader is known, CLUSTER shows the node that is asked as the master: it queues commands until there
is a leader, whereas a cluster client gives up if no slot has a master.

Guarantees: the ids of the members and of the shard depend only on names, so all nodes show the same ids at any time.
Leaves to the caller: formatting the reply (node/commands/cluster, sentinel, info, server).
"""

from __future__ import annotations

from hashlib import sha1
from typing import NamedTuple

from kvservice.node.components import GroupPort, MemberView, PeerView, Sighting
from kvservice.node.this_node import ThisNode


class Endpoint(NamedTuple):
    """A member's address for clients; host "" and port 0 if it has not announced one yet."""

    host: str
    port: int


class Shape(NamedTuple):
    """The cluster as one shard."""

    master: MemberView
    replicas: list[MemberView]


def is_clustered(node: ThisNode) -> bool:
    """Return whether clients should see a Redis Cluster: by default, if there are several members."""
    wanted = node.config.cluster_enabled
    return wanted != "never" and (wanted or len(node.group.members()) > 1)


def endpoint_of(address: str) -> Endpoint:
    """Return host and port of ``host:port``; an IPv6 host comes without brackets."""
    host, _, port = address.rpartition(":")
    return Endpoint(host.strip("[]"), int(port)) if port.isdigit() else Endpoint("", 0)


def shape_of(node: ThisNode, *, is_tls: bool = False) -> Shape:
    """Return the master and the replicas. A client that uses TLS gets the TLS addresses, as in Redis 7.2."""
    members = list(node.group.members())
    if is_tls:
        members = [member._replace(resp_address=member.resp_tls_address) for member in members]
    leader, own = node.consensus.leader_id, node.config.name
    reachable = {member.name: member for member in members if member.resp_address}
    master = next((reachable[name] for name in (leader, own) if name in reachable), members[0])
    return Shape(master, [member for member in members if member is not master])


def known_shape(node: ThisNode, *, is_tls: bool) -> Shape | None:
    """Return the shape if its master is the leader; None while the leader or its address is unknown."""
    shape = shape_of(node, is_tls=is_tls)
    return shape if shape.master.name == node.consensus.leader_id and shape.master.resp_address else None


def is_connected(node: ThisNode, member: MemberView) -> bool:
    """Return whether a member is up, as far as this node knows, and has an address for clients."""
    return endpoint_of(member.resp_address).port > 0 and sighting_of(node, member).is_active


def sighting_of(node: ThisNode, member: MemberView) -> Sighting:
    """Return what this node knows of a member, which may be itself."""
    if member.name == node.config.name:
        return Sighting(True, node.consensus.applied_index)
    return node.group.sighting(member.name)


def followers(group: GroupPort) -> list[tuple[Endpoint, PeerView]]:
    """Return the active followers with their client addresses; empty unless this node is the leader."""
    endpoints = {member.name: endpoint_of(member.resp_address) for member in group.members()}
    return [(endpoints[peer.name], peer) for peer in group.peers() if peer.is_active and peer.name in endpoints]


def node_id(group: GroupPort, name: str) -> str:
    """Return the id of a member: 40 hexadecimal digits."""
    return sha1(f"{group.cluster_id}/{name}".encode(), usedforsecurity=False).hexdigest()


def shard_id(group: GroupPort) -> str:
    """Return the id of the one shard."""
    return sha1(group.cluster_id.encode(), usedforsecurity=False).hexdigest()

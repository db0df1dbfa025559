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


class Endpoint(NamedTuple):
    """A member's address for clients; host "" and port 0 if it has not announced one yet."""

    host: str
    port: int


class Shape(NamedTuple):
    """The cluster as one shard."""

    master: MemberView
    replicas: list[MemberView]


class ShownReplica(NamedTuple):
    """Another member as a replica of this node. Every member accepts writes, so each shows itself as a master."""

    endpoint: Endpoint
    offset: int
    is_loading: bool


def is_clustered(node: ThisNode, session: Session | None = None) -> bool:
    """Return whether a client sees a Redis Cluster: on the cluster port, and by default if there are several nodes."""
    if session is not None and session.routing is Routing.REDIRECTED:
        return True
    wanted, plan = node.config.cluster_enabled, node.shard_map.plan
    return wanted != "never" and (
        wanted == "yes" or len(node.group.members()) > 1 or (plan is not None and len(plan.shards) > 1)
    )


def mode_of(node: ThisNode, session: Session | None) -> str:
    """Return the mode that INFO and HELLO report to a client."""
    if session is not None and session.is_sentinel:
        return "sentinel"
    return "cluster" if is_clustered(node, session) else "standalone"


def endpoint_of(address: str) -> Endpoint:
    """Return host and port of ``host:port``; an IPv6 host comes without brackets."""
    host, _, port = address.rpartition(":")
    return Endpoint(host.strip("[]"), int(port)) if port.isdigit() else Endpoint("", 0)


def members_for(node: ThisNode, *, is_tls: bool) -> list[MemberView]:
    """Return the members. A client that uses TLS gets their TLS addresses, as in Redis 7.2."""
    members = list(node.group.members())
    return [member._replace(resp_address=member.resp_tls_address) for member in members] if is_tls else members


def known_shape(node: ThisNode, *, is_tls: bool) -> Shape | None:
    """Return the leader and the others; None while the leader or its address is unknown."""
    members = members_for(node, is_tls=is_tls)
    master = next((each for each in members if each.name == node.consensus.leader_id and each.resp_address), None)
    return None if master is None else Shape(master, [member for member in members if member is not master])


def observer_of(node: ThisNode) -> Observer:
    """Return the position from which this node judges its own shard."""
    leader = node.consensus.leader_id
    return Observer(leader, leader is None and not node.group.is_master, node.config.name)


def replicas_of(node: ThisNode) -> list[ShownReplica]:
    """Return what INFO and ROLE show as this node's replicas: the other members that serve. Clients WAIT for them."""
    group = node.group
    if not group.is_master:
        return []
    loading = {peer.name for peer in group.peers() if peer.state == "snapshot"}
    return [
        ShownReplica(endpoint_of(member.resp_address), seen.index, member.name in loading)
        for member in sorted(group.members())
        if member.name != node.config.name and (seen := group.sighting(member.name)).is_serving
    ]


def node_id(cluster_id: str, name: str) -> str:
    """Return the id of a member: 40 hexadecimal digits."""
    return sha1(f"{cluster_id}/{name}".encode(), usedforsecurity=False).hexdigest()


def shard_id(group: GroupPort) -> str:
    """Return the id of this shard."""
    return sha1(group.cluster_id.encode(), usedforsecurity=False).hexdigest()

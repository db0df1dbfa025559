"""All shards as a Redis Cluster client sees them: their slots, masters and replicas, and where a slot has moved.

A cluster without shards is one shard with all slots. Once there is a plan, members are named by their cluster port,
whichever port is asked. A member that has none is named by its plain port, which relays.

Guarantees: every slot has a master, because some clients refuse a map with a gap. No redirection names this shard.
Leaves to the caller: formatting the replies of CLUSTER (node/commands/cluster).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from kvservice.errors import Moved, NotAppliedError, Overloaded, ShardUnreachable
from kvservice.keyspace.slots import SLOTS
from kvservice.node.cluster_shape import Endpoint, endpoint_of, node_id, sighting_of
from kvservice.node.components import MemberView, Sighting
from kvservice.node.shard_map import Report
from kvservice.node.this_node import ThisNode
from kvservice.protocol.session import Routing, Session
from kvservice.state_machine.shard_plan import ShardState, runs_of


class ShownMember(NamedTuple):
    """One member of a shard."""

    id: str
    endpoint: Endpoint
    """Where the client that asks can reach it: ``tls`` if that client uses TLS, and otherwise ``plain``."""
    plain: Endpoint
    tls: Endpoint
    peer_port: int
    is_myself: bool
    is_connected: bool
    log_index: int
    """The last entry that it is known to have."""


class ShownShard(NamedTuple):
    """One shard."""

    master: ShownMember
    replicas: list[ShownMember]
    ranges: list[tuple[int, int]]
    """The first and the last slot of each range."""
    term: int
    is_served: bool
    """Whether it can be reached, and has a leader."""

    @property
    def members(self) -> list[ShownMember]:
        """The master, then the replicas."""
        return [self.master, *self.replicas]

    @property
    def slot_count(self) -> int:
        """The number of its slots."""
        return sum(last + 1 - first for first, last in self.ranges)


def layout_of(node: ThisNode, session: Session) -> list[ShownShard]:
    """Return the shards in the order of their numbers. Retired ones are left out, unless this node is in one."""
    shard_map = node.shard_map
    own, plan = shard_map.number, shard_map.plan
    if plan is None:
        return [_own_shard(node, session)._replace(ranges=[(0, SLOTS - 1)])]
    shards = {own: _own_shard(node, session)}
    for each in plan.shards:
        is_shown = each.number != own and each.state is not ShardState.RETIRED
        if is_shown and (shard := _other_shard(node, session, each.number)) is not None:
            shards[each.number] = shard
    # A client gets an error for the slots of a shard whose address is not known yet, and then asks again.
    owners = shard_map.owners.translate(bytes(number if number in shards else own for number in range(256)))
    for first, last, number in runs_of(owners):
        shards[number].ranges.append((first, last))
    return [shards[number] for number in sorted(shards)]


def redirection(node: ThisNode, session: Session, slot: int) -> NotAppliedError:
    """Return the error that sends a cluster client to the owner of a slot, which this shard has refused."""
    shard_map = node.shard_map
    own, plan = shard_map.number, shard_map.plan
    owner = own if plan is None else shard_map.owner_of(slot)
    if plan is not None and owner == own:
        owner = plan.goal[slot]
    if owner == own:
        # Some clients drop a connection that redirects to itself.
        return Overloaded(f"slot {slot} is on its way to this shard")
    shard = _other_shard(node, session, owner)
    if shard is None:
        return ShardUnreachable(f"slot {slot} is on shard {owner}, whose address for clients is not known yet")
    host, port = shard.master.endpoint
    return Moved(f"{slot} {host}:{port}")


def _own_shard(node: ThisNode, session: Session) -> ShownShard:
    """Without a known leader, this node is the master: it queues commands until there is one."""
    cluster_id, leader, own = node.group.cluster_id, node.consensus.leader_id, node.config.name
    names_cluster_port = node.shard_map.plan is not None or session.routing is Routing.REDIRECTED
    members = {
        member.name: _shown(cluster_id, member, sighting_of(node, member), session.is_tls, names_cluster_port)._replace(
            is_myself=member.name == own
        )
        for member in node.group.members()
    }
    return _shard_of(members, (leader, own), node.consensus.term, is_served=leader is not None)


def _other_shard(node: ThisNode, session: Session, number: int) -> ShownShard | None:
    """Return another shard as it last reported itself; None if this client could reach none of its members."""
    report: Report | None = node.shard_map.report_of(number)
    if report is None or not report.members:
        return None
    sighting = Sighting(node.shard_map.is_reachable(number), 0)
    members = {
        member.name: _shown(report.cluster_id, member, sighting, session.is_tls, True) for member in report.members
    }
    shard = _shard_of(
        members, (report.leader, *members), report.term, is_served=sighting.is_active and bool(report.leader)
    )
    return shard if shard.master.endpoint.port else None


def _shard_of(
    members: dict[str, ShownMember], masters: Sequence[str | None], term: int, *, is_served: bool
) -> ShownShard:
    """The master is the first of ``masters`` that has an address."""
    reachable = {name: member for name, member in members.items() if member.endpoint.port}
    master = next((reachable[name] for name in masters if name in reachable), next(iter(members.values())))
    return ShownShard(master, [member for member in members.values() if member is not master], [], term, is_served)


def _shown(
    cluster_id: str, member: MemberView, sighting: Sighting, is_tls: bool, names_cluster_port: bool
) -> ShownMember:
    plain = endpoint_of((names_cluster_port and member.cluster_address) or member.resp_address)
    tls = endpoint_of((names_cluster_port and member.cluster_tls_address) or member.resp_tls_address)
    endpoint = tls if is_tls else plain
    return ShownMember(
        node_id(cluster_id, member.name),
        endpoint,
        plain,
        tls,
        peer_port=endpoint_of(member.peer_address).port,
        is_myself=False,
        is_connected=endpoint.port > 0 and sighting.is_active,
        log_index=sighting.index,
    )

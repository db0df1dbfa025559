"""All shards as a Redis Cluster client sees them: their slots, masters and replicas, and where a slot has moved.

A cluster without shards is one shard with all slots. Members are named by their cluster port, except on the plain port
of a cluster without a plan. A member that has none is named by its plain port, which relays.

Guarantees: every slot has a master, because some clients refuse a map with a gap. No redirection names this node.
Leaves to the caller: formatting the replies of CLUSTER (node/commands/cluster).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from kvservice.errors import Moved, NotAppliedError, NotMaster, Overloaded, ShardUnreachable
from kvservice.keyspace.slots import SLOTS
from kvservice.node.availability import Health, Observer
from kvservice.node.cluster_shape import Endpoint, address_for, endpoint_of, node_id, observer_of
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
    health: Health
    log_index: int
    """The last entry that it is known to have."""

    @property
    def is_offered(self) -> bool:
        """Whether the client can and should connect to it."""
        return self.endpoint.port > 0 and self.health.is_offered


class ShownShard(NamedTuple):
    """One shard."""

    master: ShownMember
    replicas: list[ShownMember]
    ranges: list[tuple[int, int]]
    """The first and the last slot of each range."""
    epoch: int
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


def redirection_to_master(node: ThisNode, session: Session, slot: int) -> NotMaster | None:
    """Return the error that sends a cluster client to this shard's master; None if no other member serves as that."""
    shard = _own_shard(node, session)
    master = shard.master
    if master.is_myself or not (shard.is_served and master.is_connected):
        return None
    return NotMaster(f"{slot} {master.endpoint.host}:{master.endpoint.port}")


def _own_shard(node: ThisNode, session: Session) -> ShownShard:
    members = [(member, node.sighting_of(member.name)) for member in node.group.members()]
    return _shard_of(node, session, node.group.cluster_id, members, observer_of(node), node.config_epoch)


def _other_shard(node: ThisNode, session: Session, number: int) -> ShownShard | None:
    """Return another shard as it last reported itself; None if this client could reach none of its voters."""
    report: Report | None = node.shard_map.report_of(number)
    if report is None or not report.members:
        return None
    members = [(member, report.sightings.get(member.name, Sighting(True, 0))) for member in report.members]
    observer = Observer(report.leader or None, is_isolated=False)
    if not node.shard_map.is_reachable(number):
        # The last leader comes first, and so remains the master.
        members.sort(key=lambda each: each[0].name != report.leader)
        members = [(member, seen._replace(is_active=False)) for member, seen in members]
        observer = Observer(None, observer_of(node).is_isolated)
    shard = _shard_of(node, session, report.cluster_id, members, observer, report.config_epoch or report.term)
    return shard if shard.master.endpoint.port else None


def _shard_of(
    node: ThisNode,
    session: Session,
    cluster_id: str,
    members: Sequence[tuple[MemberView, Sighting]],
    observer: Observer,
    epoch: int,
) -> ShownShard:
    names_cluster_port = node.shard_map.plan is not None or session.routing is Routing.REDIRECTED
    shown: dict[MemberView, ShownMember] = {}
    for member, seen in members:
        addresses = (
            (names_cluster_port and member.cluster_address) or member.resp_address,
            (names_cluster_port and member.cluster_tls_address) or member.resp_tls_address,
        )
        plain, tls = (endpoint_of(address_for(node, session, member, address)) for address in addresses)
        endpoint = tls if session.is_tls else plain
        shown[member] = ShownMember(
            node_id(cluster_id, member.name),
            endpoint,
            plain,
            tls,
            peer_port=endpoint_of(member.peer_address).port,
            is_myself=member.name == observer.own_name,
            is_connected=endpoint.port > 0 and seen.is_active,
            health=observer.health_of(member, seen),
            log_index=seen.index,
        )
    with_address = [(member, seen) for member, seen in members if shown[member].endpoint.port]
    # The first member is a voter.
    master = shown.pop(observer.master_among(with_address, session.id) or members[0][0])
    return ShownShard(master, [*shown.values()], [], epoch, is_served=observer.leader is not None)

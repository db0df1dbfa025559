"""CLUSTER, ASKING, READONLY and READWRITE: how Redis Cluster clients discover the members.

The plain port answers like a Redis server without cluster mode, unless ``cluster_enabled`` is set. On the cluster port,
clients see the shards of node/cluster_layout. A shard's master is its leader, and they follow it after a failover.

Each node reports the members of its shard as it sees them, and those of another shard as its link to that shard does
(node/availability). CLUSTER INFO says ``fail`` only if this shard has no leader, because some clients use no slot at
all while a node says so.

Reference: the Redis command pages of CLUSTER; texts of redis-server 7.
"""

from __future__ import annotations

from itertools import chain
from typing import Final

from kvservice.commands.base.arguments import integer
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.internal.cluster_reads import COUNT_IN_SLOT, KEYS_IN_SLOT
from kvservice.errors import RequestError
from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.node.availability import Health
from kvservice.node.cluster_layout import ShownMember, ShownShard, layout_of
from kvservice.node.cluster_shape import is_clustered, node_id, shard_id
from kvservice.node.ports import ServerCall
from kvservice.protocol.reply import OK, Pending, Reply, Verbatim
from kvservice.protocol.session import Routing
from kvservice.protocol.table import Args, Plane

DISABLED: Final = "This instance has cluster support disabled"
UNCHANGEABLE: Final = "members and slots are changed with `redan ctl`"
_REASONS: Final = {
    "COUNT-FAILURE-REPORTS": "nodes report no failures to each other, CLUSTER NODES says who is connected",
    "LINKS": "links between nodes are not listed, CLUSTER NODES says who is connected",
}
"""The reasons for refusing some read-only subcommands."""
_CHANGE: Final = "admin stale no_async_loading"
_OF_MEMBERS: Final = "O(N) where N is the number of members"
HELP: Final = """
COUNTKEYSINSLOT <slot>
    Return the number of keys in <slot>.
GETKEYSINSLOT <slot> <count>
    Return at most <count> keys of <slot>.
INFO
    Return whether all slots are served, and by how many members.
KEYSLOT <key>
    Return the hash slot of <key>.
MYID
    Return the id of the node.
MYSHARDID
    Return the id of the shard.
NODES
    Return a line for each member.
REPLICAS <node-id>
    Return a line for each replica of a master.
SHARDS
    Return the shards and their members.
SLOTS
    Return who serves the slots.
"""

command = CommandGroup("cluster", plane=Plane.SERVER)


def _check_enabled(call: ServerCall) -> None:
    if not is_clustered(call.node, call.session):
        raise RequestError(DISABLED)


def _layout(call: ServerCall) -> list[ShownShard]:
    _check_enabled(call)
    return layout_of(call.node, call.session)


command.container("cluster", "Commands about the members, as Redis Cluster has them.", HELP, since="3.0.0")


@command("cluster|info", "stale", since="3.0.0", complexity=_OF_MEMBERS, tips="nondeterministic_output")
def info(call: ServerCall, _args: Args) -> Reply:
    """Returns the state of the cluster."""
    node = call.node
    layout, consensus = _layout(call), node.consensus
    served_count = sum(shard.slot_count for shard in layout if shard.is_served)
    # Not since CONFIG RESETSTAT: Redis counts these from the start.
    traffic = node.stats.peer_traffic()
    fields = {
        "cluster_state": "fail" if consensus.leader_id is None else "ok",
        "cluster_slots_assigned": SLOTS,
        "cluster_slots_ok": served_count,
        "cluster_slots_pfail": 0,
        "cluster_slots_fail": SLOTS - served_count,
        "cluster_known_nodes": sum(len(shard.members) for shard in layout),
        "cluster_size": sum(bool(shard.ranges) for shard in layout),
        "cluster_current_epoch": max(shard.epoch for shard in layout),
        # valkey-glide scans a node again if this has changed during its scan.
        "cluster_my_epoch": node.config_epoch,
        "cluster_stats_messages_sent": traffic.sent_messages,
        "cluster_stats_messages_received": traffic.received_messages,
        "total_cluster_links_buffer_limit_exceeded": 0,
    }
    return Verbatim("".join(f"{name}:{value}\r\n" for name, value in fields.items()).encode())


@command("cluster|nodes", "stale", since="3.0.0", complexity=_OF_MEMBERS, tips="nondeterministic_output")
def nodes(call: ServerCall, _args: Args) -> Reply:
    """Lists the members in the format of Redis's nodes.conf."""
    return Verbatim(
        "".join(_line(shard, member) + "\n" for shard in _layout(call) for member in shard.members).encode()
    )


@command(
    "cluster|replicas node-id", "admin stale", since="5.0.0", complexity=_OF_MEMBERS, tips="nondeterministic_output"
)
def replicas(call: ServerCall, args: Args) -> Reply:
    """Lists the replicas of a master."""
    wanted = args[2].decode("utf-8", "replace")
    for shard in _layout(call):
        if wanted == shard.master.id:
            return [_line(shard, member).encode() for member in shard.replicas]
        if any(wanted == member.id for member in shard.replicas):
            raise RequestError("The specified node is not a master")
    raise RequestError(f"Unknown node {wanted}")


command.add(
    replicas, "cluster|slaves node-id", "admin stale", since="3.0.0", complexity=_OF_MEMBERS,
    tips="nondeterministic_output", summary="Lists the replicas of a master.",
)  # fmt: skip


def _line(shard: ShownShard, member: ShownMember) -> str:
    is_master = member is shard.master
    host, port = member.endpoint
    flags = ["myself"] * member.is_myself + ["master" if is_master else "slave"]
    if member.health is not Health.UP:
        flags.append("fail" if member.health is Health.FAILED else "fail?")
    flags += ["noaddr"] * (not port)
    link = "connected" if member.is_connected else "disconnected"
    ranges = "".join(f" {first}" if first == last else f" {first}-{last}" for first, last in shard.ranges)
    # The two zeros are times of the last ping and pong, which Redis gives in ms and which members here do not send.
    return (
        f"{member.id} {host}:{port}@{member.peer_port} {','.join(flags)} {'-' if is_master else shard.master.id} 0 0 "
        f"{shard.epoch} {link}{ranges if is_master else ''}"
    )


@command("cluster|slots", "stale", since="3.0.0", complexity=_OF_MEMBERS, tips="nondeterministic_output")
def slots(call: ServerCall, _args: Args) -> Reply:
    """Returns the nodes that serve each range of slots."""
    rows: dict[int, Reply] = {}
    for shard in _layout(call):
        members: list[Reply] = [
            [member.endpoint.host.encode(), member.endpoint.port, member.id.encode(), []]
            for member in shard.members
            if member is shard.master or member.is_offered
        ]
        # After a gap, a client asks its next node. It would keep a master without an address.
        if shard.master.endpoint.port:
            rows |= {first: [first, last, *members] for first, last in shard.ranges}
    return [rows[first] for first in sorted(rows)]


@command("cluster|shards", "stale", since="7.0.0", complexity=_OF_MEMBERS, tips="nondeterministic_output")
def shards(call: ServerCall, _args: Args) -> Reply:
    """Describes the shards.

    The offset of another member is what this node knows that it has: exactly on the leader; on others what the leader
    has said that it committed, and what the rest say of themselves once a second; 0 if nothing is known.
    """
    return [
        {b"slots": [*chain.from_iterable(shard.ranges)], b"nodes": [_described(shard, each) for each in shard.members]}
        for shard in _layout(call)
    ]


def _described(shard: ShownShard, member: ShownMember) -> Reply:
    host = (member.endpoint.host or member.plain.host).encode()
    return {
        b"id": member.id.encode(),
        b"port": member.plain.port,
        **({b"tls-port": member.tls.port} if member.tls.port else {}),
        b"ip": host,
        b"endpoint": host,
        b"role": b"master" if member is shard.master else b"replica",
        b"replication-offset": member.log_index,
        b"health": b"online" if member.is_offered else b"failed",
    }


@command("cluster|myid", "stale", since="3.0.0")
def myid(call: ServerCall, _args: Args) -> Reply:
    """Returns the id of the node."""
    _check_enabled(call)
    return node_id(call.node.group.cluster_id, call.node.config.name).encode()


@command("cluster|myshardid", "stale", since="7.2.0", tips="nondeterministic_output")
def myshardid(call: ServerCall, _args: Args) -> Reply:
    """Returns the id of the shard."""
    _check_enabled(call)
    return shard_id(call.node.group).encode()


@command("asking", "fast", since="3.0.0", categories="connection", needs_connection=True)
def asking(call: ServerCall, _args: Args) -> Reply:
    """Has no effect; accepted for Redis Cluster clients."""
    _check_enabled(call)
    return OK


@command("readonly", "loading stale fast", since="3.0.0", categories="connection", needs_connection=True)
def readonly(call: ServerCall, _args: Args) -> Reply:
    """Lets a follower's cluster port serve the connection's reads, even after it has redirected a write."""
    _check_enabled(call)
    call.session.reads_replicas, call.session.is_sent_to_master = True, False
    return OK


@command("readwrite", "loading stale fast", since="3.0.0", categories="connection", needs_connection=True)
def readwrite(call: ServerCall, _args: Args) -> Reply:
    """Ends the effect of READONLY."""
    _check_enabled(call)
    call.session.reads_replicas = False
    return OK


def refused(call: ServerCall, args: Args) -> Reply:
    """Refuse a subcommand that would change the cluster outside the Raft log, or report state that does not exist."""
    _check_enabled(call)
    name = args[1].decode("utf-8", "surrogateescape").upper()
    raise RequestError(f"CLUSTER {name} is not supported: {_REASONS.get(name, UNCHANGEABLE)}")


@command(
    "cluster|countkeysinslot slot:integer", "stale", since="3.0.0",
    complexity="O(N) where N is the number of keys in the slot that expire",
)  # fmt: skip
def count_keys_in_slot(call: ServerCall, args: Args) -> Pending:
    """Counts the keys of a slot."""
    _check_enabled(call)
    slot = integer(args[2])
    if not 0 <= slot < SLOTS:
        raise RequestError("Invalid slot")
    return _asked(call, slot, [COUNT_IN_SLOT, b"%d" % slot])


@command(
    "cluster|getkeysinslot slot:integer count:integer", "stale", since="3.0.0",
    complexity="O(N) where N is the number of keys asked for", tips="nondeterministic_output",
)  # fmt: skip
def get_keys_in_slot(call: ServerCall, args: Args) -> Pending:
    """Lists keys of a slot."""
    _check_enabled(call)
    slot, count = integer(args[2]), integer(args[3])
    if not 0 <= slot < SLOTS or count < 0:
        raise RequestError("Invalid slot or number of keys")
    return _asked(call, slot, [KEYS_IN_SLOT, b"%d" % slot, b"%d" % count])


command.add(
    refused,
    "cluster|addslots slot:integer+",
    _CHANGE,
    since="3.0.0",
    summary="Always fails, because `redan ctl` manages members and slots.",
)
command.add(
    refused, "cluster|addslotsrange start-slot_end-slot(start-slot:integer end-slot:integer)+", _CHANGE, since="3.0.0",
    summary="Always fails, because `redan ctl` manages members and slots.",
)  # fmt: skip
command.add(
    refused,
    "cluster|bumpepoch",
    _CHANGE,
    since="3.0.0",
    tips="nondeterministic_output",
    summary="Always fails, because `redan ctl` manages members and slots.",
)
command.add(
    refused, "cluster|count-failure-reports node-id", "admin stale", since="3.0.0", tips="nondeterministic_output",
    summary="Always fails, because `redan ctl` manages members and slots.",
)  # fmt: skip
command.add(
    refused,
    "cluster|delslots slot:integer+",
    _CHANGE,
    since="3.0.0",
    summary="Always fails, because `redan ctl` manages members and slots.",
)
command.add(
    refused, "cluster|delslotsrange start-slot_end-slot(start-slot:integer end-slot:integer)+", _CHANGE, since="3.0.0",
    summary="Always fails, because `redan ctl` manages members and slots.",
)  # fmt: skip
command.add(
    refused,
    "cluster|failover [options<FORCE | TAKEOVER>]",
    _CHANGE,
    since="3.0.0",
    summary="Always fails, because `redan ctl` manages members and slots.",
)
command.add(
    refused,
    "cluster|flushslots",
    _CHANGE,
    since="3.0.0",
    summary="Always fails, because `redan ctl` manages members and slots.",
)
command.add(
    refused,
    "cluster|forget node-id",
    _CHANGE,
    since="3.0.0",
    summary="Always fails, because `redan ctl` manages members and slots.",
)
command.add(
    refused,
    "cluster|links",
    "stale",
    since="3.0.0",
    tips="nondeterministic_output",
    summary="Always fails, because `redan ctl` manages members and slots.",
)
command.add(
    refused, "cluster|meet ip port:integer [cluster_bus_port:integer@4.0.0]", _CHANGE, since="3.0.0",
    summary="Always fails, because `redan ctl` manages members and slots.",
)  # fmt: skip
command.add(
    refused,
    "cluster|replicate node-id",
    _CHANGE,
    since="3.0.0",
    summary="Always fails, because `redan ctl` manages members and slots.",
)
command.add(
    refused,
    "cluster|reset [hard_soft<HARD | SOFT>]",
    "admin noscript stale",
    since="3.0.0",
    summary="Always fails, because `redan ctl` manages members and slots.",
)
command.add(
    refused,
    "cluster|saveconfig",
    _CHANGE,
    since="3.0.0",
    summary="Always fails, because `redan ctl` manages members and slots.",
)
command.add(
    refused,
    "cluster|set-config-epoch config-epoch:integer",
    _CHANGE,
    since="3.0.0",
    summary="Always fails, because `redan ctl` manages members and slots.",
)
command.add(
    refused, "cluster|setslot slot:integer subcommand<IMPORTING=node-id | MIGRATING=node-id | NODE=node-id | STABLE>",
    _CHANGE, since="3.0.0", summary="Always fails, because `redan ctl` manages members and slots.",
)  # fmt: skip


@command("cluster|keyslot key", "stale", since="3.0.0", complexity="O(N) where N is the number of bytes in the key")
def keyslot(_call: ServerCall, args: Args) -> Reply:
    """Returns the slot of a key."""
    return slot_of(args[2])


def _asked(call: ServerCall, slot: int, command: Args) -> Pending:
    """Run a read of a slot, and reply with its result. The plain port asks the owner, the cluster port this shard."""
    pending, shard_map, session = Pending(), call.node.shard_map, call.session

    def answered(replies: list[Reply]) -> None:
        pending.resolve(replies[0])

    if shard_map.plan is not None and session.routing is not Routing.REDIRECTED:
        call.node.shards.ask(shard_map.owner_of(slot), session.db, [command], answered)
    else:
        call.service.ask(session.db, [command], answered)
    return pending

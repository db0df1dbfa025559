"""CLUSTER, ASKING, READONLY and READWRITE: how Redis Cluster clients discover the members.

A single node answers like a Redis server without cluster mode, so clients use it as one server with all its databases.
So does any node with ``cluster_enabled = never``. Otherwise cluster clients see one shard with all slots. Its master is
the leader, and they follow it after a failover. No node ever answers MOVED: any command may be sent to any node, also
with keys of several slots.

Each node reports the other members as up or down according to its own view. Without a known leader, a node shows itself
as the master. As in Redis, that only says where to send a slot's commands; CLUSTER INFO says that the slots are not
served.

Reference: the Redis command pages of CLUSTER; texts of redis-server 7.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.arguments import integer
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.internal.cluster_reads import COUNT_IN_SLOT, KEYS_IN_SLOT
from kvservice.errors import RequestError
from kvservice.keyspace.slots import SLOTS, slot_of
from kvservice.node.cluster_shape import (
    Shape,
    endpoint_of,
    is_clustered,
    is_connected,
    node_id,
    shape_of,
    shard_id,
    sighting_of,
)
from kvservice.node.components import MemberView
from kvservice.node.ports import ServerCall
from kvservice.node.this_node import ThisNode
from kvservice.protocol.reply import OK, Pending, Reply, Verbatim
from kvservice.protocol.table import Args, Plane

DISABLED: Final = "This instance has cluster support disabled"
UNCHANGEABLE: Final = "members are changed with `redan ctl`, and slots are not split"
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
    Return the one shard and its members.
SLOTS
    Return who serves the slots.
"""

command = CommandGroup("cluster", plane=Plane.SERVER)


def _shape(call: ServerCall) -> Shape:
    if not is_clustered(call.node):
        raise RequestError(DISABLED)
    return shape_of(call.node, is_tls=call.session.is_tls)


command.container("cluster", "Commands about the members, as Redis Cluster has them.", HELP, since="3.0.0")


@command("cluster|info", "stale", since="3.0.0", complexity=_OF_MEMBERS, tips="nondeterministic_output")
def info(call: ServerCall, _args: Args) -> Reply:
    """Tells whether all slots are served."""
    node = call.node
    _shape(call)
    consensus = node.consensus
    is_served = consensus.leader_id is not None
    # Not since CONFIG RESETSTAT: Redis counts these from the start.
    traffic = node.stats.peer_traffic()
    fields = {
        "cluster_state": "ok" if is_served else "fail",
        "cluster_slots_assigned": SLOTS,
        "cluster_slots_ok": SLOTS if is_served else 0,
        "cluster_slots_pfail": 0,
        "cluster_slots_fail": 0 if is_served else SLOTS,
        "cluster_known_nodes": len(node.group.members()),
        "cluster_size": 1,
        "cluster_current_epoch": consensus.term,
        "cluster_my_epoch": consensus.term,
        "cluster_stats_messages_sent": traffic.sent_messages,
        "cluster_stats_messages_received": traffic.received_messages,
        "total_cluster_links_buffer_limit_exceeded": 0,
    }
    return Verbatim("".join(f"{name}:{value}\r\n" for name, value in fields.items()).encode())


@command("cluster|nodes", "stale", since="3.0.0", complexity=_OF_MEMBERS, tips="nondeterministic_output")
def nodes(call: ServerCall, _args: Args) -> Reply:
    """Lists the members, as Redis keeps them in a file."""
    node = call.node
    shape = _shape(call)
    return Verbatim("".join(_line(node, shape, member) + "\n" for member in [shape.master, *shape.replicas]).encode())


@command(
    "cluster|replicas node-id", "admin stale", since="5.0.0", complexity=_OF_MEMBERS, tips="nondeterministic_output"
)
def replicas(call: ServerCall, args: Args) -> Reply:
    """Lists the replicas of a master."""
    node = call.node
    shape = _shape(call)
    ids = {node_id(node.group, member.name) for member in (shape.master, *shape.replicas)}
    wanted = args[2].decode("utf-8", "replace")
    if wanted not in ids:
        raise RequestError(f"Unknown node {wanted}")
    if wanted != node_id(node.group, shape.master.name):
        raise RequestError("The specified node is not a master")
    return [_line(node, shape, member).encode() for member in shape.replicas]


command.add(
    replicas, "cluster|slaves node-id", "admin stale", since="3.0.0", complexity=_OF_MEMBERS,
    tips="nondeterministic_output", summary="Lists the replicas of a master.",
)  # fmt: skip


def _line(node: ThisNode, shape: Shape, member: MemberView) -> str:
    group, is_master = node.group, member is shape.master
    resp, peer = endpoint_of(member.resp_address), endpoint_of(member.peer_address)
    flags = ["myself"] if member.name == node.config.name else []
    flags.append("master" if is_master else "slave")
    if not resp.port:
        flags.append("noaddr")
    master_id = "-" if is_master else node_id(group, shape.master.name)
    link = "connected" if is_connected(node, member) else "disconnected"
    slots = f" 0-{SLOTS - 1}" if is_master else ""
    # The two zeros are times of the last ping and pong, which Redis gives in ms and which members here do not send.
    return (
        f"{node_id(group, member.name)} {resp.host}:{resp.port}@{peer.port} {','.join(flags)} {master_id} 0 0 "
        f"{node.consensus.term} {link}{slots}"
    )


@command("cluster|slots", "stale", since="3.0.0", complexity=_OF_MEMBERS, tips="nondeterministic_output")
def slots(call: ServerCall, _args: Args) -> Reply:
    """Tells who serves the slots: one shard has all."""
    node = call.node
    shape = _shape(call)
    members: list[Reply] = []
    for member in (shape.master, *shape.replicas):
        host, port = endpoint_of(member.resp_address)
        if member is shape.master or is_connected(node, member):
            members.append([host.encode(), port, node_id(node.group, member.name).encode(), []])
    return [[0, SLOTS - 1, *members]]


@command("cluster|shards", "stale", since="7.0.0", complexity=_OF_MEMBERS, tips="nondeterministic_output")
def shards(call: ServerCall, _args: Args) -> Reply:
    """Describes the one shard.

    The offset of another member is what this node knows that it has: exactly on the leader; on others what the leader
    has said that it committed, and what the rest say of themselves once a second; 0 if nothing is known.
    """
    node = call.node
    shape = _shape(call)
    members: list[Reply] = []
    plain = {member.name: endpoint_of(member.resp_address) for member in node.group.members()}
    for member in (shape.master, *shape.replicas):
        host = endpoint_of(member.resp_address).host or plain[member.name].host
        tls_port = endpoint_of(member.resp_tls_address).port
        members.append(
            {
                b"id": node_id(node.group, member.name).encode(),
                b"port": plain[member.name].port,
                **({b"tls-port": tls_port} if tls_port else {}),
                b"ip": host.encode(),
                b"endpoint": host.encode(),
                b"role": b"master" if member is shape.master else b"replica",
                b"replication-offset": sighting_of(node, member).index,
                b"health": b"online" if is_connected(node, member) else b"failed",
            }
        )
    return [{b"slots": [0, SLOTS - 1], b"nodes": members}]


@command("cluster|myid", "stale", since="3.0.0")
def myid(call: ServerCall, _args: Args) -> Reply:
    """Returns the id of the node."""
    _shape(call)
    return node_id(call.node.group, call.node.config.name).encode()


@command("cluster|myshardid", "stale", since="7.2.0", tips="nondeterministic_output")
def myshardid(call: ServerCall, _args: Args) -> Reply:
    """Returns the id of the shard."""
    _shape(call)
    return shard_id(call.node.group).encode()


def accepted(call: ServerCall, _args: Args) -> Reply:
    """Answer OK: every node reads and writes, so that nothing is to be turned on."""
    _shape(call)
    return OK


def refused(call: ServerCall, args: Args) -> Reply:
    """Refuse a subcommand that would change the cluster outside the Raft log, or report state that does not exist."""
    _shape(call)
    name = args[1].decode("utf-8", "surrogateescape").upper()
    raise RequestError(f"CLUSTER {name} is not supported: {_REASONS.get(name, UNCHANGEABLE)}")


@command(
    "cluster|countkeysinslot slot:integer", "stale", since="3.0.0",
    complexity="O(N) where N is the number of keys in the slot that have a deadline",
)  # fmt: skip
def count_keys_in_slot(call: ServerCall, args: Args) -> Pending:
    """Counts the keys of a slot."""
    _shape(call)
    slot = integer(args[2])
    if not 0 <= slot < SLOTS:
        raise RequestError("Invalid slot")
    return _asked(call, [COUNT_IN_SLOT, b"%d" % slot])


@command(
    "cluster|getkeysinslot slot:integer count:integer", "stale", since="3.0.0",
    complexity="O(N) where N is the number of keys asked for", tips="nondeterministic_output",
)  # fmt: skip
def get_keys_in_slot(call: ServerCall, args: Args) -> Pending:
    """Lists keys of a slot."""
    _shape(call)
    slot, count = integer(args[2]), integer(args[3])
    if not 0 <= slot < SLOTS or count < 0:
        raise RequestError("Invalid slot or number of keys")
    return _asked(call, [KEYS_IN_SLOT, b"%d" % slot, b"%d" % count])


command.add(refused, "cluster|addslots slot:integer+", _CHANGE, since="3.0.0", summary="Is refused.")
command.add(
    refused, "cluster|addslotsrange start-slot_end-slot(start-slot:integer end-slot:integer)+", _CHANGE, since="3.0.0",
    summary="Is refused.",
)  # fmt: skip
command.add(refused, "cluster|bumpepoch", _CHANGE, since="3.0.0", tips="nondeterministic_output", summary="Is refused.")
command.add(
    refused, "cluster|count-failure-reports node-id", "admin stale", since="3.0.0", tips="nondeterministic_output",
    summary="Is refused.",
)  # fmt: skip
command.add(refused, "cluster|delslots slot:integer+", _CHANGE, since="3.0.0", summary="Is refused.")
command.add(
    refused, "cluster|delslotsrange start-slot_end-slot(start-slot:integer end-slot:integer)+", _CHANGE, since="3.0.0",
    summary="Is refused.",
)  # fmt: skip
command.add(refused, "cluster|failover [options<FORCE | TAKEOVER>]", _CHANGE, since="3.0.0", summary="Is refused.")
command.add(refused, "cluster|flushslots", _CHANGE, since="3.0.0", summary="Is refused.")
command.add(refused, "cluster|forget node-id", _CHANGE, since="3.0.0", summary="Is refused.")
command.add(refused, "cluster|links", "stale", since="3.0.0", tips="nondeterministic_output", summary="Is refused.")
command.add(
    refused, "cluster|meet ip port:integer [cluster_bus_port:integer@4.0.0]", _CHANGE, since="3.0.0",
    summary="Is refused.",
)  # fmt: skip
command.add(refused, "cluster|replicate node-id", _CHANGE, since="3.0.0", summary="Is refused.")
command.add(
    refused, "cluster|reset [hard_soft<HARD | SOFT>]", "admin noscript stale", since="3.0.0", summary="Is refused."
)
command.add(refused, "cluster|saveconfig", _CHANGE, since="3.0.0", summary="Is refused.")
command.add(refused, "cluster|set-config-epoch config-epoch:integer", _CHANGE, since="3.0.0", summary="Is refused.")
command.add(
    refused, "cluster|setslot slot:integer subcommand<IMPORTING=node-id | MIGRATING=node-id | NODE=node-id | STABLE>",
    _CHANGE, since="3.0.0", summary="Is refused.",
)  # fmt: skip


@command("cluster|keyslot key", "stale", since="3.0.0", complexity="O(N) where N is the number of bytes in the key")
def keyslot(_call: ServerCall, args: Args) -> Reply:
    """Returns the slot of a key."""
    return slot_of(args[2])


command.add(
    accepted, "asking", "fast", since="3.0.0", categories="connection", needs_connection=True,
    summary="Is accepted, and changes nothing.",
)  # fmt: skip
command.add(
    accepted, "readonly", "loading stale fast", since="3.0.0", categories="connection", needs_connection=True,
    summary="Is accepted, and changes nothing.",
)  # fmt: skip
command.add(
    accepted, "readwrite", "loading stale fast", since="3.0.0", categories="connection", needs_connection=True,
    summary="Is accepted, and changes nothing.",
)  # fmt: skip


def _asked(call: ServerCall, command: Args) -> Pending:
    """Run a data command, forwarding it if necessary, and reply with its result."""
    pending = Pending()
    call.service.ask(call.session.db, [command], lambda replies: pending.resolve(replies[0]))
    return pending

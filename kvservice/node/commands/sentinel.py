"""SENTINEL: how clients of Redis Sentinel discover the leader.

Every node answers as a Sentinel on its ordinary port. The master is the leader, the other members are its replicas, and
the other members are also the other Sentinels. node/master_switches publishes ``+switch-master``.

Some libraries check that a Sentinel reports that mode, and that a replica reports that role. They use the port
``sentinel_addr``. It lists no replicas and no other Sentinels, whose ordinary ports would fail the checks.

Guarantees: while no leader is known, a question about the master waits for one, and fails after ``leader_wait_ms``. A
client then asks its next Sentinel, instead of settling on a node that is cut off. A node that is cut off and has no
leader (cluster/cut_off) does not wait, and names another voter as the master (node/availability).
Reference: the Redis documentation, "Sentinel API" and "Sentinel client spec".
"""

from __future__ import annotations

from collections.abc import Callable
from math import ceil
from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.errors import NoLeader, RequestError
from kvservice.node.cluster_shape import (
    Shape,
    endpoint_of,
    known_shape,
    members_for,
    node_id,
    observer_of,
)
from kvservice.node.components import MemberView
from kvservice.node.ports import ServerCall
from kvservice.node.this_node import ThisNode
from kvservice.protocol.reply import NULL_ARRAY, ErrorReply, Pending, Reply, Status
from kvservice.protocol.table import Args, Plane

Fields = dict[str, object]

POLL_MS: Final = 20
NO_SUCH_MASTER: Final = "No such master with that name"
HELP: Final = """
CKQUORUM <master-name>
    Return whether a majority of the voters is up.
GET-MASTER-ADDR-BY-NAME <master-name>
    Return the host and port of the leader.
MASTER <master-name>
    Describe the leader.
MASTERS
    Describe the leader, in a list.
MYID
    Return the id of the node.
REPLICAS <master-name>
    Describe the members other than the leader.
SENTINELS <master-name>
    Describe the members other than this node.
"""
# Not "admin", as it is in Redis: applications ask with their own user, and CLUSTER SLOTS shows them the same.
_FLAGS: Final = "noscript stale"
_OF_MEMBERS: Final = "O(N) where N is the number of members"
_AUTOMATIC: Final = "the nodes monitor each other, and members are changed with `redan ctl`"

command = CommandGroup("sentinel", plane=Plane.SERVER)

# The level of a container holds only for ACL rules that name it. Its subcommands work at any level.
command.container("sentinel", "Commands about the members, as Redis Sentinel has them.", HELP, since="2.8.4")


@command("sentinel|get-master-addr-by-name master-name", _FLAGS, since="2.8.4", complexity=_OF_MEMBERS)
def master_address(call: ServerCall, args: Args) -> Reply | Pending:
    """Returns the host and port of the leader."""
    if args[2] != call.node.config.sentinel_master_name.encode():
        return NULL_ARRAY

    def address(member: MemberView) -> Reply:
        host, port = endpoint_of(member.resp_address)
        return [host.encode(), b"%d" % port]

    return _with_master(call, lambda shape: address(shape.master))


@command("sentinel|master master-name", _FLAGS, since="2.8.4", complexity=_OF_MEMBERS)
def master(call: ServerCall, args: Args) -> Reply | Pending:
    """Describes the leader."""
    _check_name(call.node, args)
    return _with_master(call, lambda shape: _master(call.node, shape))


@command("sentinel|masters", "noscript loading stale", since="2.8.4", complexity=_OF_MEMBERS)
def masters(call: ServerCall, _args: Args) -> Reply | Pending:
    """Describes the leader, in a list."""
    # redis-py up to 8.1 asks its next Sentinel after an empty list, but not after an error. So this never fails, and
    # its flag "loading" admits it on a node that refuses other commands.
    if call.node.group.is_removed or not call.node.consensus.is_replayed:
        return []
    return _with_leader(call, lambda shape: [_master(call.node, shape)], without_leader=[])


@command("sentinel|replicas master-name", _FLAGS, since="5.0.0", complexity=_OF_MEMBERS)
def replicas(call: ServerCall, args: Args) -> Reply | Pending:
    """Describes the followers."""
    _check_name(call.node, args)
    if call.session.is_sentinel:
        return []
    return _with_master(call, lambda shape: [_replica(call.node, shape, each) for each in _reachable(shape.replicas)])


command.add(
    replicas, "sentinel|slaves master-name", _FLAGS, since="2.8.0", complexity=_OF_MEMBERS,
    summary="Describes the followers.",
)  # fmt: skip


@command("sentinel|sentinels master-name", _FLAGS, since="2.8.4", complexity=_OF_MEMBERS)
def sentinels(call: ServerCall, args: Args) -> Reply | Pending:
    """Describes the other cluster members."""
    _check_name(call.node, args)
    if call.session.is_sentinel:
        return []
    return _with_leader(call, lambda shape: [_sentinel(call.node, each) for each in _other_sentinels(call.node, shape)])


@command("sentinel|ckquorum master-name", _FLAGS, since="2.8.4", complexity=_OF_MEMBERS)
def check_quorum(call: ServerCall, args: Args) -> Reply:
    """Returns whether a majority of the voters is up."""
    node = call.node
    _check_name(node, args)
    usable = sum(member.is_voter and node.sighting_of(member.name).is_active for member in node.group.members())
    if usable < _quorum(node):
        raise NoQuorum(f"{usable} usable Sentinels. A leader needs {_quorum(node)} voters")
    return Status(b"OK %d usable Sentinels. They are a majority of the voters" % usable)


@command("sentinel|myid", _FLAGS, since="6.2.0")
def myid(call: ServerCall, _args: Args) -> Reply:
    """Returns the id of the node."""
    return node_id(call.node.group.cluster_id, call.node.config.name).encode()


command.refuse(
    "sentinel|failover master-name", "admin noscript", "`redan ctl transfer` moves the leadership", since="2.8.4"
)
command.refuse("sentinel|monitor name ip port:integer quorum:integer", "admin noscript", _AUTOMATIC, since="2.8.4")
command.refuse("sentinel|remove master-name", "admin noscript", _AUTOMATIC, since="2.8.4")
command.refuse("sentinel|reset pattern:pattern", "admin noscript", _AUTOMATIC, since="2.8.4")
command.refuse("sentinel|set master-name data(option value)+", "admin noscript", _AUTOMATIC, since="2.8.4")


class NoQuorum(RequestError):  # noqa: N818 - named like the other errors
    """This node sees fewer voters than a leader needs."""

    resp_prefix = "NOQUORUM"
    reason = "NO_QUORUM"


def _check_name(node: ThisNode, args: Args) -> None:
    if args[2] != node.config.sentinel_master_name.encode():
        raise RequestError(NO_SUCH_MASTER)


def _with_master(call: ServerCall, answer: Callable[[Shape], Reply]) -> Reply | Pending:
    """Answer about the leader, or on a node that is cut off without one, about a voter that may reach it.

    This is for the questions of Lettuce, which does not ask its next Sentinel after an error. Most other clients also
    send SENTINELS or MASTERS, and go on because those need the leader.
    """
    node, session = call.node, call.session
    session.has_asked_sentinel = True
    if (observer := observer_of(node)).is_isolated:
        members = _reachable(members_for(node, session))
        others = [(each, node.sighting_of(each.name)) for each in members if each.name != node.config.name]
        if (voter := observer.master_among(others, session.id)) is not None:
            return answer(Shape(voter, [each for each in members if each is not voter]))
    return _with_leader(call, answer)


def _with_leader(call: ServerCall, answer: Callable[[Shape], Reply], without_leader: Reply = None) -> Reply | Pending:
    """Answer as soon as the leader and its address are known; if they stay unknown, by default with an error."""
    node, session = call.node, call.session
    session.has_asked_sentinel = True
    if (shape := known_shape(node, session)) is not None:
        return answer(shape)
    pending = Pending()

    def poll(times_left: int) -> None:
        if (shape := known_shape(node, session)) is not None:
            pending.resolve(answer(shape))
        elif times_left <= 0 or session.is_closed or not node.group.is_master:
            pending.resolve(ErrorReply(NoLeader()) if without_leader is None else without_leader)
        else:
            call.service.after(POLL_MS / 1000, lambda: poll(times_left - 1))

    poll(ceil(node.config.leader_wait_ms / POLL_MS))
    return pending


def _reachable(members: list[MemberView]) -> list[MemberView]:
    """Leave out the members that have announced no address: clients fail on port 0."""
    return [member for member in members if member.resp_address]


def _other_sentinels(node: ThisNode, shape: Shape) -> list[MemberView]:
    return [member for member in _reachable([shape.master, *shape.replicas]) if member.name != node.config.name]


def _quorum(node: ThisNode) -> int:
    return sum(member.is_voter for member in node.group.members()) // 2 + 1


def _described(node: ThisNode, member: MemberView, name: str, flags: str, more: Fields) -> Reply:
    """Return the fields that all kinds of instances have, then ``more``. Clients expect the counters to be there."""
    host, port = endpoint_of(member.resp_address)
    fields: Fields = {
        "name": name,
        "ip": host,
        "port": port,
        "runid": node_id(node.group.cluster_id, member.name),
        "flags": flags,
        "link-pending-commands": 0,
        "link-refcount": 1,
        "last-ping-sent": 0,
        "last-ok-ping-reply": 0,
        "last-ping-reply": 0,
        # rueidis looks for this field, and not at the flags.
        **({"s-down-time": 0} if "s_down" in flags else {}),
        "down-after-milliseconds": node.config.election_timeout_ms,
        **more,
    }
    return {field.encode(): str(value).encode() for field, value in fields.items()}


def _is_offered(node: ThisNode, member: MemberView) -> bool:
    return observer_of(node).health_of(member, node.sighting_of(member.name)).is_offered


def _flags(node: ThisNode, member: MemberView, role: str) -> str:
    return role if _is_offered(node, member) else f"s_down,{role},disconnected"


def _master(node: ThisNode, shape: Shape) -> Reply:
    more: Fields = {
        "info-refresh": 0,
        "role-reported": "master",
        "role-reported-time": 0,
        "config-epoch": node.consensus.term,
        "num-slaves": len(_reachable(shape.replicas)),
        "num-other-sentinels": len(_other_sentinels(node, shape)),
        "quorum": _quorum(node),
        "failover-timeout": node.config.leader_wait_ms,
        "parallel-syncs": 1,
    }
    return _described(node, shape.master, node.config.sentinel_master_name, "master", more)


def _replica(node: ThisNode, shape: Shape, member: MemberView) -> Reply:
    master_host, master_port = endpoint_of(shape.master.resp_address)
    more: Fields = {
        "info-refresh": 0,
        "role-reported": "slave",
        "role-reported-time": 0,
        "master-link-down-time": 0,
        "master-link-status": "ok" if _is_offered(node, member) else "err",
        "master-host": master_host,
        "master-port": master_port,
        "slave-priority": 100 if member.is_voter else 0,
        "slave-repl-offset": node.sighting_of(member.name).index,
        "replica-announced": 1,
    }
    return _described(node, member, member.resp_address, _flags(node, member, "slave"), more)


def _sentinel(node: ThisNode, member: MemberView) -> Reply:
    more: Fields = {"last-hello-message": 0, "voted-leader": "?", "voted-leader-epoch": 0}
    return _described(node, member, node_id(node.group.cluster_id, member.name), _flags(node, member, "sentinel"), more)

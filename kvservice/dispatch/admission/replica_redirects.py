"""Which commands a follower's cluster port answers with MOVED, as a replica of Redis Cluster does.

A follower could forward them, as its plain port does. But some cluster clients reload their map only after MOVED. They
would never learn of a new master, and their scans of all masters would find no key.

Guarantees: while the leader is unknown or silent, commands are forwarded and wait for the next one. Reads do not
overtake a redirected write of their pipeline, unless the client has sent READONLY.
Leaves to the caller: keeping ``Session.is_on_replica`` up to date (gateway/cluster_connection).
"""

from __future__ import annotations

from kvservice.errors import NotMaster, RequestError
from kvservice.keyspace.slots import slot_of
from kvservice.node.cluster_layout import redirection_to_master
from kvservice.node.this_node import ThisNode
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec


def is_for_master(session: Session, spec: CommandSpec) -> bool:
    """Return whether a session on a replica is redirected if it sends this command with a key."""
    if spec.group in ("pubsub", "transactions"):
        # A transaction is redirected while its commands are queued, and needs its WATCH on the same connection.
        return spec.name == "watch"
    return spec.is_write or (spec.needs_leader and session.is_sent_to_master)


def redirect_to_master(node: ThisNode, session: Session, spec: CommandSpec, args: Args) -> NotMaster | None:
    """Return the redirection for a command of a session on a replica, if it gets one, and note that in the session."""
    try:
        keys = spec.keys_of(args) if is_for_master(session, spec) else ()
    except RequestError:
        # The command is malformed, and says so when it runs.
        return None
    error = redirection_to_master(node, session, slot_of(keys[0])) if keys else None
    if error is not None and not session.reads_replicas:
        session.is_sent_to_master = True
        session.permissions_changed()
    return error

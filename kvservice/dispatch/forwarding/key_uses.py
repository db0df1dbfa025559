"""Tells the leader which keys the clients of a follower read, under an LRU or LFU eviction policy.

Only the leader chooses what to evict, but a follower answers its clients' reads itself. It therefore sends the
checksums of their keys with its next request (keyspace/access). Reads under a lease cause no request, so a timer sends
one for them. The leader finds the keys of writes in the batches.

Guarantees: a key that is used often reaches the leader's table, on whichever node it is used. Single uses may not: of a
long batch only the latest are sent, and those of a node's last batch wait for its next one.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from kvservice.keyspace.database import Database
from redan.raft.v1 import raft_pb2


def take_uses(databases: Sequence[Database]) -> list[raft_pb2.KeyUses]:
    """Return the uses since the last call. Hot path."""
    return [
        raft_pb2.KeyUses(db=db.index, checksums=checksums)
        for db in databases
        if db.access is not None and (checksums := db.access.take_recent())
    ]


def record_uses(databases: Sequence[Database], uses: Iterable[raft_pb2.KeyUses], now_ms: int) -> None:
    """Add a follower's uses to this node's tables. Hot path."""
    for each in uses:
        if each.db < len(databases) and (access := databases[each.db].access) is not None:
            access.touch_all(each.checksums, now_ms)

"""Takes a snapshot of this node that is to leave it, for a backup or an export.

Guarantees: a node that is loading or has diverged hands out none.
Leaves to the caller: opening the file soon, because two later snapshots delete it.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING, Final

from kvservice.dispatch.replica import Replica
from kvservice.errors import Loading
from kvservice.node.starting import StartingNode
from kvservice.protocol.reply import ErrorReply, Reply
from persistence.disk import RealDisk
from persistence.snapshot import list_snapshots

if TYPE_CHECKING:
    from replication.node import Node

POLL_SECONDS: Final = 0.005


def serving_node(replica: Replica) -> Node:
    """Return the Raft node. Raise Loading while the state is being restored, and Diverged if it has diverged."""
    node = replica.node
    if isinstance(node, StartingNode) or node.is_restoring or not node.is_replayed:
        raise Loading
    if (refusal := replica.divergence.refusal) is not None:
        raise type(refusal)
    return node


def readable_index(replica: Replica) -> int:
    """Return the last index that is both applied and on this node's disk; a majority may commit it sooner."""
    log = serving_node(replica).raft.log
    return min(log.applied, log.durable)


async def wait_for_index(replica: Replica, index: int) -> None:
    """Wait until an entry is applied and on this node's disk. Raise RedanError."""
    while readable_index(replica) < index:  # noqa: ASYNC110 - the Raft core has no event for this
        await asyncio.sleep(POLL_SECONDS)


async def new_snapshot(replica: Replica) -> Path:
    """Take a snapshot, and return its file. Raise RedanError, StorageError and OSError."""
    this_node = replica.this_node
    while this_node.snapshots.in_progress:  # noqa: ASYNC110 - a running snapshot always ends
        await asyncio.sleep(POLL_SECONDS)
    serving_node(replica)
    replies: asyncio.Queue[Reply] = asyncio.Queue(1)
    this_node.save().then(replies.put_nowait)
    if isinstance(reply := await replies.get(), ErrorReply):
        raise reply.cause
    return (await asyncio.to_thread(list_snapshots, replica.config.data_dir / "snapshots", RealDisk()))[0].path

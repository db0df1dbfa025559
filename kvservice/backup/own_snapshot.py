"""Takes a snapshot of this node that is to leave it, for a backup or an export.

Guarantees: a node that is loading or has diverged hands out none.
Leaves to the caller: opening the file soon, because two later snapshots delete it.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING, Final

from kvservice.dispatch.execution.divergence import Divergence
from kvservice.dispatch.status import ReplicaStatus
from kvservice.errors import Loading
from kvservice.node.starting import StartingNode
from kvservice.node.this_node import ThisNode
from kvservice.protocol.reply import ErrorReply, Reply
from persistence.disk import RealDisk
from persistence.snapshot import list_snapshots

if TYPE_CHECKING:
    from replication.node import Node

POLL_SECONDS: Final = 0.005


class OwnData:
    """The log and the snapshots of this node, for whoever copies them."""

    def __init__(self, this_node: ThisNode, status: ReplicaStatus, divergence: Divergence) -> None:
        self._this_node = this_node
        self._status = status
        self._divergence = divergence

    def serving_node(self) -> Node:
        """Return the Raft node. Raise Loading while the state is being restored, and Diverged if it has diverged."""
        node = self._status.node
        if isinstance(node, StartingNode) or node.is_restoring or not node.is_replayed:
            raise Loading
        if (refusal := self._divergence.refusal) is not None:
            raise type(refusal)
        return node

    def readable_index(self) -> int:
        """Return the last index that is both applied and on this node's disk; a majority may commit it sooner."""
        log = self.serving_node().raft.log
        return min(log.applied, log.durable)

    async def wait_for_index(self, index: int) -> None:
        """Wait until an entry is applied and on this node's disk. Raise RedanError."""
        while self.readable_index() < index:  # noqa: ASYNC110 - the Raft core has no event for this
            await asyncio.sleep(POLL_SECONDS)

    async def new_snapshot(self) -> Path:
        """Take a snapshot, and return its file. Raise RedanError, StorageError and OSError."""
        this_node = self._this_node
        while this_node.snapshots.in_progress:  # noqa: ASYNC110 - a running snapshot always ends
            await asyncio.sleep(POLL_SECONDS)
        self.serving_node()
        replies: asyncio.Queue[Reply] = asyncio.Queue(1)
        this_node.save().then(replies.put_nowait)
        if isinstance(reply := await replies.get(), ErrorReply):
            raise reply.cause
        return (await asyncio.to_thread(list_snapshots, this_node.config.data_dir / "snapshots", RealDisk()))[0].path

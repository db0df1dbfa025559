"""Delays the reply to a change of a user until all nodes have applied it, so that a removed password works nowhere.

A node checks a password against its own copy of the users, and a follower applies a write only after it is committed.

Guarantees: a member that is down, or too old to know the question, delays nothing. One that does not answer delays the
reply by WAIT_SECONDS, and keeps its old users until it has caught up.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Final

import grpc

from kvservice.cluster.members import Members
from kvservice.cluster.peer_plane import PeerPlane
from kvservice.node.commands.acl import AWAIT_USERS
from kvservice.node.this_node import ThisNode
from replication.feature_level import LEVEL_5

TOPIC: Final = "users"
WAIT_SECONDS: Final = 1.0


class UserSync:
    """Implements ``OtherMembers.await_users``, and answers the same question from other members."""

    def __init__(self, node: ThisNode, members: Members, peers: PeerPlane) -> None:
        self._node = node
        self._members = members
        self._peers = peers
        self._tasks: set[asyncio.Task[None]] = set()
        peers.servicer.topics[TOPIC] = self._asked

    def await_users(self, revision: int, then: Callable[[], None]) -> None:
        """Call back when the nodes of all shards have a revision of the users."""
        self._start(self._in_all_shards(revision), then)

    def await_users_in_shard(self, revision: int, then: Callable[[], None]) -> None:
        """Call back when the nodes of this shard have it."""
        self._start(self._in_this_shard(revision), then)

    def _start(self, waiting: Coroutine[None, None, None], then: Callable[[], None]) -> None:
        async def wait() -> None:
            try:
                with suppress(TimeoutError):
                    await asyncio.wait_for(waiting, WAIT_SECONDS)
            finally:
                then()

        task = asyncio.create_task(wait())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _in_all_shards(self, revision: int) -> None:
        shard_map = self._node.shard_map
        answers: asyncio.Queue[object] = asyncio.Queue()
        reports = [shard_map.report_of(shard.number) for shard in shard_map.plan.shards] if shard_map.plan else []
        others = [each.number for each in reports if each and each.number != shard_map.number and each.level >= LEVEL_5]
        for number in others:
            self._node.shards.ask(number, 0, [[AWAIT_USERS, b"%d" % revision]], answers.put_nowait)
        await self._in_this_shard(revision)
        for _ in others:
            await answers.get()

    async def _in_this_shard(self, revision: int) -> None:
        others = [name for name in self._members.configuration.members if name != self._members.name]
        asking = [self._ask(name, revision) for name in others if self._peers.liveness.is_up(name)]
        await asyncio.gather(self._applied(revision), *asking)

    async def _ask(self, name: str, revision: int) -> None:
        with suppress(grpc.aio.AioRpcError, OSError):
            await self._peers.peers.inspect(name, TOPIC, WAIT_SECONDS, revision.to_bytes(8))

    async def _asked(self, revision: bytes) -> bytes:
        with suppress(TimeoutError):
            await asyncio.wait_for(self._applied(int.from_bytes(revision[:8])), WAIT_SECONDS)
        return b""

    async def _applied(self, revision: int) -> None:
        permissions, changed = self._node.permissions, asyncio.Event()
        permissions.on_revision[changed.set] = None
        try:
            while permissions.revision < revision:
                await changed.wait()
                changed.clear()
        finally:
            del permissions.on_revision[changed.set]

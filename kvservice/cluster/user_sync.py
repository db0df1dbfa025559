"""Delays the reply to a command that stops clients until it has taken effect on all nodes.

A node checks a password against its own copy of the users, and a follower applies a write only after it is committed.
So a change of a user waits until all nodes have it, and a removed password then works nowhere. It also waits for the
writes that the user's clients have under way (dispatch/earlier_writes), as CLIENT PAUSE and KILL do for other nodes.

Each question to a member is answered within MEMBER_SECONDS. It is repeated while the answer says that writes remain.

Guarantees: a member that is down, or too old to know the question, delays nothing. One that does not answer delays the
reply by about a second, and keeps its old users until it has caught up. Members of 0.5.0 do not wait for their writes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Final

import grpc

from kvservice.cluster.members import Members
from kvservice.cluster.peer_plane import PeerPlane
from kvservice.dispatch.replica import Replica
from kvservice.node.commands.acl import ASK_AGAIN, AWAIT_USERS
from kvservice.node.commands.other_nodes import EARLIER_WRITES_SECONDS_MAX, MEMBER_SECONDS
from kvservice.protocol.reply import Reply
from replication.feature_level import LEVEL_5

TOPIC: Final = "users"
HOP_SECONDS: Final = 0.25
"""A node waits this much longer than the one that it asks, whose answer may be that it needs more time."""
ANSWER_SECONDS: Final = MEMBER_SECONDS + HOP_SECONDS
SHARD_SECONDS: Final = ANSWER_SECONDS + HOP_SECONDS


class UserSync:
    """Implements ``await_nodes`` and ``check_members`` of ``OtherMembers``, and answers the other members."""

    def __init__(self, replica: Replica, members: Members, peers: PeerPlane) -> None:
        self._replica = replica
        self._node = replica.this_node
        self._members = members
        self._peers = peers
        self._tasks: set[asyncio.Task[None]] = set()
        peers.servicer.topics[TOPIC] = self._asked

    def await_nodes(self, revision: int, then: Callable[[bool], None]) -> None:
        """Call back when all nodes have a revision of the users and no earlier writes, or on giving up."""
        self._start(self._await_all_shards(revision), then)

    def check_members(self, revision: int, then: Callable[[bool], None]) -> None:
        """Ask the members of this shard once, and call back with whether none of them needs more time."""
        self._start(self._check_this_shard(revision), then)

    def _start(self, waiting: Coroutine[None, None, bool], then: Callable[[bool], None]) -> None:
        async def wait() -> None:
            is_done = False
            try:
                is_done = await waiting
            finally:
                then(is_done)

        task = asyncio.create_task(wait())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _await_all_shards(self, revision: int) -> bool:
        now = self._replica.timers.now
        shard_map = self._node.shard_map
        # This gives up before a node does, because that node would then report that it waits for nothing.
        until_s = now() + EARLIER_WRITES_SECONDS_MAX - 3 * SHARD_SECONDS
        while now() < until_s:
            reports = [shard_map.report_of(shard.number) for shard in shard_map.plan.shards] if shard_map.plan else []
            others = [its.number for its in reports if its and its.number != shard_map.number and its.level >= LEVEL_5]
            asking = [self._check_other_shard(number, revision) for number in others]
            if all(await asyncio.gather(self._check_this_shard(revision), *asking)):
                return True
        return False

    async def _check_other_shard(self, number: int, revision: int) -> bool:
        answer: asyncio.Queue[list[Reply]] = asyncio.Queue()
        self._node.shards.ask(number, 0, [[AWAIT_USERS, b"%d" % revision]], answer.put_nowait)
        with suppress(TimeoutError):
            return await asyncio.wait_for(answer.get(), SHARD_SECONDS) != [ASK_AGAIN]
        return True

    async def _check_this_shard(self, revision: int) -> bool:
        others = [name for name in self._members.configuration.members if name != self._members.name]
        asking = [self._check_member(name, revision) for name in others if self._peers.liveness.is_up(name)]
        return all(await asyncio.gather(self._check_this_node(revision), *asking))

    async def _check_member(self, name: str, revision: int) -> bool:
        with suppress(grpc.aio.AioRpcError, OSError):
            async with asyncio.timeout(ANSWER_SECONDS):
                return await self._peers.peers.inspect(name, TOPIC, ANSWER_SECONDS, revision.to_bytes(8)) != ASK_AGAIN
        return True

    async def _asked(self, revision: bytes) -> bytes:
        return b"" if await self._check_this_node(int.from_bytes(revision[:8])) else ASK_AGAIN

    async def _check_this_node(self, revision: int) -> bool:
        """Wait a short time for a revision and then for the earlier writes; return False if more time would help."""
        status, earlier_writes = self._replica.status, self._replica.earlier_writes
        applied_index, have_ended = status.node.applied_index, asyncio.Event()
        with suppress(TimeoutError):
            async with asyncio.timeout(MEMBER_SECONDS):
                await self._applied(revision)
                earlier_writes.then(lambda _have_ended: have_ended.set())
                await have_ended.wait()
        if self._node.permissions.revision >= revision:
            return not earlier_writes.is_pending
        # While writes are slowed for a node, its backlog is short. Any other node may stay behind for a long time.
        return not (status.slows_writes and status.node.applied_index > applied_index)

    async def _applied(self, revision: int) -> None:
        permissions, changed = self._node.permissions, asyncio.Event()
        permissions.on_revision[changed.set] = None
        try:
            while permissions.revision < revision:
                await changed.wait()
                changed.clear()
        finally:
            del permissions.on_revision[changed.set]

"""Delays the reply to a command that stops clients until it has taken effect on all nodes.

A node checks a password against its own copy of the users, and a follower applies a write only after it is committed.
So a change of a user waits until all nodes have it, and a removed password then works nowhere. It also waits for the
writes that the user's clients have under way (dispatch/clients/earlier_writes), as CLIENT PAUSE and KILL do for other
nodes.

Each question to a member is answered within MEMBER_SECONDS. It is repeated while the answer says that writes remain.

Guarantees: a member that is down delays nothing. One that does not answer delays a change of a user by about a second,
and keeps its old users until it has caught up. But it is asked again if it is known to have stopped clients, or while
writes are slowed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Final

import grpc

from kvservice.cluster.members import Members
from kvservice.cluster.peer_plane import PeerPlane
from kvservice.dispatch.clients.earlier_writes import EarlierWrites
from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.node.commands.acl import ASK_AGAIN, AWAIT_USERS
from kvservice.node.commands.other_nodes import EARLIER_WRITES_SECONDS_MAX, MEMBER_SECONDS
from kvservice.node.this_node import ThisNode
from kvservice.protocol.reply import ErrorReply, Reply

TOPIC: Final = "users"
HOP_SECONDS: Final = 0.25
"""A node waits this much longer than the one that it asks, whose answer may be that it needs more time."""
ANSWER_SECONDS: Final = MEMBER_SECONDS + HOP_SECONDS
SHARD_SECONDS: Final = ANSWER_SECONDS + HOP_SECONDS
WRITES_SECONDS: Final = 0.1
"""How long a member waits for its writes before it answers. A node whose writes are slowed is often slow itself."""
REPEAT_SECONDS: Final = 0.02


class UserSync:
    """Implements ``await_nodes`` and ``check_members`` of ``OtherMembers``, and answers the other members."""

    def __init__(
        self,
        this_node: ThisNode,
        status: ReplicaStatus,
        timers: Timers,
        earlier_writes: EarlierWrites,
        members: Members,
        peers: PeerPlane,
    ) -> None:
        self._status = status
        self._timers = timers
        self._earlier_writes = earlier_writes
        self._node = this_node
        self._members = members
        self._peers = peers
        self._tasks: set[asyncio.Task[None]] = set()
        self._with_writes: set[str | int] = set()
        """The members and the other shards whose last answer was that they have writes left."""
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
        now = self._timers.now
        shard_map = self._node.shard_map
        # This gives up before a node does, because that node would then report that it waits for nothing.
        until_s = now() + EARLIER_WRITES_SECONDS_MAX - 3 * SHARD_SECONDS
        while now() < until_s:
            reports = [shard_map.report_of(shard.number) for shard in shard_map.plan.shards] if shard_map.plan else []
            others = [its.number for its in reports if its and its.number != shard_map.number]
            asking = [self._check_other_shard(number, revision) for number in others]
            if all(await asyncio.gather(self._check_this_shard(revision), *asking)):
                return True
            await asyncio.sleep(REPEAT_SECONDS)
        self._with_writes.clear()
        return False

    async def _check_other_shard(self, number: int, revision: int) -> bool:
        answer: asyncio.Queue[list[Reply]] = asyncio.Queue()
        self._node.shards.ask(number, 0, [[AWAIT_USERS, b"%d" % revision]], answer.put_nowait)
        with suppress(TimeoutError):
            [reply] = await asyncio.wait_for(answer.get(), SHARD_SECONDS)
            if not isinstance(reply, ErrorReply):
                return self._take_answer(number, asks_again=reply == ASK_AGAIN)
        return self._may_leave_out(number, revision)

    async def _check_this_shard(self, revision: int) -> bool:
        others = [name for name in self._members.configuration.members if name != self._members.name]
        asking = [self._check_member(name, revision) for name in others if self._peers.liveness.is_up(name)]
        return all(await asyncio.gather(self._check_this_node(revision), *asking))

    async def _check_member(self, name: str, revision: int) -> bool:
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                answer = await self._peers.peers.inspect(name, TOPIC, ANSWER_SECONDS, revision.to_bytes(8))
        except grpc.aio.AioRpcError, OSError:
            return self._may_leave_out(name, revision)
        return self._take_answer(name, asks_again=answer == ASK_AGAIN)

    def _take_answer(self, who: str | int, *, asks_again: bool) -> bool:
        """Remember whether a member or a shard has writes left; return whether it is done."""
        if asks_again:
            self._with_writes.add(who)
        else:
            self._with_writes.discard(who)
        return not asks_again

    def _may_leave_out(self, who: str | int, revision: int) -> bool:
        """Return whether a silent member or shard is not waited for."""
        # Without a revision, it has just answered a CLIENT command. While writes are slowed, it may only be slow.
        return revision > 0 and who not in self._with_writes and not self._status.slows_writes

    async def _asked(self, revision: bytes) -> bytes:
        return b"" if await self._check_this_node(int.from_bytes(revision[:8])) else ASK_AGAIN

    async def _check_this_node(self, revision: int) -> bool:
        """Wait a short time for a revision and then for the earlier writes; return False if more time would help."""
        status, earlier_writes = self._status, self._earlier_writes
        have_ended = asyncio.Event()
        with suppress(TimeoutError):
            async with asyncio.timeout(WRITES_SECONDS if status.slows_writes else MEMBER_SECONDS):
                await self._applied(revision)
                earlier_writes.then(lambda _have_ended: have_ended.set())
                await asyncio.wait_for(have_ended.wait(), WRITES_SECONDS)
        if self._node.permissions.revision >= revision:
            return not earlier_writes.is_pending
        # While writes are slowed, a node that still serves clients has a short backlog. Any other may stay behind.
        return not status.slows_writes or status.is_cut_off

    async def _applied(self, revision: int) -> None:
        permissions, changed = self._node.permissions, asyncio.Event()
        permissions.on_revision[changed.set] = None
        try:
            while permissions.revision < revision:
                await changed.wait()
                changed.clear()
        finally:
            del permissions.on_revision[changed.set]

"""Carries CLIENT commands and CONFIG SET to this shard's other members, and runs theirs (node/commands/other_nodes).

Guarantees: a member that is down is left out. One that does not answer delays the replies by MEMBER_SECONDS. Only the
commands that a node passes on run for a peer, and only on this node.
Leaves to the caller: checking the permissions of the user. The peer port has checked who the peer is.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

import grpc
from msgspec import DecodeError, msgpack

from kvservice.cluster.members import Members
from kvservice.cluster.peer_plane import PeerPlane
from kvservice.dispatch.forwarding.replies_for_peers import encode_for_peer
from kvservice.errors import RequestError
from kvservice.node.commands.other_nodes import MEMBER_SECONDS, no_answer
from kvservice.node.setting_overrides import NEVER_STORED
from kvservice.protocol.reply import ErrorReply, Pending, Reply
from kvservice.protocol.reply_codec import RepliesDamaged, decode_replies
from kvservice.protocol.table import Args

TOPIC: Final = "clients"
SUBCOMMANDS: Final = frozenset({b"LIST", b"KILL", b"UNBLOCK", b"PAUSE", b"UNPAUSE"})
REQUESTS_MAX: Final = 16
"""Requests in flight to one member. Each takes a connection of its own."""


class ClientRequests:
    """Implements ``OtherMembers.ask``, and answers the same request from other members."""

    def __init__(self, members: Members, peers: PeerPlane, run: Callable[[Args], Pending]) -> None:
        # run: runs a command on this node only.
        self._run_here = run
        self._members = members
        self._peers = peers
        self._turns: dict[str, asyncio.Semaphore] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        peers.servicer.topics[TOPIC] = self._asked

    def ask(self, args: Args, includes_self: bool, answered: Callable[[list[Reply]], None]) -> None:
        """Run a command on the members that are up, and pass on all their replies."""
        members, is_up = self._members, self._peers.liveness.is_up
        others = [name for name in members.configuration.members if name != members.name and is_up(name)]
        self._turns = {name: self._turns.get(name) or asyncio.Semaphore(REQUESTS_MAX) for name in others}
        asking = [self._ask(name, args, turn) for name, turn in self._turns.items()]

        async def gather() -> None:
            found = await asyncio.gather(*asking, *([self._run(args)] if includes_self else []))
            answered([reply for replies in found for reply in replies])

        task = asyncio.create_task(gather())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _ask(self, name: str, args: Args, turn: asyncio.Semaphore) -> list[Reply]:
        request = msgpack.encode([*map(bytes, args)])
        try:
            async with asyncio.timeout(MEMBER_SECONDS), turn:
                return decode_replies(await self._peers.peers.inspect(name, TOPIC, MEMBER_SECONDS, request))
        except grpc.aio.AioRpcError, OSError, RepliesDamaged:
            return [no_answer(f"node {name}")]

    async def _asked(self, request: bytes) -> bytes:
        try:
            args = msgpack.decode(request, type=list[bytes])
        except DecodeError:
            args = []
        return encode_for_peer(await self._run(args), "")

    async def _run(self, args: Args) -> list[Reply]:
        if not _runs_for_peer(args):
            return [ErrorReply(RequestError("this command does not run for another node"))]
        reply: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
        pending = self._run_here(args)
        pending.then(lambda found: None if reply.done() else reply.set_result(found))
        return [await reply]


def _runs_for_peer(args: Args) -> bool:
    if args[:2] == [b"CONFIG", b"SET"]:
        return NEVER_STORED.issuperset(name.decode("latin-1") for name in args[2::2])
    return len(args) > 1 and args[0].upper() == b"CLIENT" and args[1].upper() in SUBCOMMANDS

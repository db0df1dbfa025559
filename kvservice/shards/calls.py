"""Runs commands on any shard, as the node's internal client does on its own.

Guarantees: each call is answered exactly once, with a reply for each command. ShardUnreachable means that nothing was
sent. If the link ends after that, the outcome is unknown.
Leaves to the caller: checking the permissions of the user on whose behalf it asks, and retrying.
"""

from __future__ import annotations

from functools import partial

from msgspec import msgpack

from kvservice.dispatch.forwarding.replies_for_peers import encode_for_peer
from kvservice.dispatch.internal_client import InternalClient, OnReplies
from kvservice.errors import OutcomeUnknownError, ShardUnreachable
from kvservice.node.shard_map import ShardMap
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.reply_codec import decode_replies
from kvservice.protocol.table import Args
from kvservice.settings.config import Config
from kvservice.shards.link import ANSWER, CALL, Link
from kvservice.shards.links import Links
from kvservice.state_machine.machine import Machine

_decode_call = msgpack.Decoder(tuple[int, int, list[list[bytes]]]).decode
_decode_answer = msgpack.Decoder(tuple[int, bytes]).decode


class Calls:
    """The calls of this node to other shards, and theirs to this one."""

    def __init__(
        self, config: Config, machine: Machine, shard_map: ShardMap, client: InternalClient, links: Links
    ) -> None:
        self._config = config
        self._machine = machine
        self._shard_map = shard_map
        self._client = client
        self._links = links
        self._last_number = 0
        self._waiting: dict[Link, dict[int, tuple[int, OnReplies]]] = {}
        """By link and number of the call: how many commands it has, and its callback."""
        links.on(CALL, self._called)
        links.on(ANSWER, self._answered)

    def ask(self, shard: int, db: int, commands: list[Args], answered: OnReplies) -> None:
        """Submit commands to a shard, and call ``answered`` once with all their replies, possibly at once."""
        if shard == self._config.shard:
            self._client.ask(db, commands, answered)
            return
        link = self._links.to(shard)
        if link is None:
            problem = self._shard_map.problems.get(shard, "there is no link to it")
            answered([ErrorReply(ShardUnreachable(f"shard {shard} cannot be reached: {problem}"))] * len(commands))
            return
        if link not in self._waiting:
            self._waiting[link] = {}
            link.on_closed.append(partial(self._closed, link))
        self._last_number += 1
        self._waiting[link][self._last_number] = len(commands), answered
        link.send(CALL, msgpack.encode((self._last_number, db, commands)))

    def _answered(self, link: Link, payload: bytes) -> None:
        number, encoded = _decode_answer(payload)
        replies, waiting = decode_replies(encoded), self._waiting.get(link, {})
        if number not in waiting or waiting[number][0] != len(replies):
            raise ValueError(f"{len(replies)} replies do not match call {number}")
        waiting.pop(number)[1](replies)

    def _closed(self, link: Link) -> None:
        text = f"the link to shard {link.shard} has ended; the command may or may not have been applied"
        for count, answered in self._waiting.pop(link).values():
            answered([ErrorReply(OutcomeUnknownError(text))] * count)

    def _called(self, link: Link, payload: bytes) -> None:
        number, db, commands = _decode_call(payload)
        if not commands or not all(commands):
            raise ValueError("a call or its command is empty")

        def answer(replies: list[Reply]) -> None:
            link.send(ANSWER, msgpack.encode((number, encode_for_peer(replies, link.name))))

        if 0 <= db < len(self._machine.databases):
            self._client.ask(db, [*commands], answer)
        else:
            refusal = ShardUnreachable(f"shard {self._config.shard} has no database {db}")
            answer([ErrorReply(refusal)] * len(commands))

"""Carries the messages of PUBLISH to the subscribers of other shards.

Every node applies its shard's PUBLISH, and sends the message to the nodes that have dialed it. Each node of another
shard has dialed one node of this one, and so hears the message once. A node that skips entries to install a
snapshot sends an empty list, and the nodes that hear it disconnect their subscribers.

Guarantees: at most once, and in the order of the publisher's shard. A node that changes its link to one that is behind
drops what it has heard already. Messages are lost while a link is down, or has too much queued.
"""

from __future__ import annotations

from typing import Final

from msgspec import msgpack

from kvservice.dispatch.clients.pubsub import PubSub
from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.node.shard_map import ShardMap
from kvservice.shards.link import PUBLISHED, Link
from kvservice.shards.links import Links
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.subscriptions import CHANNEL

QUEUED_BYTES_MAX: Final = 32 * 1024 * 1024

Message = tuple[int, int, bytes, bytes]
"""The index of the entry, the message's number in it, the channel and the text."""

_decode = msgpack.Decoder(list[Message]).decode


class Publishing:
    """Both directions of the messages of one node."""

    def __init__(
        self, machine: Machine, shard_map: ShardMap, status: ReplicaStatus, timers: Timers, links: Links, pubsub: PubSub
    ) -> None:
        self._pubsub = pubsub
        self._timers = timers
        self._context = machine.context
        self._map = shard_map
        self._links = links
        self._index = self._count = 0
        self._unsent: list[Message] = []
        self._heard: dict[int, tuple[str, int, int]] = {}
        """By shard: its cluster id, and the place of its last message."""
        links.on(PUBLISHED, self._received)
        self._map.on_change.append(self._follow_plan)
        status.on_entries_skipped.append(self._entries_skipped)
        self._follow_plan()

    def _follow_plan(self) -> None:
        self._context.on_published = None if self._map.plan is None else self._published

    def _published(self, channel: bytes, text: bytes) -> None:
        index = self._context.index
        self._index, self._count = index, self._count + 1 if index == self._index else 1
        if self._links.is_running:
            if not self._unsent:
                self._timers.soon(self._send)
            self._unsent.append((index, self._count, channel, text))

    def _send(self) -> None:
        messages, self._unsent = self._unsent, []
        if links := [link for link in self._links.inbound if link.queued_bytes <= QUEUED_BYTES_MAX]:
            payload = msgpack.encode(messages)
            for link in links:
                link.send(PUBLISHED, payload)

    def _entries_skipped(self) -> None:
        for link in [*self._links.inbound]:
            link.send(PUBLISHED, msgpack.encode([]))

    def _received(self, link: Link, payload: bytes) -> None:
        if not (messages := _decode(payload)):
            self._pubsub.other_shard_skipped()
        for index, count, channel, text in messages:
            last = self._heard.get(link.shard)
            if last is None or last[0] != link.cluster_id or last[1:] < (index, count):
                self._heard[link.shard] = link.cluster_id, index, count
                self._context.publish(CHANNEL, channel, text)

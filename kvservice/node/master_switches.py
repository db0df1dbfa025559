"""Publishes ``+switch-master`` when the leader changes, for clients of Redis Sentinel.

Each node tells its own subscribers what it sees itself, without the log: the message is about a change of leader, and
has to arrive once on each connection.

Guarantees: one message for each change of the leader's address; none for the first leader that a node learns of.
A program that subscribes to a pattern such as ``*`` gets none, unless it is a Sentinel client.
Leaves to the caller: calling ``check`` when the leader changes, and regularly, since an address may be announced late.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from kvservice.node.cluster_shape import endpoint_of, seen_by
from kvservice.node.components import MemberView
from kvservice.node.this_node import ThisNode
from kvservice.protocol.session import Session

CHANNEL: Final = b"+switch-master"
REDIRECTING_CHANNELS: Final = (CHANNEL, b"+reboot")
"""Libraries connect to the address in such a message and send it their password, so no client may forge one."""

MessageFor = Callable[[Session, bytes], bytes | None]
"""Returns the message for a subscriber and the channel or pattern that it has subscribed to; None if it gets none."""


class MasterSwitches:
    """The leader's addresses, as this node has last seen them."""

    def __init__(self, node: ThisNode, announce: Callable[[bytes, MessageFor], None]) -> None:
        # announce: sends messages on a channel to this node's subscribers.
        self._node = node
        self._announce = announce
        self._masters: dict[bool, MemberView] = {}
        """For clients with TLS and without."""
        self._checked: object = None
        """The leader and the members at the last check."""

    def check(self) -> None:
        """Publish the message if the leader has another address than before."""
        leader_id, members = self._node.consensus.leader_id, [*self._node.group.members()]
        before, self._checked = self._checked, (leader_id, members)
        leader = next((member for member in members if member.name == leader_id), None)
        if self._checked == before or leader is None:
            return
        old = self._masters.copy()
        for is_tls, address in ((False, leader.resp_address), (True, leader.resp_tls_address)):
            if address:
                self._masters[is_tls] = leader
        self._announce(CHANNEL, partial(self._message, old))

    def _message(self, old: dict[bool, MemberView], session: Session, subscription: bytes) -> bytes | None:
        is_wanted = session.is_sentinel or session.has_asked_sentinel or CHANNEL.lstrip(b"+") in subscription
        if not is_wanted or session.is_tls not in old:
            return None
        node = self._node
        before, now = (
            endpoint_of(seen_by(node, session, masters[session.is_tls]).resp_address)
            for masters in (old, self._masters)
        )
        text = f"{node.config.sentinel_master_name} {before.host} {before.port} {now.host} {now.port}"
        return None if before == now else text.encode()

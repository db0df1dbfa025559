"""Publishes ``+switch-master`` when the leader changes, for clients of Redis Sentinel.

Each node tells its own subscribers what it sees itself, without the log: the message is about a change of leader, and
has to arrive once on each connection.

Guarantees: one message for each change of the leader's address; none for the first leader that a node learns of.
Leaves to the caller: calling ``check`` when the leader changes, and regularly, since an address may be announced late.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.node.cluster_shape import Endpoint, endpoint_of, known_shape
from kvservice.node.this_node import ThisNode

CHANNEL: Final = b"+switch-master"
REDIRECTING_CHANNELS: Final = (CHANNEL, b"+reboot")
"""Libraries connect to the address in such a message and send it their password, so no client may forge one."""


class MasterSwitches:
    """The leader's addresses, as this node has last seen them."""

    def __init__(self, node: ThisNode, announce: Callable[[bytes, bytes, bool], None]) -> None:
        # announce: sends a message on a channel to the subscribers that use TLS, or to the others.
        self._node = node
        self._announce = announce
        self._masters: dict[bool, Endpoint] = {}
        """For clients with TLS and without."""
        self._checked: object = None
        """The leader and the members at the last check."""

    def check(self) -> None:
        """Publish the message if the leader has another address than before."""
        before, self._checked = self._checked, (self._node.consensus.leader_id, [*self._node.group.members()])
        if self._checked == before:
            return
        for is_tls in (False, True):
            if (shape := known_shape(self._node, is_tls=is_tls)) is None:
                continue
            new = endpoint_of(shape.master.resp_address)
            old, self._masters[is_tls] = self._masters.get(is_tls, new), new
            if old != new:
                name = self._node.config.sentinel_master_name
                self._announce(CHANNEL, f"{name} {old.host} {old.port} {new.host} {new.port}".encode(), is_tls)

"""Groups outgoing Raft messages by peer.

Guarantees: messages to one peer keep their order, and those of one call are sent together.
Leaves to the caller: holding back votes and acknowledgements until they are durable (replication/node).
"""

from __future__ import annotations

from replication.core.messages import InstallSnapshot, Message
from replication.ports import CrashPoint, Transport

Addressed = tuple[str, Message]


class Outbox:
    """Sends the messages of a Ready."""

    __slots__ = ("_crash_point", "_transport")

    def __init__(self, transport: Transport, crash_point: CrashPoint) -> None:
        self._transport = transport
        self._crash_point = crash_point

    def send(self, messages: list[Addressed]) -> None:
        """Send messages that promise nothing."""
        self._crash_point("sending")
        self._group_and_send(messages, 0)
        self._crash_point("sent")

    def promise(self, promises: list[Addressed], term: int) -> None:
        """Send messages that waited for the disk. Those of a term before ``term`` are obsolete and dropped."""
        self._crash_point("promising")
        self._group_and_send(promises, term)
        self._crash_point("promised")

    def _group_and_send(self, messages: list[Addressed], term_min: int) -> None:
        by_peer: dict[str, list[Message]] = {}
        for peer, message in messages:
            if message.term < term_min:
                continue
            if type(message) is InstallSnapshot:
                self._transport.send_snapshot(peer, message)
            elif peer in by_peer:
                by_peer[peer].append(message)
            else:
                by_peer[peer] = [message]
        for peer, group in by_peer.items():
            self._transport.send(peer, group)

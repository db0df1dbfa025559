"""One stream between two nodes of different shards. Each message is a byte for its topic, and a payload.

Topics 0 to 15 are listed here; 16 to 31 are the relay's. An unknown topic is ignored, so that versions can add some.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from kvservice.shards.transport import Stream

GREETING, REFUSAL, PING, REPORT, CLAIMS, PLAN, CALL, ANSWER, PUBLISHED, REPLACED = range(10)
UNNUMBERED: Final = -1


class Greeting(msgspec.Struct, frozen=True):
    """The first message in each direction."""

    number: int
    cluster_id: str
    name: str
    expected_number: int = UNNUMBERED
    expected_cluster_id: str = ""
    """Whom the dialer looks for. The id is empty only for shard 0, from a shard that has no plan yet."""
    addresses: tuple[str, ...] = ()
    """From a leader that dials: the peer addresses under which its shard may be registered."""
    leader_address: str = ""
    """From a follower that was dialed: the peer address of its leader."""


class Link:
    """A stream, and who is at its other end. It is open from the end of the greetings until it closes."""

    def __init__(
        self, on_message: Callable[[Link, int, bytes], None], on_ended: Callable[[Link, str], None], *, is_inbound: bool
    ) -> None:
        self._on_message = on_message
        self._on_ended = on_ended
        self.is_inbound = is_inbound
        self.stream: Stream
        self.shard = UNNUMBERED
        self.cluster_id = self.name = ""
        self.is_open = self.is_closed = False
        self.knows_this_shard = not is_inbound
        """Of an open link: whether the plan at its other end has this shard's cluster id."""
        self.on_closed: list[Callable[[], None]] = []
        self.silent_ticks = 0
        """Silence is counted in ticks, and not in time, so that a stall of this process does not count."""
        self.busy_ticks = 0
        """How much of that silence had passed when the other node was last found alive, with a blocked event loop."""
        self.useless_ticks: int | None = None
        """For how long the other node has had no leader or has not served; None while it does."""

    @property
    def queued_bytes(self) -> int:
        """The size of the messages that wait to be sent."""
        return self.stream.queued_bytes

    def send(self, topic: int, payload: bytes = b"") -> None:
        """Queue a message; do nothing on a closed link."""
        if not self.is_closed:
            self.stream.send(bytes([topic]) + payload)

    def close(self, reason: str) -> None:
        """End the link, and call ``on_closed``."""
        if not self.is_closed:
            self.stream.close()
            self.ended(reason)

    def received(self, message: bytes) -> None:
        """Handle a message. One that its handler cannot decode ends the link."""
        self.silent_ticks = self.busy_ticks = 0
        if self.is_closed or not message:
            return
        try:
            self._on_message(self, message[0], message[1:])
        except (ValueError, msgspec.DecodeError) as error:
            self.close(f"a message of topic {message[0]} is invalid: {error}")

    def note_busy(self) -> None:
        """Record that the other node is alive, but too busy to send."""
        self.busy_ticks = self.silent_ticks

    def ended(self, reason: str) -> None:
        """Handle the end of the stream."""
        if self.is_closed:
            return
        self.is_open, self.is_closed = False, True
        self._on_ended(self, reason)
        listeners, self.on_closed = self.on_closed, []
        for listener in listeners:
            listener()

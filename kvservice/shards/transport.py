"""The streams between nodes of different shards, as the server and the simulator provide them.

A stream delivers whole messages in order. Nothing is lost except by its end.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol


class Stream(Protocol):
    """One end of a stream. No method blocks, or calls the receiver."""

    @property
    def queued_bytes(self) -> int:
        """The size of the messages that wait to be sent."""

    def send(self, message: bytes) -> None:
        """Queue a message, also before the stream is connected."""

    def probe(self, on_busy: Callable[[], None]) -> None:
        """Find out why a dialed node is silent, and call back repeatedly while its event loop is blocked."""

    def close(self) -> None:
        """End the stream. Queued messages may be dropped, and the receiver is not called again."""


class Receiver(Protocol):
    """Takes what arrives at one end of a stream."""

    def received(self, message: bytes) -> None:
        """Handle the next message."""

    def ended(self, reason: str) -> None:
        """Handle the end of the stream, or the failure to connect it."""


class Transport(Protocol):
    """Opens streams. The other node passes its end to ``Links.accept``."""

    def dial(self, address: str, receiver: Receiver) -> Stream:
        """Begin to connect to a peer address."""

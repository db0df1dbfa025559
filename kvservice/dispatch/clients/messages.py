# cython: nonecheck=True, annotation_typing=False
"""The Pub/Sub messages that wait for the end of their entry, and their encoding.

Guarantees: messages leave in the order in which they were published. With no subscribers, one costs a lookup.
Leaves to the caller: keeping the subscribers up to date, and writing to them (dispatch/clients/pubsub).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from kvservice.protocol.name_indexes import PatternIndex
from kvservice.protocol.session import Session
from kvservice.state_machine.tables.subscriptions import CHANNEL, SHARD

HEADS: Final = {CHANNEL: b"3\r\n$7\r\nmessage\r\n", SHARD: b"3\r\n$8\r\nsmessage\r\n"}
PATTERN_HEAD: Final = b"4\r\n$8\r\npmessage\r\n"
"""A message is encoded without its first byte, which depends on the subscriber's protocol."""
HEADERS: Final = tuple(b"$%d\r\n" % size for size in range(1024))


class Messages:
    """The messages for the subscribers of one node."""

    def __init__(
        self,
        subscribers: dict[bytes, dict[Session, None]],
        patterns: PatternIndex[dict[Session, None]],
        reserved: dict[bytes, bytes],
        send: Callable[[Iterable[Session], list[bytes]], None],
        call_soon: Callable[[Callable[[], None]], object],
    ) -> None:
        # The first three are those of ``PubSub``, which changes them in place.
        self._subscribers = subscribers
        self._patterns = patterns
        self._reserved = reserved
        self._send = send
        self._call_soon = call_soon
        self._queued: list[tuple[bytes, bytes, bytes]] = []

    def publish(self, kind: bytes, channel: bytes, message: bytes) -> None:
        """Queue a message if this node has a subscriber for it. ``kind`` is CHANNEL or SHARD. Hot path."""
        if kind + channel not in self._subscribers and not self._matching(kind, channel):
            return
        if channel in self._reserved and kind == CHANNEL and self._reserved[channel] in message:
            return
        if not self._queued:
            # For an entry in which this node answers no client.
            self._call_soon(self.flush)
        self._queued.append((kind, channel, message))

    def _matching(self, kind: bytes, channel: bytes) -> Iterable[tuple[bytes, dict[Session, None]]]:
        return () if self._patterns.is_empty or kind != CHANNEL else self._patterns.matching_cached(channel)

    def flush(self) -> None:
        """Send the queued messages; consecutive ones for the same subscribers go together. Hot path."""
        if not self._queued:
            return
        queued, self._queued = self._queued, []
        last_kind = last_channel = None
        audiences: list[tuple[bytes, dict[Session, None]]] = []
        receivers: Iterable[Session] = ()
        encoded: list[bytes] = []
        for kind, channel, message in queued:
            if channel != last_channel or kind != last_kind:
                last_kind, last_channel, audiences = kind, channel, self._audiences(kind, channel)
            for head, subscribers in audiences:
                if subscribers is not receivers:
                    if encoded:
                        self._send(receivers, encoded)
                    receivers, encoded = subscribers, []
                encoded.append(_encoded_for(subscribers, head, message))
        if encoded:
            self._send(receivers, encoded)

    def _audiences(self, kind: bytes, channel: bytes) -> list[tuple[bytes, dict[Session, None]]]:
        """Return the subscribers of a channel and of each matching pattern, with their messages up to the payload."""
        subscribers = self._subscribers.get(kind + channel)
        audiences = [] if subscribers is None else [(_encoded_for(subscribers, HEADS[kind], channel), subscribers)]
        for pattern, subscribers in self._matching(kind, channel):
            head = _encoded_for(subscribers, PATTERN_HEAD, pattern)
            audiences.append((_encoded_for(subscribers, head, channel), subscribers))
        return audiences


def _encoded_for(subscribers: Iterable[Session], head: bytes, text: bytes) -> bytes:
    """Do what ``with_string`` does. If that fails, as for lack of memory, close those who would miss the message."""
    try:
        return with_string(head, text)
    except Exception as error:
        for session in tuple(subscribers):
            session.reply_failed(error)
        return b""


def with_string(head: bytes, text: bytes) -> bytes:
    """Return some RESP with a bulk string appended."""
    size = len(text)
    return b"".join((head, HEADERS[size] if size < len(HEADERS) else b"$%d\r\n" % size, text, b"\r\n"))

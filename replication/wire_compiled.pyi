from collections.abc import Sequence

from replication.core.messages import Message

def encode(messages: Sequence[Message], bytes_max: int = ...) -> bytes | None:
    """Return what ``wire.encode_request`` does for appends, heartbeats and their replies; None for other messages.

    It also returns None if the request may be longer than ``bytes_max``.
    """

def decode(content: bytes) -> list[Message] | None:
    """Return the messages of a request that has only those, no digest, and is no piece; None for any other."""

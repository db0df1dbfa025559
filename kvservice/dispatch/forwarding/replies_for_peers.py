"""Encodes the replies that another node passes on to its client.

Guarantees: no reply raises an exception. The callers hold the calls of many clients, or are applying an entry, so an
exception would end the node. And the other node would then send the same call to the next leader.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvservice.errors import OutcomeUnknownError
from kvservice.observability.logs import Event, Log
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.reply_codec import encode_replies

log = Log("forwarding")


class ReplyTooLong(OutcomeUnknownError):  # noqa: N818 - named as the rest of the tree
    """The command ran, and its reply does not fit into a message or into the memory for client buffers."""

    grpc_status = "RESOURCE_EXHAUSTED"
    reason = "REPLY_TOO_LARGE"
    default_text = (
        "the command was executed, but its reply is too long to be passed on by this node "
        "(output-buffer-bytes-max, process-memory-max); ask for less, or ask the leader"
    )


TOO_LONG: Final = ErrorReply(ReplyTooLong())
NOT_ENCODED: Final = ErrorReply(ReplyTooLong("the command was executed, but its reply could not be passed on"))


def encode_for_peer(replies: Sequence[Reply], peer: str) -> bytes:
    """Encode replies. If that fails, each becomes an error which says that its command was executed."""
    try:
        return encode_replies(replies)
    except Exception as error:
        log.error(Event.REPLY_FAILED, address=peer, error=repr(error), exc_info=error)
        return encode_replies([NOT_ENCODED] * len(replies))

"""Encodes the replies that another node passes on to its client.

Guarantees: no reply raises an exception. The callers hold the calls of many clients, or are applying an entry, so an
exception would end the node. And the other node would then send the same call to the next leader.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvservice.errors import NoMemoryForReply, ReplyTooLarge
from kvservice.node.reply_memory import MEASURED_EVERY_BYTES, ReplyMemory
from kvservice.observability.logs import Event, Log
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.reply_codec import encode_replies
from kvservice.protocol.reply_size import size_of
from kvservice.state_machine.reply_budget import DROPPED

SHORT_BYTES_MAX: Final = 256
NOT_ENCODED: Final = ErrorReply(ReplyTooLarge("the command was executed, but its reply could not be passed on"))

log = Log("forwarding")


def affordable(replies: list[Reply], memory: ReplyMemory, copies: int, *, has_written: bool) -> list[Reply]:
    """Return replies that are about to be encoded, with errors in place of the long ones if memory is lacking.

    They share their values with the keyspace, whereas each copy of their encoding takes its whole size.
    """
    if (size_bytes := copies * size_of(replies)) <= MEASURED_EVERY_BYTES:
        return replies
    if has_written:
        return without_long(replies, DROPPED) if memory.would_die(0, size_bytes) else replies
    return replies if memory.has_room(0, size_bytes) else without_long(replies, ErrorReply(NoMemoryForReply()))


def without_long(replies: list[Reply], error: ErrorReply = DROPPED) -> list[Reply]:
    """Return the replies with an error in place of each that is longer than that."""
    return [reply if size_of(reply) <= SHORT_BYTES_MAX else error for reply in replies]


def encode_for_peer(replies: Sequence[Reply], peer: str) -> bytes:
    """Encode replies. If that fails, each becomes an error which says that its command was executed."""
    try:
        return encode_replies(replies)
    except Exception as error:
        log.error(Event.REPLY_FAILED, address=peer, error=repr(error), exc_info=error)
        return encode_replies([NOT_ENCODED] * len(replies))

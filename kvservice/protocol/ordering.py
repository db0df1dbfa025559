"""What stops an *ordered* session, whose applied commands must be a prefix of those that it has sent.

A client sends a command again after a temporary failure, so a later command that ran meanwhile would overtake it.
Whoever gives a command such an error calls ``Session.note_failure``, and whoever is about to pass a later command on
refuses it:

    where the later command is                      who refuses it
    not admitted yet, also on the leader or owner   dispatch/admission/admitter
    waiting for a leader, or returned by one        dispatch/forwarding/forwarder
    on its way to the leader, as a call             dispatch/forwarding/forwarded
    on its way to the leader, in a batch            nobody: it shares the fate of the batches before it
    queued behind a script                          dispatch/scripts/runs
    waiting to be sent to a shard again             shards/relay

Leaves to the caller: reporting a later write that has run all the same, as on another shard (grpc/pipeline_order).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvservice.errors import NoRoomForRetries, NotAppliedError, OutcomeUnknownError, OutOfMemory, RedanError
from kvservice.protocol.reply import ErrorReply, Reply

FINAL_REASONS: Final = frozenset(
    ("NO_ROOM_FOR_RETRIES", "OUT_OF_MEMORY", "OUT_OF_ORDER", "REPLY_NOT_KEPT", "REPLY_TOO_LARGE", "WRITE_REPLY_DROPPED")
)
"""A retry fails in the same way, or the log has decided the command in its place. A reason survives forwarding, unlike
a class. Only a leader of 0.7.0 gives the last one."""


def stops_session(error: RedanError) -> bool:
    """Return whether an error is temporary, or leaves it open for ever whether the command has run."""
    return isinstance(error, (NotAppliedError, OutcomeUnknownError)) and error.reason not in FINAL_REASONS


def as_final(reply: Reply) -> Reply:
    """Return a reply for an ordered client, which must not retry a write that the log has refused in its place."""
    if type(reply) is ErrorReply and reply.cause.reason == NoRoomForRetries.reason:
        return ErrorReply(OutOfMemory(reply.cause.text))
    return reply


def has_failed(reply: Reply) -> bool:
    """Return whether a reply is an error that stops an ordered session."""
    return type(reply) is ErrorReply and stops_session(reply.cause)


def has_failure(replies: Sequence[Reply]) -> bool:
    """Return whether any reply is such an error. Without errors, this makes no call for each reply."""
    return ErrorReply in map(type, replies) and any(map(has_failed, replies))

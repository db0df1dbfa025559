"""The errors of replies that cannot be sent as protobuf, and the message for the error of one command.

Leaves to the caller: what a command's error means for the call as a whole (grpc/status), and all other replies
(grpc/responses).
Reference: redan.kv.v1.Value.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvservice.errors import OutcomeUnknownError, RedanError, RequestError
from kvservice.grpc.status import code_of, outcome_of, prefix_of, text_of
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.reply_size import size_of
from kvservice.protocol.table import Args, CommandTable
from redan.kv.v1 import kv_pb2

LEVELS_MAX: Final = 100
"""Protobuf libraries refuse messages that are nested deeper. An array takes two levels, and a map three."""

HEADER_BYTES: Final = 512
"""Space reserved in a response for the fields other than the values."""
ERROR_BYTES: Final = 512
"""More than a ReplyTooLarge takes in a response."""

UNREAD: Final = "too many answers have not been read (output-buffer-bytes-max)"


class ReplyTooLarge(OutcomeUnknownError):  # noqa: N818 - named like the other errors
    """The command ran, and its reply does not fit into a message."""

    grpc_status = "RESOURCE_EXHAUSTED"
    reason = "REPLY_TOO_LARGE"

    def __init__(self, reply_bytes: int, limit_bytes: int) -> None:
        super().__init__(
            f"the command was executed, but its reply of {reply_bytes} bytes does not fit into a message of "
            f"{limit_bytes} bytes (grpc-max-message-bytes)"
        )


class ReplyDropped(ReplyTooLarge):
    """The command ran, and its reply does not fit beside those that the client has not read."""

    def __init__(self) -> None:
        OutcomeUnknownError.__init__(self, f"the command was executed, but {UNREAD}")


class ReplyTooDeep(ReplyTooLarge):
    """The script ran, and its reply is nested too deeply for protobuf."""

    def __init__(self) -> None:
        arrays, maps = (LEVELS_MAX - 2) // 2, (LEVELS_MAX - 2) // 3
        text = (
            f"the command was executed, but its reply is nested deeper than gRPC allows: {arrays} arrays or {maps} maps"
        )
        OutcomeUnknownError.__init__(self, text)


def with_room_for_writes(
    table: CommandTable,
    commands: Sequence[Args],
    replies: list[Reply],
    limit_bytes: int,
    error: RedanError | None = None,
) -> list[Reply]:
    """Return the replies for one response, with errors in place of the reads that leave no room for those of writes.

    A read can be repeated, but the reply of a pop is the only copy of what it has removed.
    """
    sizes = [*map(size_of, replies)]
    if sum(sizes) <= limit_bytes - HEADER_BYTES:
        return replies
    are_reads = [_only_reads(table, args) for args in commands]
    if all(are_reads):
        return replies
    # A reply that no response could hold becomes an error anyway.
    are_optional = [is_read or size > limit_bytes for is_read, size in zip(are_reads, sizes, strict=True)]
    reserved = [min(size, ERROR_BYTES) if is_so else size for is_so, size in zip(are_optional, sizes, strict=True)]
    room_bytes = max(0, limit_bytes - HEADER_BYTES - sum(reserved))
    fitting = replies[:]
    for at, size in enumerate(sizes):
        if size - reserved[at] > room_bytes:
            fitting[at] = ErrorReply(error or ReplyTooLarge(size, limit_bytes))
        else:
            room_bytes -= size - reserved[at]
    return fitting


def _only_reads(table: CommandTable, args: Args) -> bool:
    try:
        spec = table.spec_for(args)
    except RequestError:
        return True
    return not spec.is_write


def to_error(error: RedanError) -> kv_pb2.CommandError:
    """Convert the error of a single command within a batch."""
    return kv_pb2.CommandError(
        code=code_of(error).value[0],
        reason=error.reason,
        outcome=outcome_of(error),
        prefix=prefix_of(error),
        message=text_of(error),
    )

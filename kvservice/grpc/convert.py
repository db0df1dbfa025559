"""The errors of replies that cannot be sent as protobuf, and the message for the error of one command.

Leaves to the caller: what a command's error means for the call as a whole (grpc/status), and all other replies
(grpc/responses).
Reference: redan.kv.v1.Value.
"""

from __future__ import annotations

from typing import Final

from kvservice.errors import RedanError, ReplyTooLarge
from kvservice.grpc.status import code_of, outcome_of, prefix_of, text_of
from redan.kv.v1 import kv_pb2

LEVELS_MAX: Final = 100
"""Protobuf libraries refuse messages that are nested deeper. An array takes two levels, and a map three."""

HEADER_BYTES: Final = 512
"""Space reserved in a response for the fields other than the values."""

UNREAD: Final = "too many answers have not been read (output-buffer-bytes-max)"


def too_large(reply_bytes: int, limit_bytes: int) -> ReplyTooLarge:
    """Return the error for a call that only reads, and whose reply does not fit into a message."""
    return ReplyTooLarge(
        f"the command was executed, but its reply of {reply_bytes} bytes does not fit into a message of "
        f"{limit_bytes} bytes (grpc-max-message-bytes)"
    )


class ReplyTooDeep(ReplyTooLarge):
    """The script ran, and its reply is nested too deeply for protobuf."""

    def __init__(self) -> None:
        arrays, maps = (LEVELS_MAX - 2) // 2, (LEVELS_MAX - 2) // 3
        text = (
            f"the command was executed, but its reply is nested deeper than gRPC allows: {arrays} arrays or {maps} maps"
        )
        super().__init__(text)


def to_error(error: RedanError) -> kv_pb2.CommandError:
    """Convert the error of a single command within a batch."""
    return kv_pb2.CommandError(
        code=code_of(error).value[0],
        reason=error.reason,
        outcome=outcome_of(error),
        prefix=prefix_of(error),
        message=text_of(error),
    )

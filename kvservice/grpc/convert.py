"""The errors of replies that cannot be sent as protobuf, and the message for the error of one command.

Leaves to the caller: what a command's error means for the call as a whole (grpc/status), and all other replies
(grpc/responses).
Reference: redan.kv.v1.Value.
"""

from __future__ import annotations

from typing import Final

from kvservice.errors import OutcomeUnknownError, RedanError
from kvservice.grpc.status import code_of, outcome_of, prefix_of, text_of
from redan.kv.v1 import kv_pb2

LEVELS_MAX: Final = 100
"""Protobuf libraries refuse messages that are nested deeper. An array takes two levels, and a map three."""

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


def to_error(error: RedanError) -> kv_pb2.CommandError:
    """Convert the error of a single command within a batch."""
    return kv_pb2.CommandError(
        code=code_of(error).value[0],
        reason=error.reason,
        outcome=outcome_of(error),
        prefix=prefix_of(error),
        message=text_of(error),
    )

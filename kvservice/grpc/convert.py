"""Converts command replies to protobuf messages, with the generated classes.

Guarantees: every reply that protobuf libraries can decode is converted.
Leaves to the caller: what a command's error means for the call as a whole (grpc/status), and long replies and
batches, for which the generated classes are too slow (grpc/encoding).
Reference: redan.kv.v1.Value.
"""

from __future__ import annotations

from typing import Final

from kvservice.errors import OutcomeUnknownError, RedanError
from kvservice.grpc.status import code_of, outcome_of, prefix_of, text_of
from kvservice.keyspace.values import INT64_MAX, INT64_MIN
from kvservice.protocol.long_reply import ENCODED_LISTS
from kvservice.protocol.reply import (
    ByProtocol,
    ErrorReply,
    MapReply,
    NullArray,
    PairsReply,
    Reply,
    SetReply,
    Status,
    Verbatim,
)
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


def to_value(reply: Reply, level: int = 1) -> kv_pb2.Value:
    """Return any reply as a message, which will be nested ``level`` deep in a response. Raise ReplyTooDeep."""
    if level >= LEVELS_MAX:
        raise ReplyTooDeep
    if reply is None or isinstance(reply, NullArray):
        return kv_pb2.Value(null="NULL_VALUE")
    if type(reply) is bytes:
        return kv_pb2.Value(bulk=reply)
    if isinstance(reply, bool):
        return kv_pb2.Value(boolean=reply)
    if isinstance(reply, int):
        return kv_pb2.Value(integer=reply) if INT64_MIN <= reply <= INT64_MAX else kv_pb2.Value(bulk=b"%d" % reply)
    if isinstance(reply, float):
        return kv_pb2.Value(double=reply)
    if isinstance(reply, Status):
        return kv_pb2.Value(status=reply.text.decode("utf-8", "replace"))
    if isinstance(reply, ErrorReply):
        return kv_pb2.Value(error=to_error(reply.cause))
    if isinstance(reply, Verbatim):
        return kv_pb2.Value(verbatim=kv_pb2.Verbatim(format="txt", text=reply.text))
    if isinstance(reply, ByProtocol):
        return to_value(reply.resp3, level)
    if isinstance(reply, (dict, MapReply)):
        items = reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2], strict=True)
        pairs = [
            kv_pb2.MapEntry(key=to_value(key, level + 3), value=to_value(value, level + 3)) for key, value in items
        ]
        return kv_pb2.Value(map=kv_pb2.MapValue(entries=pairs))
    if not isinstance(reply, list) or isinstance(reply, ENCODED_LISTS):
        raise TypeError(f"{type(reply).__name__} cannot be converted to protobuf")
    if isinstance(reply, PairsReply):
        reply = reply.pairs()
    values = kv_pb2.ArrayValue(values=[to_value(item, level + 2) for item in reply])
    return kv_pb2.Value(set=values) if isinstance(reply, SetReply) else kv_pb2.Value(array=values)


def to_error(error: RedanError) -> kv_pb2.CommandError:
    """Convert the error of a single command within a batch."""
    return kv_pb2.CommandError(
        code=code_of(error).value[0],
        reason=error.reason,
        outcome=outcome_of(error),
        prefix=prefix_of(error),
        message=text_of(error),
    )

"""Builds the Value of a reply with protobuf's generated classes: the model for the compiled encoder."""

from __future__ import annotations

from kvservice.grpc.convert import LEVELS_MAX, ReplyTooDeep, to_error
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

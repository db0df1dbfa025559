"""The list calls of KVService, each translated to a Redis command.

Guarantees: the same as grpc/kv.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls).
Reference: redan/kv/v1/kv.proto.
"""

from __future__ import annotations

from typing import Final

from kvservice.grpc.backend import Backend
from kvservice.grpc.commands import (
    bytes_of,
    check_key,
    check_keys,
    check_not_empty,
    check_values,
    integer_of,
    known,
    list_of,
    succeeded,
)
from kvservice.grpc.session import Steps
from kvservice.grpc.steps import Caller, Fields
from kvservice.grpc.waits import seconds_of
from redan.kv.v1 import kv_pb2

INTO: Final = {
    kv_pb2.LIST_END_UNSPECIFIED: b"RIGHT",
    kv_pb2.LIST_END_HEAD: b"LEFT",
    kv_pb2.LIST_END_TAIL: b"RIGHT",
}
"""Redis's name for the list end to push to; the default is the tail."""
OUT_OF: Final = {**INTO, kv_pb2.LIST_END_UNSPECIFIED: b"LEFT"}
"""The same for the end to pop from; the default is the head."""


class ListCalls:
    """The calls of KVService whose names begin with List."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._config = backend.config

    def push(self, request: kv_pb2.ListPushRequest, caller: Caller) -> Steps[Fields]:
        """RPUSH, LPUSH, RPUSHX or LPUSHX."""
        key = check_key(request.key, "key", self._config)
        command = b"RPUSH" if known(INTO, request.end, "end") == b"RIGHT" else b"LPUSH"
        if request.if_present:
            command += b"X"
        args = [command, key, *check_values(request.values[:], "values", self._config)]
        length = integer_of((yield caller.once(request, args)))
        return {"length": length}

    def pop(self, request: kv_pb2.ListPopRequest, caller: Caller) -> Steps[Fields]:
        """LMPOP or BLMPOP."""
        keys = check_keys(request.keys[:], self._config)
        end = known(OUT_OF, request.end, "end")
        args = [b"%d" % len(keys), *keys, end, b"COUNT", b"%d" % (request.count or 1)]
        args = [b"BLMPOP", seconds_of(request.wait), *args] if request.HasField("wait") else [b"LMPOP", *args]
        popped = list_of((yield caller.once(request, args)))
        key, values = popped or (None, [])
        return {"key": key, "values": values}

    def move(self, request: kv_pb2.ListMoveRequest, caller: Caller) -> Steps[Fields]:
        """LMOVE or BLMOVE."""
        check_not_empty(request, "source")
        args = [
            check_key(request.source, "source", self._config),
            check_key(request.destination, "destination", self._config),
            known(OUT_OF, request.source_end, "source_end"),
            known(INTO, request.destination_end, "destination_end"),
        ]
        args = [b"BLMOVE", *args, seconds_of(request.wait)] if request.HasField("wait") else [b"LMOVE", *args]
        value = bytes_of((yield caller.once(request, args)))
        return {"value": value}

    def range(self, request: kv_pb2.ListRangeRequest, caller: Caller) -> Steps[Fields]:
        """LRANGE."""
        args = [b"LRANGE", check_key(request.key, "key", self._config), *_bounds(request)]
        values = list_of((yield caller.read(request, args)))
        return {"values": values}

    def length(self, request: kv_pb2.ListLengthRequest, caller: Caller) -> Steps[Fields]:
        """LLEN."""
        key = check_key(request.key, "key", self._config)
        length = integer_of((yield caller.read(request, [b"LLEN", key])))
        return {"length": length}

    def trim(self, request: kv_pb2.ListTrimRequest, caller: Caller) -> Steps[Fields]:
        """LTRIM."""
        check_not_empty(request, "key")
        args = [b"LTRIM", check_key(request.key, "key", self._config), *_bounds(request)]
        succeeded((yield caller.once(request, args)))
        return {}


def _bounds(request: kv_pb2.ListRangeRequest | kv_pb2.ListTrimRequest) -> list[bytes]:
    return [b"%d" % request.start, b"%d" % (request.stop if request.HasField("stop") else -1)]

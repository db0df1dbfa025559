"""The set calls of KVService, each translated to a Redis command.

Guarantees: the same as grpc/kv.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls).
Reference: redan/kv/v1/kv.proto.
"""

from __future__ import annotations

from typing import Final

from kvservice.grpc.backend import Backend
from kvservice.grpc.commands import check_key, check_keys, check_not_empty, check_values, integer_of, known, list_of
from kvservice.grpc.scan_members import read_members
from kvservice.grpc.session import Steps
from kvservice.grpc.steps import Caller, Fields
from redan.kv.v1 import kv_pb2

OPERATIONS: Final = {
    kv_pb2.SET_OPERATION_UNSPECIFIED: b"SUNION",
    kv_pb2.SET_OPERATION_INTERSECTION: b"SINTER",
    kv_pb2.SET_OPERATION_DIFFERENCE: b"SDIFF",
}


class SetCalls:
    """The calls of KVService about sets, whose names begin with Set."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._config = backend.config

    def add(self, request: kv_pb2.SetAddRequest, caller: Caller) -> Steps[Fields]:
        """SADD."""
        key = check_key(request.key, "key", self._config)
        args = [b"SADD", key, *check_values(request.members[:], "members", self._config)]
        added = integer_of((yield caller.once(request, args)))
        return {"added": added}

    def remove(self, request: kv_pb2.SetRemoveRequest, caller: Caller) -> Steps[Fields]:
        """SREM."""
        key = check_key(request.key, "key", self._config)
        args = [b"SREM", key, *check_values(request.members[:], "members", self._config)]
        removed = integer_of((yield caller.once(request, args)))
        return {"removed": removed}

    def contains(self, request: kv_pb2.SetContainsRequest, caller: Caller) -> Steps[Fields]:
        """SMISMEMBER."""
        key = check_key(request.key, "key", self._config)
        args = [b"SMISMEMBER", key, *check_values(request.members[:], "members", self._config)]
        contained = list_of((yield caller.read(request, args)))
        return {"contained": contained}

    def members(self, request: kv_pb2.SetMembersRequest, caller: Caller) -> Steps[Fields]:
        """SMEMBERS."""
        key = check_key(request.key, "key", self._config)
        members = list_of((yield caller.read(request, [b"SMEMBERS", key])))
        return {"members": members}

    def scan(self, request: kv_pb2.SetScanRequest, caller: Caller) -> Steps[Fields]:
        """SSCAN."""
        members, token = yield from read_members(self._backend, caller, b"SSCAN", request)
        return {"members": members, "next_page_token": token}

    def pop(self, request: kv_pb2.SetPopRequest, caller: Caller) -> Steps[Fields]:
        """SPOP."""
        check_not_empty(request, "key")
        args = [b"SPOP", check_key(request.key, "key", self._config), b"%d" % (request.count or 1)]
        members = list_of((yield caller.once(request, args)))
        return {"members": members}

    def combine(self, request: kv_pb2.SetCombineRequest, caller: Caller) -> Steps[Fields]:
        """SUNION, SINTER, SDIFF, or one of them with STORE."""
        keys = check_keys(request.keys[:], self._config)
        command = known(OPERATIONS, request.operation, "operation")
        if request.HasField("destination"):
            destination = check_key(request.destination, "destination", self._config)
            args = [command + b"STORE", destination, *keys]
            count = integer_of((yield caller.once(request, args)))
            return {"count": count}
        read = caller.wrapped(request, [command, *keys])
        members = list_of((yield caller.read(request, read)))
        return {"count": len(members), "members": members}

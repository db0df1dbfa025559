"""The set calls of KVService, each translated to a Redis command.

Guarantees: the same as grpc/kv.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls).
Reference: redan/kv/v1/kv.proto.
"""

from __future__ import annotations

from typing import Final

from kvservice.grpc.backend import Backend
from kvservice.grpc.calls import CallContext
from kvservice.grpc.commands import check_key, check_keys, check_not_empty, check_values, integer_of, known, list_of
from kvservice.grpc.scan_members import read_members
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

    async def add(self, request: kv_pb2.SetAddRequest, context: CallContext) -> kv_pb2.SetAddResponse:
        """SADD."""
        key = check_key(request.key, "key", self._config)
        args = [b"SADD", key, *check_values(request.members[:], "members", self._config)]
        added = integer_of(await self._backend.once(context, request, args))
        return kv_pb2.SetAddResponse(header=self._backend.header_for(context), added=added)

    async def remove(self, request: kv_pb2.SetRemoveRequest, context: CallContext) -> kv_pb2.SetRemoveResponse:
        """SREM."""
        key = check_key(request.key, "key", self._config)
        args = [b"SREM", key, *check_values(request.members[:], "members", self._config)]
        removed = integer_of(await self._backend.once(context, request, args))
        return kv_pb2.SetRemoveResponse(header=self._backend.header_for(context), removed=removed)

    async def contains(self, request: kv_pb2.SetContainsRequest, context: CallContext) -> kv_pb2.SetContainsResponse:
        """SMISMEMBER."""
        key = check_key(request.key, "key", self._config)
        args = [b"SMISMEMBER", key, *check_values(request.members[:], "members", self._config)]
        contained = map(bool, list_of(await self._backend.read(context, request, args)))
        return kv_pb2.SetContainsResponse(header=self._backend.header_for(context), contained=contained)

    async def members(self, request: kv_pb2.SetMembersRequest, context: CallContext) -> kv_pb2.SetMembersResponse:
        """SMEMBERS."""
        key = check_key(request.key, "key", self._config)
        members = list_of(await self._backend.read(context, request, [b"SMEMBERS", key]))
        self._backend.check_size(members)
        return kv_pb2.SetMembersResponse(header=self._backend.header_for(context), members=members)

    async def scan(self, request: kv_pb2.SetScanRequest, context: CallContext) -> kv_pb2.SetScanResponse:
        """SSCAN."""
        members, token = await read_members(self._backend, context, b"SSCAN", request)
        return kv_pb2.SetScanResponse(header=self._backend.header_for(context), members=members, next_page_token=token)

    async def pop(self, request: kv_pb2.SetPopRequest, context: CallContext) -> kv_pb2.SetPopResponse:
        """SPOP."""
        check_not_empty(request, "key")
        args = [b"SPOP", check_key(request.key, "key", self._config), b"%d" % (request.count or 1)]
        members = list_of(await self._backend.once(context, request, args))
        self._backend.check_size(members)
        return kv_pb2.SetPopResponse(header=self._backend.header_for(context), members=members)

    async def combine(self, request: kv_pb2.SetCombineRequest, context: CallContext) -> kv_pb2.SetCombineResponse:
        """SUNION, SINTER, SDIFF, or one of them with STORE."""
        keys = check_keys(request.keys[:], self._config)
        command = known(OPERATIONS, request.operation, "operation")
        if request.HasField("destination"):
            destination = check_key(request.destination, "destination", self._config)
            args = [command + b"STORE", destination, *keys]
            count = integer_of(await self._backend.once(context, request, args))
            return kv_pb2.SetCombineResponse(header=self._backend.header_for(context), count=count)
        read = self._backend.wrapped(context, request, [command, *keys])
        members = list_of(await self._backend.read(context, request, read))
        self._backend.check_size(members)
        return kv_pb2.SetCombineResponse(header=self._backend.header_for(context), count=len(members), members=members)

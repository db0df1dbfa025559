"""The hash calls of KVService, each translated to a Redis command.

Guarantees: the same as grpc/kv.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls).
Reference: redan/kv/v1/kv.proto.
"""

from __future__ import annotations

from collections.abc import Iterable

from kvservice.grpc.backend import Backend
from kvservice.grpc.calls import CallContext
from kvservice.grpc.commands import (
    bytes_of,
    check_key,
    check_not_empty,
    check_value,
    check_values,
    integer_of,
    list_of,
    succeeded,
)
from kvservice.grpc.scan_members import read_members
from kvservice.grpc.status import InvalidField
from kvservice.settings.config import Config
from redan.kv.v1 import kv_pb2


def check_entries(entries: Iterable[kv_pb2.FieldValue], config: Config) -> list[bytes]:
    """Return fields and values in turn. Raise InvalidField if there are none or too many, or one is too long."""
    pairs = [text for entry in entries for text in (entry.field, entry.value)]
    check_values(pairs[::2], "entries", config)
    for position, value in enumerate(pairs[1::2]):
        check_value(value, f"entries[{position}].value", config)
    return pairs


class HashCalls:
    """The calls of KVService for hashes, except those in grpc/hash_expiry."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._config = backend.config

    async def set(self, request: kv_pb2.HashSetRequest, context: CallContext) -> kv_pb2.HashSetResponse:
        """HSET or HSETNX."""
        key = check_key(request.key, "key", self._config)
        pairs = check_entries(request.entries, self._config)
        if request.if_absent and len(pairs) != 2:
            raise InvalidField("if_absent", "requires exactly one entry")
        command = b"HSETNX" if request.if_absent else b"HSET"
        added = integer_of(await self._backend.once(context, request, [command, key, *pairs]))
        return kv_pb2.HashSetResponse(header=self._backend.header_for(context), added=added)

    async def get(self, request: kv_pb2.HashGetRequest, context: CallContext) -> kv_pb2.HashGetResponse:
        """HMGET."""
        key = check_key(request.key, "key", self._config)
        args = [b"HMGET", key, *check_values(request.fields[:], "fields", self._config)]
        values = list_of(await self._backend.read(context, request, args))
        self._backend.check_size(values)
        lookups = [kv_pb2.Lookup(value=bytes_of(value)) for value in values]
        return kv_pb2.HashGetResponse(header=self._backend.header_for(context), lookups=lookups)

    async def get_all(self, request: kv_pb2.HashGetAllRequest, context: CallContext) -> kv_pb2.HashGetAllResponse:
        """HGETALL."""
        key = check_key(request.key, "key", self._config)
        fields = succeeded(await self._backend.read(context, request, [b"HGETALL", key]))
        assert isinstance(fields, dict)
        self._backend.check_size(fields)
        entries = [kv_pb2.FieldValue(field=field, value=value) for field, value in fields.items()]  # type: ignore[arg-type]
        return kv_pb2.HashGetAllResponse(header=self._backend.header_for(context), entries=entries)

    async def delete(self, request: kv_pb2.HashDeleteRequest, context: CallContext) -> kv_pb2.HashDeleteResponse:
        """HDEL."""
        key = check_key(request.key, "key", self._config)
        args = [b"HDEL", key, *check_values(request.fields[:], "fields", self._config)]
        deleted = integer_of(await self._backend.once(context, request, args))
        return kv_pb2.HashDeleteResponse(header=self._backend.header_for(context), deleted=deleted)

    async def increment(
        self, request: kv_pb2.HashIncrementRequest, context: CallContext
    ) -> kv_pb2.HashIncrementResponse:
        """HINCRBY."""
        check_not_empty(request, "key")
        key = check_key(request.key, "key", self._config)
        field = check_value(request.field, "field", self._config)
        delta = request.delta if request.HasField("delta") else 1
        value = integer_of(await self._backend.once(context, request, [b"HINCRBY", key, field, b"%d" % delta]))
        return kv_pb2.HashIncrementResponse(header=self._backend.header_for(context), value=value)

    async def scan(self, request: kv_pb2.HashScanRequest, context: CallContext) -> kv_pb2.HashScanResponse:
        """HSCAN."""
        texts, token = await read_members(self._backend, context, b"HSCAN", request)
        entries = [
            kv_pb2.FieldValue(field=field, value=value) for field, value in zip(texts[::2], texts[1::2], strict=True)
        ]
        return kv_pb2.HashScanResponse(header=self._backend.header_for(context), entries=entries, next_page_token=token)

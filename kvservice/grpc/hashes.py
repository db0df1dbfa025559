"""The hash calls of KVService, each translated to a Redis command.

Guarantees: the same as grpc/kv.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls).
Reference: redan/kv/v1/kv.proto.
"""

from __future__ import annotations

from collections.abc import Iterable

from kvservice.grpc.backend import Backend
from kvservice.grpc.commands import (
    check_key,
    check_not_empty,
    check_value,
    check_values,
    integer_of,
    list_of,
    succeeded,
)
from kvservice.grpc.scan_members import read_members
from kvservice.grpc.session import Steps
from kvservice.grpc.status import InvalidField
from kvservice.grpc.steps import Caller, Fields
from kvservice.settings.config import Config
from redan.kv.v1 import kv_pb2


def check_entries(entries: Iterable[kv_pb2.FieldValue], config: Config) -> list[bytes]:
    """Return fields and values in turn. Raise InvalidField if there are none or too many, or one is too long."""
    pairs: list[bytes] = []
    for entry in entries:
        pairs += (entry.field, entry.value)
    check_values(pairs[::2], "entries", config)
    if max(map(len, pairs)) > config.value_bytes_max:
        for position, value in enumerate(pairs[1::2]):
            check_value(value, f"entries[{position}].value", config)
    return pairs


class HashCalls:
    """The calls of KVService for hashes, except those in grpc/hash_expiry."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._config = backend.config

    def set(self, request: kv_pb2.HashSetRequest, caller: Caller) -> Steps[Fields]:
        """HSET or HSETNX."""
        key = check_key(request.key, "key", self._config)
        pairs = check_entries(request.entries, self._config)
        if request.if_absent and len(pairs) != 2:
            raise InvalidField("if_absent", "requires exactly one entry")
        command = b"HSETNX" if request.if_absent else b"HSET"
        added = integer_of((yield caller.once(request, [command, key, *pairs])))
        return {"added": added}

    def get(self, request: kv_pb2.HashGetRequest, caller: Caller) -> Steps[Fields]:
        """HMGET."""
        key = check_key(request.key, "key", self._config)
        args = [b"HMGET", key, *check_values(request.fields[:], "fields", self._config)]
        values = list_of((yield caller.read(request, args)))
        return {"lookups": values}

    def get_all(self, request: kv_pb2.HashGetAllRequest, caller: Caller) -> Steps[Fields]:
        """HGETALL."""
        key = check_key(request.key, "key", self._config)
        fields = succeeded((yield caller.read(request, [b"HGETALL", key])))
        assert isinstance(fields, dict)
        return {"entries": fields.items()}

    def delete(self, request: kv_pb2.HashDeleteRequest, caller: Caller) -> Steps[Fields]:
        """HDEL."""
        key = check_key(request.key, "key", self._config)
        args = [b"HDEL", key, *check_values(request.fields[:], "fields", self._config)]
        deleted = integer_of((yield caller.once(request, args)))
        return {"deleted": deleted}

    def increment(self, request: kv_pb2.HashIncrementRequest, caller: Caller) -> Steps[Fields]:
        """HINCRBY."""
        check_not_empty(request, "key")
        key = check_key(request.key, "key", self._config)
        field = check_value(request.field, "field", self._config)
        delta = request.delta if request.HasField("delta") else 1
        value = integer_of((yield caller.once(request, [b"HINCRBY", key, field, b"%d" % delta])))
        return {"value": value}

    def scan(self, request: kv_pb2.HashScanRequest, caller: Caller) -> Steps[Fields]:
        """HSCAN."""
        texts, token = yield from read_members(self._backend, caller, b"HSCAN", request)
        return {"entries": zip(texts[::2], texts[1::2], strict=True), "next_page_token": token}

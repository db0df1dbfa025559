"""The calls of KVService for hash fields that expire, each translated to a Redis command.

They are calls of their own and not options of HashSet and HashGet, because an older node would ignore an unknown option
and store a field that never expires.

Guarantees: the same as grpc/kv.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls).
Reference: redan/kv/v1/kv.proto.
"""

from __future__ import annotations

from typing import Final

from kvservice.grpc.backend import Backend
from kvservice.grpc.commands import check_key, check_values, deadline_ms, integer_of, known, list_of, ttl_ms
from kvservice.grpc.hashes import check_entries
from kvservice.grpc.kv import EXPIRE_CONDITIONS, ttl_of
from kvservice.grpc.session import Steps
from kvservice.grpc.status import InvalidField
from kvservice.grpc.steps import Caller, Fields
from kvservice.protocol.table import Args
from redan.kv.v1 import kv_pb2

SET_CONDITIONS: Final = {
    kv_pb2.SET_CONDITION_UNSPECIFIED: [],
    kv_pb2.SET_CONDITION_IF_ABSENT: [b"FNX"],
    kv_pb2.SET_CONDITION_IF_PRESENT: [b"FXX"],
}
EXPIRE_COMMANDS: Final = {b"PX": b"HPEXPIRE", b"PXAT": b"HPEXPIREAT", b"PERSIST": b"HPERSIST"}

Expiring = kv_pb2.HashExpireRequest | kv_pb2.HashSetWithExpiryRequest | kv_pb2.HashGetAndExpireRequest


def _expiry(request: Expiring, flag: str, word: bytes) -> Args:
    """Return the option for a request's ``expiry``, whose third choice is ``flag``. Raise InvalidField."""
    if request.HasField("ttl"):
        return [b"PX", b"%d" % ttl_ms(request.ttl, "ttl")]
    if request.HasField("expire_at"):
        return [b"PXAT", b"%d" % deadline_ms(request.expire_at, "expire_at")]
    if getattr(request, flag):
        return [word]
    raise InvalidField("expiry", f"one of ttl, expire_at and {flag} is required")


class HashExpiryCalls:
    """The calls that set and read the expiry times of fields, or read and change fields in one step."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._config = backend.config

    def _fields(self, fields: list[bytes]) -> Args:
        return [b"FIELDS", b"%d" % len(fields), *check_values(fields, "fields", self._config)]

    def expire(self, request: kv_pb2.HashExpireRequest, caller: Caller) -> Steps[Fields]:
        """HPEXPIRE, HPEXPIREAT or HPERSIST."""
        key, fields = check_key(request.key, "key", self._config), self._fields(request.fields[:])
        condition = known(EXPIRE_CONDITIONS, request.condition, "condition")
        option, *time = _expiry(request, "persist", b"PERSIST")
        if condition and request.persist:
            raise InvalidField("condition", "cannot be combined with persist")
        args = [EXPIRE_COMMANDS[option], key, *time, *condition, *fields]
        results = list_of((yield caller.once(request, args)))
        return {"applied": [result > 0 for result in results]}

    def ttl(self, request: kv_pb2.HashTtlRequest, caller: Caller) -> Steps[Fields]:
        """HPTTL."""
        args = [b"HPTTL", check_key(request.key, "key", self._config), *self._fields(request.fields[:])]
        results = list_of((yield caller.read(request, args)))
        return {"ttls": map(ttl_of, results)}

    def set_with_expiry(self, request: kv_pb2.HashSetWithExpiryRequest, caller: Caller) -> Steps[Fields]:
        """HSETEX."""
        key, pairs = check_key(request.key, "key", self._config), check_entries(request.entries, self._config)
        options = [*known(SET_CONDITIONS, request.condition, "condition"), *_expiry(request, "keep_ttl", b"KEEPTTL")]
        args = [b"HSETEX", key, *options, b"FIELDS", b"%d" % len(request.entries), *pairs]
        applied = integer_of((yield caller.once(request, args))) == 1
        return {"applied": applied}

    def get_and_expire(self, request: kv_pb2.HashGetAndExpireRequest, caller: Caller) -> Steps[Fields]:
        """HGETEX."""
        key, fields = check_key(request.key, "key", self._config), self._fields(request.fields[:])
        args = [b"HGETEX", key, *_expiry(request, "persist", b"PERSIST"), *fields]
        lookups = list_of((yield caller.once(request, args)))
        return {"lookups": lookups}

    def get_and_delete(self, request: kv_pb2.HashGetAndDeleteRequest, caller: Caller) -> Steps[Fields]:
        """HGETDEL."""
        args = [b"HGETDEL", check_key(request.key, "key", self._config), *self._fields(request.fields[:])]
        lookups = list_of((yield caller.once(request, args)))
        return {"lookups": lookups}

"""The gRPC key-value service: translates each typed call to a Redis command, and its reply to a response.

Guarantees: calls take the same write path as all other commands. An invalid field is refused first, with an error that
names it. A write with a request id runs at most once.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls).
Reference: redan/kv/v1/kv.proto; grpc/steps.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop
from collections.abc import AsyncGenerator
from functools import partial

from kvservice.grpc.backend import Backend
from kvservice.grpc.calls import CallContext, Gate, Response
from kvservice.grpc.commands import (
    ARGS_MAX,
    bytes_of,
    check_key,
    check_keys,
    check_not_empty,
    check_value,
    deadline_ms,
    duration_of,
    expiring,
    integer_of,
    known,
    list_of,
    refusal,
    succeeded,
    ttl_ms,
)
from kvservice.grpc.convert import too_large
from kvservice.grpc.encoding import EncodedResponse
from kvservice.grpc.lease_access import check_attach
from kvservice.grpc.pipeline import Pipeline
from kvservice.grpc.scan import STREAMED_PAGE, read_page, scan_query_of, token_of
from kvservice.grpc.session import Steps
from kvservice.grpc.status import InvalidField
from kvservice.grpc.steps import Caller, Fields
from kvservice.grpc.txn import txn
from kvservice.grpc.versions import content_steps, version_steps
from kvservice.protocol.reply_size import size_of
from redan.kv.v1 import kv_pb2

SET_CONDITIONS = {
    kv_pb2.SET_CONDITION_UNSPECIFIED: [],
    kv_pb2.SET_CONDITION_IF_ABSENT: [b"NX"],
    kv_pb2.SET_CONDITION_IF_PRESENT: [b"XX"],
}
EXPIRE_CONDITIONS = {
    kv_pb2.EXPIRE_CONDITION_UNSPECIFIED: [],
    kv_pb2.EXPIRE_CONDITION_IF_NONE: [b"NX"],
    kv_pb2.EXPIRE_CONDITION_IF_SOME: [b"XX"],
    kv_pb2.EXPIRE_CONDITION_IF_LATER: [b"GT"],
    kv_pb2.EXPIRE_CONDITION_IF_SOONER: [b"LT"],
}
HAS_CONTENT = {kv_pb2.VERSIONING_WITH_CONTENT: True, kv_pb2.VERSIONING_WITHOUT_CONTENT: False}
TTL_NO_KEY = -2
TTL_NEVER = -1


def ttl_of(left_ms: int) -> Fields:
    """Return the fields `exists` and `ttl` for a reply of PTTL or HPTTL."""
    return {
        "exists": left_ms != TTL_NO_KEY,
        "ttl": None if left_ms in (TTL_NO_KEY, TTL_NEVER) else duration_of(left_ms),
    }


class KeyValueService:
    """Implements the string, key and generic calls of redan.kv.v1.KVService."""

    def __init__(self, backend: Backend, gate: Gate, loop: AbstractEventLoop) -> None:
        self._backend = backend
        self._gate = gate
        self._loop = loop
        self._config = backend.config

    def get(self, request: kv_pb2.GetRequest, caller: Caller) -> Steps[Fields]:
        """GET."""
        key = check_key(request.key, "key", self._config)
        if request.versioning:
            return (yield from self._get_versioned(request, caller))
        return {"value": bytes_of((yield caller.read(request, [b"GET", key])))}

    def _get_versioned(self, request: kv_pb2.GetRequest, caller: Caller) -> Steps[Fields]:
        has_content = known(HAS_CONTENT, request.versioning, "versioning")
        caller.choose(request.database, request.read_mode)
        if has_content:
            found = yield from content_steps(self._backend.table, request.key, lambda: caller.index)
        else:
            found = yield from version_steps(request.key, lambda: caller.index)
        # Giving the key a version is a write, but the call only reads.
        if (size_bytes := size_of(found.content)) > self._config.grpc_max_message_bytes:
            raise too_large(size_bytes, self._config.grpc_max_message_bytes)
        caller.index = found.log_index
        fields: Fields = {"version": found.version, "type": found.type_name}
        if found.content is not None:
            fields["value" if isinstance(found.content, bytes) else "collection"] = found.content
        return fields

    def set(self, request: kv_pb2.SetRequest, caller: Caller) -> Steps[Fields]:
        """SET."""
        if not (key := request.key):
            check_not_empty(request, "key")
        args = [b"SET", check_key(key, "key", self._config), check_value(request.value, "value", self._config)]
        condition = request.condition
        if condition not in SET_CONDITIONS:
            raise InvalidField("condition", f"{condition} is not known to this node")
        args += SET_CONDITIONS[condition]
        args = expiring(args, request)
        if caller.is_restricted and request.lease_id:
            yield partial(check_attach, self._backend, request)
        returns_previous = request.return_previous
        command = caller.once(request, [*args, b"GET"] if returns_previous else args)
        del request  # it has a copy of the value, which would wait for the log too
        if not returns_previous:
            applied = succeeded((yield command)) is not None
            return {"applied": applied}
        previous = bytes_of((yield command))
        # With GET the reply does not say whether the value was stored, but the previous value and the condition do.
        applied = condition == kv_pb2.SET_CONDITION_UNSPECIFIED or (
            (previous is None) == (condition == kv_pb2.SET_CONDITION_IF_ABSENT)
        )
        return {"applied": applied, "previous": previous}

    def delete(self, request: kv_pb2.DeleteRequest, caller: Caller) -> Steps[Fields]:
        """DEL."""
        args = [b"DEL", *check_keys(request.keys[:], self._config)]
        deleted = integer_of((yield caller.once(request, args)))
        return {"deleted": deleted}

    def exists(self, request: kv_pb2.ExistsRequest, caller: Caller) -> Steps[Fields]:
        """EXISTS."""
        args = [b"EXISTS", *check_keys(request.keys[:], self._config)]
        count = integer_of((yield caller.read(request, args)))
        return {"count": count}

    def expire(self, request: kv_pb2.ExpireRequest, caller: Caller) -> Steps[Fields]:
        """PEXPIRE, PEXPIREAT or PERSIST."""
        key = check_key(request.key, "key", self._config)
        if request.condition not in EXPIRE_CONDITIONS:
            raise InvalidField("condition", f"{request.condition} is not known to this node")
        condition = EXPIRE_CONDITIONS[request.condition]
        match request.WhichOneof("expiry"):
            case "ttl":
                args = [b"PEXPIRE", key, b"%d" % ttl_ms(request.ttl, "ttl"), *condition]
            case "expire_at":
                args = [b"PEXPIREAT", key, b"%d" % deadline_ms(request.expire_at, "expire_at"), *condition]
            case "persist" if request.persist:
                if condition:
                    raise InvalidField("condition", "cannot be combined with persist")
                args = [b"PERSIST", key]
            case _:
                raise InvalidField("expiry", "one of ttl, expire_at and persist is required")
        applied = integer_of((yield caller.once(request, args))) == 1
        return {"applied": applied}

    def ttl(self, request: kv_pb2.TtlRequest, caller: Caller) -> Steps[Fields]:
        """PTTL."""
        key = check_key(request.key, "key", self._config)
        left_ms = integer_of((yield caller.read(request, [b"PTTL", key])))
        return ttl_of(left_ms)

    def increment(self, request: kv_pb2.IncrementRequest, caller: Caller) -> Steps[Fields]:
        """INCRBY."""
        check_not_empty(request, "key")
        key = check_key(request.key, "key", self._config)
        delta = request.delta if request.HasField("delta") else 1
        value = integer_of((yield caller.once(request, [b"INCRBY", key, b"%d" % delta])))
        return {"value": value}

    def multi_get(self, request: kv_pb2.MultiGetRequest, caller: Caller) -> Steps[Fields]:
        """MGET."""
        args = [b"MGET", *check_keys(request.keys[:], self._config)]
        values = succeeded((yield caller.read(request, args)))
        assert isinstance(values, list)
        return {"lookups": values}

    def multi_set(self, request: kv_pb2.MultiSetRequest, caller: Caller) -> Steps[Fields]:
        """MSET or MSETNX."""
        count, count_max = len(request.entries), (ARGS_MAX - 1) // 2
        if not 0 < count <= count_max:
            raise InvalidField("entries", f"must have between 1 and {count_max} entries, got {count}")
        args = [b"MSETNX" if request.if_all_absent else b"MSET"]
        for entry in request.entries:
            args += (entry.key, entry.value)
        # Only an empty or a long key, or a long value, can be wrong. A value may be as long as a key.
        if b"" in args or max(map(len, args)) > self._config.key_bytes_max:
            for position, entry in enumerate(request.entries):
                if not request.request_id:
                    check_not_empty(entry, f"entries[{position}].key")
                check_key(entry.key, f"entries[{position}].key", self._config)
                check_value(entry.value, f"entries[{position}].value", self._config)
        reply = succeeded((yield caller.once(request, args)))
        return {"applied": reply != 0}

    def scan(self, request: kv_pb2.ScanRequest, caller: Caller) -> Steps[Fields]:
        """SCAN, and MGET for values."""
        query = scan_query_of(request, self._backend)
        caller.choose(query.database, request.read_mode)
        page = yield from read_page(query, lambda: caller.index)
        caller.index = page.log_index
        return {"entries": page.entries, "next_page_token": token_of(self._backend, query, page.cursor)}

    async def scan_stream(self, request: kv_pb2.ScanStreamRequest, context: CallContext) -> AsyncGenerator[Response]:
        """SCAN to the end. Empty pages are skipped, except for the last, which marks the end."""
        query = scan_query_of(request, self._backend)
        session = self._backend.session(context, request.read_mode)
        session.select(query.database)
        session.require_command(b"SCAN", b"0")
        while True:
            page = await session.follow(read_page(query, lambda: session.answered_index))
            if page.entries or page.cursor == 0:
                token = token_of(self._backend, query, page.cursor)
                fields = {"entries": page.entries, "next_page_token": token}
                yield EncodedResponse(STREAMED_PAGE.encode(fields, self._backend.encoded_header(page.log_index)))
            if page.cursor == 0:
                return
            query = query._replace(cursor=page.cursor)

    def execute(self, request: kv_pb2.ExecuteRequest, caller: Caller) -> Steps[Fields]:
        """Run any command that is not about a connection."""
        args = request.args[:]
        error = refusal(args, self._config, self._backend.table)
        if error is not None:
            raise InvalidField("args", error.text)
        command = caller.wrapped(request, args)
        reply = succeeded((yield caller.read(request, command)))
        return {"value": reply}

    def txn(self, request: kv_pb2.TxnRequest, caller: Caller) -> Steps[Fields]:
        """Evaluate comparisons and run the success or failure commands, atomically."""
        command = txn(request, self._config, self._backend.table, self._backend.machine.level)
        reply = succeeded((yield caller.once(request, command)))
        has_held, values = list_of(reply)
        return {"succeeded": has_held, "values": values}

    async def pipeline(self, context: CallContext) -> None:
        """Run batches of commands (kvservice.grpc.pipeline)."""
        await Pipeline(self._backend, self._gate, context, self._loop).serve()

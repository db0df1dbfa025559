"""The gRPC key-value service: translates each typed call to a Redis command, and its reply to a response.

Guarantees: calls take the same write path as all other commands. An invalid field is refused first, with an error that
names it. A write with a request id runs at most once.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls).
Reference: redan/kv/v1/kv.proto.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop
from collections.abc import AsyncGenerator

from google.protobuf.duration_pb2 import Duration

from kvservice.grpc.backend import Backend
from kvservice.grpc.calls import CallContext, Gate, Response
from kvservice.grpc.commands import (
    ARGS_MAX,
    bytes_of,
    check_database,
    check_key,
    check_keys,
    check_not_empty,
    check_value,
    deadline_ms,
    expiring,
    integer_of,
    known,
    refusal,
    succeeded,
    ttl_ms,
)
from kvservice.grpc.convert import to_value
from kvservice.grpc.encoding import LONG_BYTES, with_values
from kvservice.grpc.lease_access import check_attach
from kvservice.grpc.pipeline import Pipeline
from kvservice.grpc.scan import read_page, scan_query_of, token_of
from kvservice.grpc.status import InvalidField
from kvservice.grpc.txn import txn
from kvservice.grpc.versions import read_version, read_with_version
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


class KeyValueService:
    """Implements the string, key and generic calls of redan.kv.v1.KVService."""

    def __init__(self, backend: Backend, gate: Gate, loop: AbstractEventLoop) -> None:
        self._backend = backend
        self._gate = gate
        self._loop = loop
        self._config = backend.config

    async def get(self, request: kv_pb2.GetRequest, context: CallContext) -> Response:
        """GET."""
        key = check_key(request.key, "key", self._config)
        if request.versioning:
            return await self._get_versioned(request, context)
        value = bytes_of(await self._backend.read(context, request, [b"GET", key]))
        return kv_pb2.GetResponse(header=self._backend.header_for(context), value=value)

    async def _get_versioned(self, request: kv_pb2.GetRequest, context: CallContext) -> Response:
        has_content = known(HAS_CONTENT, request.versioning, "versioning")
        session = self._backend.session(context, request.read_mode)
        session.select(check_database(request.database, self._backend.machine))
        if has_content:
            found = await read_with_version(session, self._backend.table, request.key)
        else:
            found = await read_version(session, request.key)
        self._backend.check_size(found.content)
        response = kv_pb2.GetResponse(
            header=self._backend.header(found.log_index), version=found.version, type=found.type_name.decode()
        )
        if isinstance(found.content, bytes):
            response.value = found.content
        elif found.content is not None:
            return await with_values(response, "collection", [found.content])
        return response

    async def set(self, request: kv_pb2.SetRequest, context: CallContext) -> kv_pb2.SetResponse:
        """SET."""
        check_not_empty(request, "key")
        args = [b"SET", check_key(request.key, "key", self._config), check_value(request.value, "value", self._config)]
        condition = request.condition
        if condition not in SET_CONDITIONS:
            raise InvalidField("condition", f"{condition} is not known to this node")
        args = expiring(args + SET_CONDITIONS[condition], request)
        await check_attach(self._backend, context, request)
        returns_previous = request.return_previous
        reply = self._backend.once(context, request, [*args, b"GET"] if returns_previous else args)
        del request  # it has a copy of the value, which would wait for the log too
        if not returns_previous:
            applied = succeeded(await reply) is not None
            return kv_pb2.SetResponse(header=self._backend.header_for(context), applied=applied)
        previous = bytes_of(await reply)
        # With GET the reply does not say whether the value was stored, but the previous value and the condition do.
        applied = condition == kv_pb2.SET_CONDITION_UNSPECIFIED or (
            (previous is None) == (condition == kv_pb2.SET_CONDITION_IF_ABSENT)
        )
        return kv_pb2.SetResponse(header=self._backend.header_for(context), applied=applied, previous=previous)

    async def delete(self, request: kv_pb2.DeleteRequest, context: CallContext) -> kv_pb2.DeleteResponse:
        """DEL."""
        args = [b"DEL", *check_keys(request.keys[:], self._config)]
        deleted = integer_of(await self._backend.once(context, request, args))
        return kv_pb2.DeleteResponse(header=self._backend.header_for(context), deleted=deleted)

    async def exists(self, request: kv_pb2.ExistsRequest, context: CallContext) -> kv_pb2.ExistsResponse:
        """EXISTS."""
        args = [b"EXISTS", *check_keys(request.keys[:], self._config)]
        count = integer_of(await self._backend.read(context, request, args))
        return kv_pb2.ExistsResponse(header=self._backend.header_for(context), count=count)

    async def expire(self, request: kv_pb2.ExpireRequest, context: CallContext) -> kv_pb2.ExpireResponse:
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
        applied = integer_of(await self._backend.once(context, request, args)) == 1
        return kv_pb2.ExpireResponse(header=self._backend.header_for(context), applied=applied)

    async def ttl(self, request: kv_pb2.TtlRequest, context: CallContext) -> kv_pb2.TtlResponse:
        """PTTL."""
        key = check_key(request.key, "key", self._config)
        left_ms = integer_of(await self._backend.read(context, request, [b"PTTL", key]))
        response = kv_pb2.TtlResponse(header=self._backend.header_for(context), exists=left_ms != TTL_NO_KEY)
        if left_ms not in (TTL_NO_KEY, TTL_NEVER):
            response.ttl.CopyFrom(Duration(seconds=left_ms // 1000, nanos=left_ms % 1000 * 1_000_000))
        return response

    async def increment(self, request: kv_pb2.IncrementRequest, context: CallContext) -> kv_pb2.IncrementResponse:
        """INCRBY."""
        check_not_empty(request, "key")
        key = check_key(request.key, "key", self._config)
        delta = request.delta if request.HasField("delta") else 1
        value = integer_of(await self._backend.once(context, request, [b"INCRBY", key, b"%d" % delta]))
        return kv_pb2.IncrementResponse(header=self._backend.header_for(context), value=value)

    async def multi_get(self, request: kv_pb2.MultiGetRequest, context: CallContext) -> kv_pb2.MultiGetResponse:
        """MGET."""
        args = [b"MGET", *check_keys(request.keys[:], self._config)]
        values = succeeded(await self._backend.read(context, request, args))
        assert isinstance(values, list)
        self._backend.check_size(values)
        lookups = [kv_pb2.Lookup(value=bytes_of(value)) for value in values]
        return kv_pb2.MultiGetResponse(header=self._backend.header_for(context), lookups=lookups)

    async def multi_set(self, request: kv_pb2.MultiSetRequest, context: CallContext) -> kv_pb2.MultiSetResponse:
        """MSET or MSETNX."""
        count, count_max = len(request.entries), (ARGS_MAX - 1) // 2
        if not 0 < count <= count_max:
            raise InvalidField("entries", f"must have between 1 and {count_max} entries, got {count}")
        args = [b"MSETNX" if request.if_all_absent else b"MSET"]
        for position, entry in enumerate(request.entries):
            if not request.request_id:
                check_not_empty(entry, f"entries[{position}].key")
            args.append(check_key(entry.key, f"entries[{position}].key", self._config))
            args.append(check_value(entry.value, f"entries[{position}].value", self._config))
        reply = succeeded(await self._backend.once(context, request, args))
        return kv_pb2.MultiSetResponse(header=self._backend.header_for(context), applied=reply != 0)

    async def scan(self, request: kv_pb2.ScanRequest, context: CallContext) -> kv_pb2.ScanResponse:
        """SCAN, and MGET for values."""
        query = scan_query_of(request, self._backend)
        session = self._backend.session(context, request.read_mode)
        session.select(query.database)
        page = await read_page(session, query)
        token = token_of(self._backend, query, page.cursor)
        return kv_pb2.ScanResponse(
            header=self._backend.header(page.log_index), entries=page.entries, next_page_token=token
        )

    async def scan_stream(
        self, request: kv_pb2.ScanStreamRequest, context: CallContext
    ) -> AsyncGenerator[kv_pb2.ScanStreamResponse, None]:
        """SCAN to the end. Empty pages are skipped, except for the last, which marks the end."""
        query = scan_query_of(request, self._backend)
        session = self._backend.session(context, request.read_mode)
        session.select(query.database)
        session.require_command(b"SCAN", b"0")
        while True:
            page = await read_page(session, query)
            if page.entries or page.cursor == 0:
                token = token_of(self._backend, query, page.cursor)
                header = self._backend.header(page.log_index)
                yield kv_pb2.ScanStreamResponse(header=header, entries=page.entries, next_page_token=token)
            if page.cursor == 0:
                return
            query = query._replace(cursor=page.cursor)

    async def execute(self, request: kv_pb2.ExecuteRequest, context: CallContext) -> Response:
        """Run any command that is not about a connection."""
        args = request.args[:]
        error = refusal(args, self._config, self._backend.table)
        if error is not None:
            raise InvalidField("args", error.text)
        command = self._backend.wrapped(context, request, args)
        reply = succeeded(await self._backend.one(context, request.database, command, request.read_mode))
        if self._backend.check_size(reply) > LONG_BYTES:
            return await with_values(kv_pb2.ExecuteResponse(header=self._backend.header_for(context)), "value", [reply])
        return kv_pb2.ExecuteResponse(header=self._backend.header_for(context), value=to_value(reply))

    async def txn(self, request: kv_pb2.TxnRequest, context: CallContext) -> Response:
        """Evaluate comparisons and run the success or failure commands, atomically."""
        command = txn(request, self._config, self._backend.table)
        reply = succeeded(await self._backend.once(context, request, command))
        assert isinstance(reply, list)
        has_held, values = reply
        assert isinstance(values, list)
        if self._backend.check_size(reply) > LONG_BYTES:
            head = kv_pb2.TxnResponse(header=self._backend.header_for(context), succeeded=bool(has_held))
            return await with_values(head, "values", values)
        return kv_pb2.TxnResponse(
            header=self._backend.header_for(context),
            succeeded=bool(has_held),
            values=[to_value(value) for value in values],
        )

    async def pipeline(self, context: CallContext) -> None:
        """Run batches of commands (kvservice.grpc.pipeline)."""
        await Pipeline(self._backend, self._gate, context, self._loop).serve()

"""The lease calls of KVService, each translated to an internal command.

Guarantees: the same as grpc/kv.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls). Set attaches keys to a lease
(grpc/kv).
Reference: redan/kv/v1/kv.proto; commands/internal/leases.
"""

from __future__ import annotations

from typing import Final

from google.protobuf.duration_pb2 import Duration

from kvservice.commands.internal.leases import GET, GRANT, KEEP, LIST, REVOKE
from kvservice.grpc.backend import Backend, Identified
from kvservice.grpc.calls import CallContext
from kvservice.grpc.commands import integer_of, lease_number, list_of, ttl_ms
from kvservice.grpc.lease_access import Use, check_lease
from kvservice.grpc.scan import cursor_in, token_at
from kvservice.grpc.status import InvalidField
from kvservice.protocol.table import Args
from redan.kv.v1 import kv_pb2

TTL_MS: Final = range(1_000, 30 * 86_400_000 + 1)
"""A shorter lease would expire at every failover. For a longer one, use a key with a TTL."""
ASKED: Final = b"leases"
"""The query that LeaseList's page tokens are bound to."""
PAGE_MAX: Final = 10_000
PAGE_DEFAULT: Final = 1_000


def duration_of(milliseconds: int) -> Duration:
    """Convert milliseconds to a Duration."""
    duration = Duration()
    duration.FromMilliseconds(milliseconds)
    return duration


class LeaseCalls:
    """The calls of KVService whose names begin with Lease."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    async def _write(self, context: CallContext, request: Identified, args: Args) -> int:
        """Run a write that returns an integer, deduplicated by its request id."""
        return integer_of(await self._backend.one(context, 0, self._backend.wrapped(context, request, args)))

    async def grant(self, request: kv_pb2.LeaseGrantRequest, context: CallContext) -> kv_pb2.LeaseGrantResponse:
        """REDAN.LEASE.GRANT."""
        if not request.HasField("ttl"):
            raise InvalidField("ttl", "is required")
        milliseconds = ttl_ms(request.ttl, "ttl")
        if milliseconds not in TTL_MS:
            raise InvalidField("ttl", f"must be between 1 second and 30 days, got {milliseconds} ms")
        owner = self._backend.session(context).user
        number = await self._write(context, request, [GRANT, b"%d" % milliseconds, owner])
        return kv_pb2.LeaseGrantResponse(
            header=self._backend.header_for(context), lease_id=number, ttl=duration_of(milliseconds)
        )

    async def keep_alive(
        self, request: kv_pb2.LeaseKeepAliveRequest, context: CallContext
    ) -> kv_pb2.LeaseKeepAliveResponse:
        """REDAN.LEASE.KEEP."""
        await check_lease(self._backend, context, request.lease_id, Use.RENEW)
        milliseconds = integer_of(await self._backend.one(context, 0, [KEEP, lease_number(request.lease_id)]))
        return kv_pb2.LeaseKeepAliveResponse(header=self._backend.header_for(context), ttl=duration_of(milliseconds))

    async def revoke(self, request: kv_pb2.LeaseRevokeRequest, context: CallContext) -> kv_pb2.LeaseRevokeResponse:
        """REDAN.LEASE.REVOKE."""
        await check_lease(self._backend, context, request.lease_id, Use.REVOKE)
        deleted = await self._write(context, request, [REVOKE, lease_number(request.lease_id)])
        return kv_pb2.LeaseRevokeResponse(header=self._backend.header_for(context), deleted=deleted)

    async def get(self, request: kv_pb2.LeaseGetRequest, context: CallContext) -> kv_pb2.LeaseGetResponse:
        """REDAN.LEASE.GET."""
        if request.with_attached:
            await check_lease(self._backend, context, request.lease_id, Use.LIST_KEYS)
        args = [GET, lease_number(request.lease_id), b"%d" % request.with_attached]
        remaining_ms, milliseconds, keys, locks = list_of(await self._backend.one(context, 0, args, request.read_mode))
        self._backend.check_size([keys, locks])
        return kv_pb2.LeaseGetResponse(
            header=self._backend.header_for(context),
            remaining=duration_of(remaining_ms),
            ttl=duration_of(milliseconds),
            keys=[kv_pb2.KeyPlace(database=database, key=key) for database, key in keys],
            locks=locks,
        )

    async def list(self, request: kv_pb2.LeaseListRequest, context: CallContext) -> kv_pb2.LeaseListResponse:
        """REDAN.LEASE.LIST."""
        if request.page_size > PAGE_MAX:
            raise InvalidField("page_size", f"must be between 0 and {PAGE_MAX}, got {request.page_size}")
        last = cursor_in(self._backend, request.page_token, ASKED)
        count = request.page_size or PAGE_DEFAULT
        args = [LIST, b"%d" % last, b"%d" % count]
        numbers = list_of(await self._backend.one(context, 0, args, request.read_mode))
        token = token_at(self._backend, ASKED, numbers[-1]) if len(numbers) == count else ""
        return kv_pb2.LeaseListResponse(
            header=self._backend.header_for(context), lease_ids=numbers, next_page_token=token
        )

"""The lease calls of KVService, each translated to an internal command.

Guarantees: the same as grpc/kv.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls). Set attaches keys to a lease
(grpc/kv).
Reference: redan/kv/v1/kv.proto; commands/internal/leases.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from kvservice.commands.internal.leases import GET, GRANT, KEEP, LIST, REVOKE
from kvservice.grpc.backend import Backend
from kvservice.grpc.commands import duration_of, integer_of, lease_number, list_of, ttl_ms
from kvservice.grpc.lease_access import Use, check_lease
from kvservice.grpc.scan import cursor_in, token_at
from kvservice.grpc.session import Steps
from kvservice.grpc.status import InvalidField
from kvservice.grpc.steps import Caller, Fields
from redan.kv.v1 import kv_pb2

TTL_MS: Final = range(1_000, 30 * 86_400_000 + 1)
"""A shorter lease would expire at every failover. For a longer one, use a key with a TTL."""
ASKED: Final = b"leases"
"""The query that LeaseList's page tokens are bound to."""
PAGE_MAX: Final = 10_000
PAGE_DEFAULT: Final = 1_000


class LeaseCalls:
    """The calls of KVService whose names begin with Lease."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    def grant(self, request: kv_pb2.LeaseGrantRequest, caller: Caller) -> Steps[Fields]:
        """REDAN.LEASE.GRANT."""
        if not request.HasField("ttl"):
            raise InvalidField("ttl", "is required")
        milliseconds = ttl_ms(request.ttl, "ttl")
        if milliseconds not in TTL_MS:
            raise InvalidField("ttl", f"must be between 1 second and 30 days, got {milliseconds} ms")
        number = integer_of((yield caller.wrapped(request, [GRANT, b"%d" % milliseconds, caller.client.user])))
        return {"lease_id": number, "ttl": duration_of(milliseconds)}

    def keep_alive(self, request: kv_pb2.LeaseKeepAliveRequest, caller: Caller) -> Steps[Fields]:
        """REDAN.LEASE.KEEP."""
        number = lease_number(request.lease_id)
        if caller.is_restricted:
            yield partial(check_lease, self._backend, number, Use.RENEW)
        milliseconds = integer_of((yield [KEEP, number]))
        return {"ttl": duration_of(milliseconds)}

    def revoke(self, request: kv_pb2.LeaseRevokeRequest, caller: Caller) -> Steps[Fields]:
        """REDAN.LEASE.REVOKE."""
        number = lease_number(request.lease_id)
        if caller.is_restricted:
            yield partial(check_lease, self._backend, number, Use.REVOKE)
        deleted = integer_of((yield caller.wrapped(request, [REVOKE, number])))
        return {"deleted": deleted}

    def get(self, request: kv_pb2.LeaseGetRequest, caller: Caller) -> Steps[Fields]:
        """REDAN.LEASE.GET."""
        number = lease_number(request.lease_id)
        if caller.is_restricted and request.with_attached:
            yield partial(check_lease, self._backend, number, Use.LIST_KEYS)
        caller.choose(0, request.read_mode)
        args = [GET, number, b"%d" % request.with_attached]
        remaining_ms, milliseconds, keys, locks = list_of((yield args))
        return {
            "remaining": duration_of(remaining_ms),
            "ttl": duration_of(milliseconds),
            "keys": map(tuple, keys),
            "locks": locks,
        }

    def list(self, request: kv_pb2.LeaseListRequest, caller: Caller) -> Steps[Fields]:
        """REDAN.LEASE.LIST."""
        if request.page_size > PAGE_MAX:
            raise InvalidField("page_size", f"must be between 0 and {PAGE_MAX}, got {request.page_size}")
        last = cursor_in(self._backend, request.page_token, ASKED)
        count = request.page_size or PAGE_DEFAULT
        caller.choose(0, request.read_mode)
        args = [LIST, b"%d" % last, b"%d" % count]
        numbers = list_of((yield args))
        token = token_at(self._backend, ASKED, numbers[-1]) if len(numbers) == count else ""
        return {"lease_ids": numbers, "next_page_token": token}

"""The calls about leases and locks as values.

Guarantees and what is left to the caller: as redan_client.requests.
Reference: proto/redan/kv/v1/kv.proto.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from google.protobuf.duration_pb2 import Duration

from redan_client.calls import Call, RequestIds, Text, duration, encoded
from redan_client.stubs import kv_pb2


@dataclass(frozen=True, slots=True)
class LeaseInfo:
    """The state of a lease."""

    remaining: float
    """Seconds until the lease expires, unless it is renewed."""
    ttl: float
    """The full TTL in seconds, which each renewal restores."""
    keys: list[tuple[int, bytes]]
    """The keys attached to the lease, as (database, key) pairs."""
    locks: list[bytes]
    """The names of the locks that the lease holds."""


class LockInfo(NamedTuple):
    """The state of a lock."""

    lease_id: int
    """The lease that holds it; 0 if the lock is free."""
    token: int
    """The holder's fencing token; 0 if the lock is free."""
    waiting: int
    """The number of clients waiting for the lock."""


class CoordinationRequests(RequestIds):
    """Makes them for one client."""

    def grant_lease(self, ttl: float) -> Call[tuple[int, float]]:
        """Make a lease; read its number and how many seconds it lives."""
        request = kv_pb2.LeaseGrantRequest(ttl=duration(ttl), request_id=self.new_id())
        return Call(
            "LeaseGrant", request, lambda response: (int(response.lease_id), seconds(response.ttl)), self._request_ids
        )

    def keep_alive(self, lease_id: int) -> Call[float]:
        """Put off the end of a lease; read how many seconds it lives from then on."""
        request = kv_pb2.LeaseKeepAliveRequest(lease_id=lease_id)
        return Call("LeaseKeepAlive", request, lambda response: seconds(response.ttl), runs_once=True)

    def revoke_lease(self, lease_id: int) -> Call[int]:
        """End a lease; read how many keys went with it."""
        request = kv_pb2.LeaseRevokeRequest(lease_id=lease_id, request_id=self.new_id())
        return Call("LeaseRevoke", request, lambda response: int(response.deleted), self._request_ids)

    def get_lease(self, lease_id: int) -> Call[LeaseInfo]:
        """Read the state of a lease."""
        request = kv_pb2.LeaseGetRequest(lease_id=lease_id, with_attached=True)
        return Call("LeaseGet", request, _lease_info, runs_once=True, only_reads=True)

    def list_leases(self, token: str) -> Call[tuple[list[int], str]]:
        """Read a page of numbers of leases, and what to ask the next one with."""
        request = kv_pb2.LeaseListRequest(page_token=token)
        return Call(
            "LeaseList",
            request,
            lambda response: (list(response.lease_ids), response.next_page_token),
            runs_once=True,
            only_reads=True,
        )

    def lock(self, name: Text, lease_id: int, wait: float) -> Call[int | None]:
        """Build a Lock call. Its result is the token, or None if another lease holds the lock."""
        request = kv_pb2.LockRequest(name=encoded(name), lease_id=lease_id, wait=duration(wait) if wait else None)
        # For the same lease the answer is the same.
        return Call(
            "Lock", request, lambda response: response.token if response.acquired else None, runs_once=True, waits=wait
        )

    def unlock(self, name: Text, lease_id: int) -> Call[bool]:
        """Let go of a lock."""
        request = kv_pb2.UnlockRequest(name=encoded(name), lease_id=lease_id)
        return Call("Unlock", request, lambda response: bool(response.released), runs_once=True)

    def get_lock(self, name: Text) -> Call[LockInfo]:
        """Read the state of a lock."""
        return Call(
            "LockGet",
            kv_pb2.LockGetRequest(name=encoded(name)),
            lambda response: LockInfo(response.lease_id, response.token, response.waiting),
            runs_once=True,
            only_reads=True,
        )


def seconds(time: Duration) -> float:
    """Return a duration in seconds."""
    return time.seconds + time.nanos / 1e9


def _lease_info(response: kv_pb2.LeaseGetResponse) -> LeaseInfo:
    keys = [(place.database, place.key) for place in response.keys]
    return LeaseInfo(seconds(response.remaining), seconds(response.ttl), keys, list(response.locks))

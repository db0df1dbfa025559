"""Leases and locks for tests of the HTTP API, taken through gRPC. Nobody renews them."""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import Any

import grpc

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.waiting import until


class Locker:
    """A gRPC client whose waiting calls end with its channel."""

    def __init__(self, channel: grpc.Channel) -> None:
        self.stub: Any = kv_pb2_grpc.KVServiceStub(channel)
        self._waiting_calls: list[object] = []

    def lease(self, *keys: bytes, db: int = 0, ttl_s: int = 3600) -> int:
        """Grant a lease, attach keys to it, and return its id."""
        request = kv_pb2.LeaseGrantRequest(ttl=timedelta(seconds=ttl_s))
        lease: int = self.stub.LeaseGrant(request, timeout=TIMEOUT_S).lease_id
        for key in keys:
            self.stub.Set(kv_pb2.SetRequest(database=db, key=key, value=b"ready", lease_id=lease), timeout=TIMEOUT_S)
        return lease

    def lock(self, name: bytes, lease: int, waiting: int = 0) -> int:
        """Acquire a free lock, let some new leases wait for it, and return its token."""
        token: int = self.stub.Lock(kv_pb2.LockRequest(name=name, lease_id=lease), timeout=TIMEOUT_S).token
        for _ in range(waiting):
            self.wait(name)
        return token

    def wait(self, name: bytes) -> int:
        """Put a new lease at the end of a lock's queue, and return its id."""
        lease, state = self.lease(), kv_pb2.LockGetRequest(name=name)
        before = self.stub.LockGet(state).waiting
        request = kv_pb2.LockRequest(name=name, lease_id=lease, wait=timedelta(hours=1))
        self._waiting_calls.append(self.stub.Lock.future(request))
        until(lambda: self.stub.LockGet(state).waiting > before, "the call to wait")
        return lease


@contextmanager
def locker_of(node: NodeProcess) -> Iterator[Locker]:
    with grpc.insecure_channel("{}:{}".format(*node.addresses["grpc"])) as channel:
        yield Locker(channel)

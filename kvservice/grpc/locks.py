"""The lock calls of KVService, each translated to an internal command.

Guarantees: the same as grpc/kv. A waiting call ends at its deadline and leaves the lock's queue.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls).
Reference: redan/kv/v1/kv.proto; commands/internal/locks, dispatch/clients/lock_calls.
"""

from __future__ import annotations

from asyncio import get_running_loop
from functools import partial

from kvservice.commands.internal.locks import GET, LOCK, UNLOCK
from kvservice.errors import LeaseNotFound
from kvservice.grpc.backend import Backend
from kvservice.grpc.commands import check_key, integer_of, lease_number, list_of, ttl_ms
from kvservice.grpc.lease_access import Use, check_lease
from kvservice.grpc.session import ApiSession, Steps
from kvservice.grpc.status import InvalidField
from kvservice.grpc.steps import Caller, Fields
from kvservice.node.commands.lock_waits import WAIT
from redan.kv.v1 import kv_pb2


def _give_up(session: ApiSession) -> None:
    """Stop waiting for the lock, because the wait has timed out."""
    if session.awaited is not None and session.awaited.give_up is not None:
        session.awaited.give_up()


class LockCalls:
    """Lock, Unlock and LockGet."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend

    def _name(self, name: bytes) -> bytes:
        if not name:
            raise InvalidField("name", "is required")
        return check_key(name, "name", self._backend.config)

    def lock(self, request: kv_pb2.LockRequest, caller: Caller) -> Steps[Fields]:
        """REDAN.LOCK, or REDAN.LOCK.WAIT."""
        name, lease = self._name(request.name), lease_number(request.lease_id)
        if caller.is_restricted:
            yield partial(check_lease, self._backend, lease, Use.LOCK)
        if request.HasField("wait") and request.wait.ToNanoseconds():
            token = yield partial(self._wait, name, lease, ttl_ms(request.wait, "wait"))
        else:
            token = integer_of((yield [LOCK, name, lease, b""]))
        return {"acquired": token > 0, "token": token}

    async def _wait(self, name: bytes, lease: bytes, milliseconds: int, session: ApiSession) -> int:
        session.require_command(WAIT, name, lease)
        timer = get_running_loop().call_later(milliseconds / 1000, _give_up, session)
        try:
            [reply] = await session.run([[WAIT, name, lease]])
        finally:
            timer.cancel()
        return integer_of(reply)

    def unlock(self, request: kv_pb2.UnlockRequest, caller: Caller) -> Steps[Fields]:
        """REDAN.UNLOCK."""
        name, lease = self._name(request.name), lease_number(request.lease_id)
        if caller.is_restricted and not (yield partial(self._may_unlock, lease)):
            return {"released": False}
        return {"released": integer_of((yield [UNLOCK, name, lease])) == 1}

    async def _may_unlock(self, lease: bytes, session: ApiSession) -> bool:
        """Return False if there is no such lease. Raise NoPermission."""
        try:
            await check_lease(self._backend, lease, Use.LOCK, session)
        except LeaseNotFound:
            return False
        return True

    def get(self, request: kv_pb2.LockGetRequest, caller: Caller) -> Steps[Fields]:
        """REDAN.LOCK.GET."""
        args = [GET, self._name(request.name)]
        caller.choose(0, request.read_mode)
        lease_id, token, waiting = list_of((yield args))
        return {"lease_id": lease_id, "token": token, "waiting": waiting}

"""The lock calls of KVService, each translated to an internal command.

Guarantees: the same as grpc/kv. A waiting call ends at its deadline and leaves the lock's queue.
Leaves to the caller: decoding, admission, and mapping errors to a status (grpc/calls).
Reference: redan/kv/v1/kv.proto; commands/internal/locks, dispatch/clients/lock_calls.
"""

from __future__ import annotations

from asyncio import get_running_loop

from kvservice.commands.internal.locks import GET, LOCK, UNLOCK
from kvservice.errors import LeaseNotFound
from kvservice.grpc.backend import Backend
from kvservice.grpc.calls import CallContext
from kvservice.grpc.commands import check_key, integer_of, lease_number, list_of, ttl_ms
from kvservice.grpc.lease_access import Use, check_lease
from kvservice.grpc.session import ApiSession
from kvservice.grpc.status import InvalidField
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

    async def lock(self, request: kv_pb2.LockRequest, context: CallContext) -> kv_pb2.LockResponse:
        """REDAN.LOCK, or REDAN.LOCK.WAIT."""
        name, lease = self._name(request.name), lease_number(request.lease_id)
        await check_lease(self._backend, context, request.lease_id, Use.LOCK)
        if request.HasField("wait") and request.wait.ToNanoseconds():
            token = await self._wait(context, name, lease, ttl_ms(request.wait, "wait"))
        else:
            token = integer_of(await self._backend.one(context, 0, [LOCK, name, lease, b""]))
        return kv_pb2.LockResponse(header=self._backend.header_for(context), acquired=token > 0, token=token)

    async def _wait(self, context: CallContext, name: bytes, lease: bytes, milliseconds: int) -> int:
        session = self._backend.session(context)
        session.require_command(WAIT, name, lease)
        timer = get_running_loop().call_later(milliseconds / 1000, _give_up, session)
        try:
            [reply] = await session.run([[WAIT, name, lease]])
        finally:
            timer.cancel()
        return integer_of(reply)

    async def unlock(self, request: kv_pb2.UnlockRequest, context: CallContext) -> kv_pb2.UnlockResponse:
        """REDAN.UNLOCK."""
        args = [UNLOCK, self._name(request.name), lease_number(request.lease_id)]
        try:
            await check_lease(self._backend, context, request.lease_id, Use.LOCK)
        except LeaseNotFound:
            return kv_pb2.UnlockResponse(header=self._backend.header_for(context), released=False)
        released = integer_of(await self._backend.one(context, 0, args)) == 1
        return kv_pb2.UnlockResponse(header=self._backend.header_for(context), released=released)

    async def get(self, request: kv_pb2.LockGetRequest, context: CallContext) -> kv_pb2.LockGetResponse:
        """REDAN.LOCK.GET."""
        args = [GET, self._name(request.name)]
        lease_id, token, waiting = list_of(await self._backend.one(context, 0, args, request.read_mode))
        return kv_pb2.LockGetResponse(
            header=self._backend.header_for(context), lease_id=lease_id, token=token, waiting=waiting
        )

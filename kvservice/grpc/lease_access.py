"""Decides what a restricted user may do with a lease. docs/reference/permissions.md has the rules as a table.

A lease's id is no secret. What protects it is its owner, and as in etcd the permissions on its keys. The lease is read
before the call's own command, because each node interprets the rules of users itself, and a log entry must not.

Guarantees: no key of another user keeps the owner from renewing a lease, attaching keys or using locks.
Leaves to the caller: the call's own command, which is checked like any other.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple

from kvservice.commands.internal.leases import ACCESS, BORROW, GET, KEEP
from kvservice.errors import LeaseNotFound, NoPermission
from kvservice.grpc.backend import Backend
from kvservice.grpc.commands import lease_number, list_of, succeeded
from kvservice.grpc.session import ApiSession
from kvservice.node.acl.checks import denial, may_set_keys_of
from kvservice.node.acl.rules import User
from kvservice.protocol.reply import ErrorReply
from kvservice.protocol.table import Args
from kvservice.state_machine.tables.leases import Place
from redan.kv.v1 import kv_pb2


class Use(Enum):
    """What a call does with a lease, apart from attaching a key."""

    LIST_KEYS = auto()
    RENEW = auto()
    REVOKE = auto()
    LOCK = auto()
    """Takes or releases a lock."""


class LeaseState(NamedTuple):
    """The reply of REDAN.LEASE.ACCESS."""

    owner: bytes
    is_borrowed: bool
    has_locks: bool
    keys: list[Place]


async def check_lease(backend: Backend, number: bytes, use: Use, session: ApiSession) -> None:
    """Raise NoPermission unless the caller may use a lease in this way. Raise LeaseNotFound."""
    if session.forbids is None:
        return
    session.check(*((GET, number, b"1") if use is Use.LIST_KEYS else (KEEP, number)))
    # Listing and revoking read or delete the keys, so the owner needs the permission for them too.
    lease = await _read(session, number, skips_own_keys=use in (Use.RENEW, Use.LOCK))
    if lease is None:
        return
    _check_keys(session, lease.keys, is_read=use is Use.LIST_KEYS)
    if use is Use.LIST_KEYS or _other_owner(backend, session, lease) is None:
        return
    if use is Use.LOCK or lease.has_locks or not lease.keys or (use is Use.REVOKE and lease.is_borrowed):
        raise NoPermission("the lease belongs to another user")


async def check_attach(
    backend: Backend, request: kv_pb2.SetRequest | kv_pb2.CompareAndSwapRequest, session: ApiSession
) -> None:
    """Raise NoPermission if a request attaches its key to a lease, and the caller may not. Raise LeaseNotFound."""
    if session.forbids is None or not request.lease_id:
        return
    number, place = lease_number(request.lease_id), (request.database, request.key)
    _check_keys(session, [place])
    if (lease := await _read(session, number, skips_own_keys=True)) is None:
        return
    _check_keys(session, lease.keys)
    if (owner := _other_owner(backend, session, lease)) is None:
        return
    table = backend.table
    # With a key that it may not write, the owner could no longer revoke its lease.
    if any(denial(owner, table, table.spec_for(args), args) for args in commands_for(place)):
        raise NoPermission("the lease belongs to another user, who may not write this key")
    if not (lease.keys or lease.is_borrowed):
        [reply] = await session.run([[BORROW, number]])
        succeeded(reply)


def commands_for(place: Place, *, is_read: bool = False) -> list[Args]:
    """Return the commands by which a Redis client would write or read a key."""
    database, key = place
    command = [b"GET", key] if is_read else [b"SET", key, b""]
    return [[b"SELECT", b"%d" % database], command] if database else [command]


def _check_keys(session: ApiSession, keys: list[Place], *, is_read: bool = False) -> None:
    for place in keys:
        for args in commands_for(place, is_read=is_read):
            session.check(*args)


def _other_owner(backend: Backend, session: ApiSession, lease: LeaseState) -> User | None:
    """Return the owner of a lease; None if it has none, or the caller is the owner or may write all of its keys."""
    permissions = backend.this_node.permissions
    owner = permissions.find(lease.owner) if lease.owner and lease.owner != session.user else None
    caller = permissions.find(session.user)
    return None if owner is None or (caller is not None and may_set_keys_of(caller, owner)) else owner


async def _read(session: ApiSession, number: bytes, *, skips_own_keys: bool) -> LeaseState | None:
    """Return a lease, or None if it has ended: a retry with a request id may still get its first reply."""
    args = [ACCESS, number, session.user if skips_own_keys else b""]
    # This read is the node's own, so the caller needs no permission for it.
    reader = session.unrestricted()
    try:
        reader.read_as(kv_pb2.READ_MODE_LINEARIZABLE)
        [reply] = await reader.run([args])
    finally:
        reader.forget()
    if isinstance(reply, ErrorReply) and reply.cause.reason == LeaseNotFound.reason:
        return None
    if reply is None:
        # Otherwise the call could reach a lease that is granted to another user right now.
        raise LeaseNotFound
    return LeaseState(*list_of(reply))

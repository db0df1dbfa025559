"""The paginated list of leases, with their locks and keys.

It runs the commands of gRPC's LeaseList, LeaseGet and LockGet, so it works on any shard.

Guarantees: a user learns what those calls would reveal, and no more. In particular, the keys and locks of a lease are
    listed only if the user may GET all of its keys. A lease that lives from the first page to the last is on one page.
Leaves to the caller: a page is no snapshot, because its leases and locks are read one after another.
"""

from __future__ import annotations

from typing import Annotated, Any, Final

from msgspec import UNSET, Meta, Struct, UnsetType

from kvservice.commands.internal import leases, locks
from kvservice.errors import LeaseNotFound
from kvservice.grpc.commands import list_of
from kvservice.grpc.lease_access import commands_for
from kvservice.http.api.call import Call
from kvservice.http.api.values import Bytes, Limit, Strict, from_json, query_bytes, to_json
from kvservice.protocol.reply import ErrorReply
from kvservice.protocol.reply_size import size_of

NAMES_MAX: Final = 20
"""The keys, and the locks, that are listed for one lease. It may have 10,000 of each."""
BATCH_LEASES: Final = 10
"""Read in one round trip. The reply for a lease has all of its names."""
PAGE_BYTES: Final = 256 * 1024
"""A page ends with the lease whose names exceed this, because each key's permission is checked on the event loop."""
PAGE_LOCKS: Final = 1000
"""Likewise for the listed locks, each of which takes a command."""


class LeasesQuery(Strict):
    """Which leases to list."""

    lock: Annotated[str, Meta(description="Only this lock, and the lease that holds it.")] = ""
    id: Annotated[int, Meta(ge=0, le=2**53, description="Only this lease.")] = 0
    with_locks: Annotated[bool, Meta(description="Only leases that hold a lock.")] = False
    cursor: Annotated[
        str, Meta(pattern="^[0-9]{1,18}$", description="The previous page's cursor; 0 for the first page.")
    ] = "0"
    limit: Limit = 50


class HeldLock(Struct):
    """A lock with its fencing token, and the number of leases that wait for it."""

    name: Bytes
    token: int
    waiting: int
    waiters: Annotated[list[int], Meta(description="The first 20 of those leases, in order.")] | UnsetType = UNSET


class AttachedKey(Struct):
    """A key that is deleted when its lease ends."""

    db: int
    key: Bytes


class Lease(Struct):
    """A lease with its first 20 locks and keys. These and their counts are omitted unless the user may GET all keys."""

    id: int
    remaining_ms: int
    ttl_ms: int
    locks: list[HeldLock] | UnsetType = UNSET
    lock_count: int | UnsetType = UNSET
    keys: list[AttachedKey] | UnsetType = UNSET
    key_count: int | UnsetType = UNSET


class LeasePage(Struct):
    """Leases, the oldest first. The cursor is null on the last page."""

    leases: list[Lease]
    cursor: str | None


async def list_leases(call: Call, query: LeasesQuery) -> LeasePage:
    """List leases with their locks and keys.

    A page may be shorter than the limit and still have a cursor. Continue until the cursor is null.
    """
    call.session.skips_slow_log = True  # as for the scans of http/api/listing
    if query.lock:
        return LeasePage(await _holder_of(call, query_bytes(query.lock)), None)
    listing = locks.HOLDERS if query.with_locks else leases.LIST
    page = (query.cursor.encode(), b"%d" % (query.limit + 1))
    numbers = [query.id] if query.id else list_of(await call.run(listing, *page))
    states = await _read(call, numbers[: query.limit])
    wanted = {number: state for number, state in states.items() if state and (state[-1] or not query.with_locks)}
    found = [_lease_of(call, number, state) for number, state in wanted.items()]
    await _add_locks(call, [(lease, name) for lease, names in found for name in names])
    await _add_waiters(call, [lock for lease, _ in found for lock in lease.locks or ()])
    cursor = str([*states][-1]) if len(states) < len(numbers) else None
    return LeasePage([lease for lease, _ in found], cursor)


async def _holder_of(call: Call, name: bytes) -> list[Lease]:
    """Return the lease that holds a lock, with only that lock; an empty list if the lock is free."""
    number, token, waiting = list_of(await call.run(locks.GET, name))
    state = (await _read(call, [number]))[number] if number else None
    if state is None:
        return []
    lease, _ = _lease_of(call, number, state)
    # LockGet reveals this much to every user who knows the name.
    lease.locks = [HeldLock(to_json(name), token, waiting)]
    await _add_waiters(call, lease.locks)
    return [lease]


async def _read(call: Call, numbers: list[int]) -> dict[int, list[Any] | None]:
    """Return the replies of REDAN.LEASE.GET until a page is full, with None for a lease that has ended."""
    states: dict[int, list[Any] | None] = {}
    size_bytes = lock_count = 0
    for start in range(0, len(numbers), BATCH_LEASES):
        batch = numbers[start : start + BATCH_LEASES]
        replies = await call.session.run([[leases.GET, b"%d" % number, b"1"] for number in batch])
        for number, reply in zip(batch, replies, strict=True):
            has_ended = isinstance(reply, ErrorReply) and reply.cause.reason == LeaseNotFound.reason
            state = states[number] = None if has_ended else list_of(reply)
            size_bytes += size_of(reply)
            lock_count += min(len(state[-1]), NAMES_MAX) if state else 0
            if size_bytes > PAGE_BYTES or lock_count >= PAGE_LOCKS:
                return states
    return states


def _lease_of(call: Call, number: int, state: list[Any]) -> tuple[Lease, list[bytes]]:
    """Return a lease without its locks, and the names of the locks to list."""
    remaining_ms, ttl_ms, keys, names = state
    if not all(call.may(*command) for db, key in keys for command in commands_for((db, key), is_read=True)):
        return Lease(number, remaining_ms, ttl_ms), []
    attached = [AttachedKey(db, to_json(key)) for db, key in keys[:NAMES_MAX]]
    return Lease(number, remaining_ms, ttl_ms, [], len(names), attached, len(keys)), names[:NAMES_MAX]


async def _add_locks(call: Call, held: list[tuple[Lease, bytes]]) -> None:
    """Add each lock to its lease, unless the lease has released it since it was read."""
    replies = await call.session.run([[locks.GET, name] for _, name in held]) if held else []
    for (lease, name), reply in zip(held, replies, strict=True):
        holder, token, waiting = list_of(reply)
        if holder == lease.id and lease.locks is not UNSET:
            lease.locks.append(HeldLock(to_json(name), token, waiting))


async def _add_waiters(call: Call, held: list[HeldLock]) -> None:
    """Name the leases that wait."""
    wanted = [lock for lock in held if lock.waiting]
    commands = [[locks.WAITERS, from_json(lock.name), b"%d" % NAMES_MAX] for lock in wanted]
    for lock, reply in zip(wanted, await call.session.run([*commands]) if wanted else [], strict=True):
        if not isinstance(reply, ErrorReply):
            lock.waiters = list_of(reply)

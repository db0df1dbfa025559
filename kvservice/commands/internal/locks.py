"""Internal commands for locks (state_machine/tables/locks).

In the log::

    REDAN.LOCK <name> <lease> <call>          acquires a lock for a lease and answers the fencing token, or 0 if another
                                              lease holds it. If a call is named, it waits, and the answer is WAITS
    REDAN.LOCK.LEAVE <name> <lease> <call>    ends the wait of the call, and answers the token if the lease holds the
                                              lock by now, else 0
    REDAN.UNLOCK <name> <lease>               releases the lock or leaves its queue; answers 1 if the lease held it

As reads::

    REDAN.LOCK.GET <name>                     answers the lease that holds it, the token, and how many leases wait
    REDAN.LOCK.WAITERS <name> <count>         answers the first leases that wait for it
    REDAN.LOCK.HOLDERS <lease> <count>        answers the leases after the given one that hold a lock, expired or not

Guarantees: a repeated request with the same lease gets the same token. A lock whose lease has expired is free.
Leaves to the caller: a unique name for each call (dispatch/clients/lock_calls).
"""

from __future__ import annotations

from heapq import nsmallest
from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.internal.leases import live
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args, CheckedAs
from kvservice.state_machine.context import Context
from kvservice.state_machine.slot_check import at_home
from kvservice.state_machine.tables.blocked_clients import WAITS
from kvservice.state_machine.tables.leases import LeaseTable

LOCK: Final = b"REDAN.LOCK"
LEAVE: Final = b"REDAN.LOCK.LEAVE"
UNLOCK: Final = b"REDAN.UNLOCK"
GET: Final = b"REDAN.LOCK.GET"
WAITERS: Final = b"REDAN.LOCK.WAITERS"
HOLDERS: Final = b"REDAN.LOCK.HOLDERS"

command = CommandGroup()


@command.internal(LOCK, 4, "write", checked_as=CheckedAs("set"), slot_keys=at_home)
def lock(context: Context, args: Args) -> Reply:
    """Acquire a lock, or wait for it."""
    lease = live(context, args[2])
    token = context.tables.of(LeaseTable).lock(lease, bytes(args[1]), bytes(args[3]), context.clock.stamp_ms)
    return WAITS if token is None else token


@command.internal(LEAVE, 4, "write", slot_keys=at_home)
def leave(context: Context, args: Args) -> Reply:
    """End a call's wait for a lock."""
    context.tables.of(LeaseTable).locks.leave(args[3], 0)
    return _token_of(context, args[1], int(args[2]))


def _token_of(context: Context, name: bytes, lease: int) -> int:
    """Return the fencing token if an unexpired lease holds the lock, else 0."""
    held = context.tables.of(LeaseTable).holder(name, context.clock.has_reached)
    return held.token if held is not None and held.lease == lease else 0


@command.internal(UNLOCK, 3, "write", checked_as=CheckedAs("set"), slot_keys=at_home)
def unlock(context: Context, args: Args) -> Reply:
    """Release a lock."""
    return int(context.tables.of(LeaseTable).unlock(int(args[2]), args[1], context.clock.stamp_ms))


@command.internal(GET, 2, "readonly", checked_as=CheckedAs("get"), slot_keys=at_home)
def get(context: Context, args: Args) -> Reply:
    """Return the holder's lease, its token, and the number of waiting leases."""
    table = context.tables.of(LeaseTable)
    held, waiting = table.holder(args[1], context.clock.has_reached), table.locks.count_waiting(args[1])
    return [0, 0, waiting] if held is None else [held.lease, held.token, waiting]


@command.internal(WAITERS, 3, "readonly", checked_as=CheckedAs("get"), slot_keys=at_home)
def waiters(context: Context, args: Args) -> Reply:
    """Return the leases that are next in a lock's queue."""
    return [*context.tables.of(LeaseTable).locks.waiters(args[1])[: int(args[2])]]


@command.internal(HOLDERS, 3, "readonly", checked_as=CheckedAs("get"), slot_keys=at_home)
def holders(context: Context, args: Args) -> Reply:
    """Return a page of the leases that hold locks, in the order in which they were created."""
    after, leases = int(args[1]), context.tables.of(LeaseTable).locks.holders()
    return [*nsmallest(int(args[2]), (lease for lease in leases if lease > after))]

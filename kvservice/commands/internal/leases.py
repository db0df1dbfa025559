"""Internal commands for leases (state_machine/tables/leases).

In the log::

    REDAN.LEASE.GRANT <ttl in ms> [<owner>]      creates a lease, and answers its number
    REDAN.LEASE.KEEP <lease>                     renews it for its TTL, and answers the TTL
    REDAN.LEASE.REVOKE <lease>                   ends it, deletes its keys, and answers their number
    REDAN.LEASE.SET <lease> <key> <text> [NX|XX] [GET]
                                                 like SET, but the key expires with the lease
    REDAN.LEASE.BORROW <lease>                   records that another user than its owner attaches its first key
    REDAN.LEASE.PASSED <lease> …                 removes each of these leases that has expired

As reads::

    REDAN.LEASE.GET <lease> <0|1>                answers its remaining ms and its TTL; with 1 also its keys and locks
    REDAN.LEASE.ACCESS <lease> <user>            answers what decides who may use it (grpc/lease_access)
    REDAN.LEASE.LIST <lease> <count>             answers the numbers of the leases after the given one

Guarantees: an expired lease is LEASE_NOT_FOUND, even before it is removed.
Leaves to the caller: validating the arguments (grpc/leases).
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.keyspace.events import GENERIC
from kvservice.protocol.auditing import Audit
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.protocol.table import Args, CheckedAs, KeySpec
from kvservice.state_machine.context import Context
from kvservice.state_machine.slot_check import at_home, with_home
from kvservice.state_machine.tables.leases import Lease, LeaseTable

GRANT: Final = b"REDAN.LEASE.GRANT"
KEEP: Final = b"REDAN.LEASE.KEEP"
REVOKE: Final = b"REDAN.LEASE.REVOKE"
SET: Final = b"REDAN.LEASE.SET"
PASSED: Final = b"REDAN.LEASE.PASSED"
GET: Final = b"REDAN.LEASE.GET"
LIST: Final = b"REDAN.LEASE.LIST"
ACCESS: Final = b"REDAN.LEASE.ACCESS"
BORROW: Final = b"REDAN.LEASE.BORROW"
KEY_AT: Final = 2
"""Position of the key that is set."""

command = CommandGroup()


def live(context: Context, number: bytes) -> Lease:
    """Return an unexpired lease. Raise LeaseNotFound."""
    return context.tables.of(LeaseTable).live(int(number), context.clock.has_reached)


@command.internal(
    GRANT, -2, "write", checked_as=CheckedAs("set"),
    slot_keys=at_home,
)  # fmt: skip
def grant(context: Context, args: Args) -> Reply:
    """Create a lease."""
    return context.tables.of(LeaseTable).grant(int(args[1]), context.clock.stamp_ms, *map(bytes, args[2:])).number


@command.internal(BORROW, 2, "write", slot_keys=at_home)
def borrow(context: Context, args: Args) -> Reply:
    """Mark a lease that has an owner as borrowed."""
    lease = live(context, args[1])
    context.tables.of(LeaseTable).update(lease._replace(is_borrowed=bool(lease.owner)))
    return OK


@command.internal(ACCESS, 3, "readonly", slot_keys=at_home)
def access(context: Context, args: Args) -> Reply:
    """Return a lease's owner, whether it is borrowed, whether it has locks, and its keys unless the user is the owner.

    The reply is None for a number that no lease has had yet.
    """
    table = context.tables.of(LeaseTable)
    if table.may_be_granted(int(args[1])):
        return None
    lease = live(context, args[1])
    places = [] if lease.owner and lease.owner == args[2] else table.keys_of(lease, context.databases)
    keys: list[Reply] = [[index, key] for index, key in places]
    return [lease.owner, int(lease.is_borrowed), int(table.locks.are_used_by(lease.number)), keys]


@command.internal(KEEP, 2, "write", checked_as=CheckedAs("set"), slot_keys=at_home)
def keep(context: Context, args: Args) -> Reply:
    """Renew a lease and the expiry times of its keys."""
    lease = live(context, args[1])
    context.tables.of(LeaseTable).renew(lease, context.clock.stamp_ms, context.databases)
    return lease.ttl_ms


@command.internal(REVOKE, 2, "write", checked_as=CheckedAs("set"), slot_keys=at_home, audit=Audit("LeaseRevoke"))
def revoke(context: Context, args: Args) -> Reply:
    """End a lease, and remove its keys."""
    lease, table = live(context, args[1]), context.tables.of(LeaseTable)
    keys = table.keys_of(lease, context.databases)
    table.end(lease.number, context.clock.stamp_ms)
    db = context.db
    for index, key in keys:
        context.db = context.databases[index]
        context.db.delete(key)
        if context.on_event is not None:
            context.on_event(GENERIC, b"del", key)
    context.db = db
    return len(keys)


@command.internal(
    SET, -4, "write denyoom", counts_as=b"SET", positions=KeySpec(2, 2), group="string",
    checked_as=CheckedAs("set", KEY_AT), slot_keys=lambda args: with_home([args[KEY_AT]]),
)  # fmt: skip
def set_(context: Context, args: Args) -> Reply:
    """Store a string that lives as long as a lease."""
    lease, table = live(context, args[1]), context.tables.of(LeaseTable)
    key, options = bytes(args[KEY_AT]), args[KEY_AT + 2 :]
    place = (context.db.index, key)
    table.make_room(lease, place, context.databases)
    exists = context.db.get(key) is not None
    reply = context.call([b"SET", key, args[KEY_AT + 1], b"PXAT", b"%d" % lease.deadline_ms, *options])
    is_refused = (b"NX" in options and exists) or (b"XX" in options and not exists)
    if not is_refused and not isinstance(reply, ErrorReply):
        table.attach(lease.number, place)
    return reply


@command.internal(PASSED, -2, "write")
def forget_passed(context: Context, args: Args) -> Reply:
    """Remove expired leases. Their keys have expired with them."""
    table, stamp_ms = context.tables.of(LeaseTable), context.clock.stamp_ms
    for number in args[1:]:
        if table.has_passed(int(number), stamp_ms):
            table.end(int(number), stamp_ms)
    return OK


@command.internal(GET, 3, "readonly", checked_as=CheckedAs("get"), slot_keys=at_home)
def get(context: Context, args: Args) -> Reply:
    """Return the remaining time and the TTL of a lease, and optionally its keys and locks."""
    lease, table = live(context, args[1]), context.tables.of(LeaseTable)
    times: list[Reply] = [lease.deadline_ms - context.clock.now_ms, lease.ttl_ms]
    if args[2] == b"0":
        return [*times, [], []]
    keys: list[Reply] = [[index, key] for index, key in table.keys_of(lease, context.databases)]
    return [*times, keys, [*table.locks.names_of(lease.number)]]


@command.internal(LIST, 3, "readonly", checked_as=CheckedAs("get"), slot_keys=at_home)
def list_(context: Context, args: Args) -> Reply:
    """Return a page of lease numbers, in the order in which the leases were created."""
    leases = context.tables.of(LeaseTable).behind(int(args[1]))
    live = (lease.number for lease in leases if not context.clock.has_reached(lease.deadline_ms))
    return list(islice(live, int(args[2])))

"""The internal commands for a log whose time is far ahead of the clocks (replication/log_time).

In the log::

    REDAN.TIME.AHEAD <ms>          notes how far it is ahead (state_machine/tables/clocks)
    REDAN.TIME.BACK <from> <to>    sets the log's time back. It is alone in its entry, whose timestamp is <to>

Setting the time back changes what was stored with the old time as follows:

    keys and hash fields    those that have expired by <from> are removed; the others keep their expiry times
    leases, blocked clients keep their remaining time, and the keys of a lease move with it
    tokens, versions        go on from the old time, and never decrease
    stream ids              go on from the last id
    other past times        become <to> if they are later, such as the delivery times of a stream's pending entries

A table that stores a time has a method ``set_back(by_ms, to_ms)``.

Guarantees: REDAN.TIME.BACK never fails, because the Raft nodes follow its timestamp as soon as they store it.
Leaves to the caller: choosing the times, and a moment at which no slot moves (dispatch/leader/log_ahead).
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.hashes.expired_fields import remove_expired_fields
from kvservice.keyspace.database import Database
from kvservice.keyspace.pausing import PIECE, each, paced
from kvservice.keyspace.sliced_sort import sorted_with_pauses
from kvservice.protocol.auditing import Audit, State
from kvservice.protocol.reply import OK, Reply
from kvservice.protocol.table import Args, no_keys
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.clocks import ClockTable
from kvservice.state_machine.tables.leases import LeaseTable
from kvservice.structures import Stream
from kvservice.structures.streams import Delivery

AHEAD: Final = b"REDAN.TIME.AHEAD"
BACK: Final = b"REDAN.TIME.BACK"
LONG: Final = 1 << 30

command = CommandGroup()


def is_set_back(payload: bytes) -> bool:
    """Return whether an entry sets the log's time back."""
    return payload.startswith(b"*3\r\n$%d\r\n%b\r\n" % (len(BACK), BACK))


@command.internal(AHEAD, 2, "write", changes=no_keys)
def _ahead(ctx: Context, args: Args) -> Reply:
    ctx.tables.of(ClockTable).note(int(args[1]), ctx.clock.stamp_ms)
    return OK


@command.internal(BACK, 3, "write", audit=Audit(step_of=State.TIME))
def _back(ctx: Context, args: Args) -> Reply:
    clock, selected = ctx.clock, ctx.db
    ctx.expect(LONG)
    clock.stamp_ms = clock.now_ms = max(clock.stamp_ms, int(args[1]))
    to_ms = min(clock.stamp_ms, int(args[2]))
    by_ms = clock.stamp_ms - to_ms
    for db in ctx.databases:
        ctx.db = db
        _remove_expired_keys(db)
        for keys in paced(db.batches()):
            _set_streams_back(db, keys, to_ms)
        remove_expired_fields(ctx)
    ctx.db = selected
    ctx.tables.of(LeaseTable).move_deadlines(-by_ms, ctx.databases)
    ctx.request_ids.set_back(to_ms)
    ctx.tables.set_back(by_ms, to_ms)
    for db in ctx.databases:
        db.set_back(by_ms)
    ctx.write_defect_ms = min(ctx.write_defect_ms, to_ms)
    clock.stamp_ms = clock.now_ms = to_ms
    return OK


def _remove_expired_keys(db: Database) -> None:
    if not db.expiry_count:
        return
    expired_ms = db.clock.expired_ms
    expired = ([key for key in keys if db.peek(key, expired_ms) is None] for keys in db.batches())
    # Nodes differ in which expired keys they still store, but must send the events of the others in one order.
    for key in sorted_with_pauses(expired):
        db.reclaim(key)


def _set_streams_back(db: Database, keys: list[bytes], to_ms: int) -> None:
    """Restart the idle times of pending entries and consumers. Otherwise no consumer could claim those entries."""
    for key in [key for key in keys if type(value := db.table.object_at(key)) is Stream and len(value.groups)]:
        stream = db.opened(key)
        assert type(stream) is Stream
        for group in stream.groups.values():
            for consumer in each(group.consumers.values()):
                consumer.seen_ms, consumer.active_ms = min(consumer.seen_ms, to_ms), min(consumer.active_ms, to_ms)
            for first in paced(range(0, len(group.pending), PIECE)):
                for entry_id, pending in [*group.pending.items(first, PIECE)]:
                    if isinstance(pending, Delivery) and pending.time_ms > to_ms:
                        stream.deliver(group, entry_id, Delivery(pending.consumer, to_ms, pending.times))

# cython: nonecheck=True
"""XREADGROUP and XACK: a consumer gets the new entries of its group, or its pending ones, and acknowledges them.

With BLOCK it waits for new entries (state_machine/tables/blocked_clients). Blocked clients are served in the order in
which they arrived, and each entry goes to one consumer of the group. As in Redis, an entry that was delivered to a
client which has disconnected stays pending for its consumer, and another one may claim it.

With CLAIM, idle pending entries come before the new ones (claiming.py). If it blocks, it also waits for an entry to
become idle (dispatch/clients/due_keys).

Guarantees: errors are raised before anything has changed.
Reference: the Redis command page of XREADGROUP; redis/src/t_stream.c, xreadCommand, for the order of the checks.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

import cython

from kvservice.commands.base.collections import found, opened, read
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.write_replies import is_full
from kvservice.commands.streams.claiming import claimed, due_test
from kvservice.commands.streams.consumers import count_lookup, group_of, noted, seen
from kvservice.commands.streams.delivery_limits import NEW, checked_counts, sizes_after
from kvservice.commands.streams.ids import id_of
from kvservice.commands.streams.pending import delivered_again
from kvservice.commands.streams.progress import note_read
from kvservice.commands.streams.reading import (
    LAST,
    LAST_ENTRY,
    Reading,
    block_ms_of,
    in_pieces,
    keys_after_streams,
    waits,
)
from kvservice.errors import RequestError
from kvservice.keyspace.pausing import PIECE, each
from kvservice.protocol.reply import NULL_ARRAY, MapReply, Reply
from kvservice.protocol.table import Args, Blocking, KeysAfter
from kvservice.state_machine.behaviour_levels import STREAMS_HAVE_REDIS_8_OPTIONS
from kvservice.state_machine.context import LONG_ELEMENTS, Context
from kvservice.structures import Stream
from kvservice.structures.entries import answered_after, extent_after
from kvservice.structures.streams import Delivery, Group

NO_END: Final = (
    "The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by "
    "specifying a proper ID, or use the > ID to get new messages. The {0} ID would just return an empty result set."
)

command = CommandGroup("stream")


@command(
    "xreadgroup GROUP=group-block(group consumer) [COUNT=count:integer] [BLOCK=milliseconds:integer] "
    "[CLAIM=min-idle-time:integer] [NOACK] STREAMS=streams(key:0+ id+)", "write blocking", keys="RO access",
    since="5.0.0", complexity="O(N) where N is the number of entries returned", find_keys=keys_after_streams,
    blocking=Blocking(b"stream", block_ms_of, keys_after_streams, waits=waits, needs_key=True, is_due=due_test),
    always_batched=True, sizes_after=sizes_after,
    more_keys=(KeysAfter("STREAMS", 4, last=-1, limit=2),),
)  # fmt: skip
def xreadgroup(ctx: Context, args: Args) -> Reply:
    """Delivers entries to a consumer of a group, and can block until there are some.

    With an id in place of ``>``, it returns the consumer's pending entries after that id.
    """
    reading: Reading = Reading(args, ctx.level)
    name = reading.group
    assert name is not None, "an XREADGROUP without a group is refused"
    at: cython.Py_ssize_t
    places: list[int] = []
    for at, key in enumerate(reading.keys):
        places.append(_start_id(ctx, key, name, args[reading.ids_at + at]))
    counts = _counts_if_short(ctx, reading, places) or checked_counts(ctx, reading, places)
    answer = MapReply()
    for at, key in enumerate(reading.keys):
        stream, count = opened(ctx, key, Stream), counts[at]
        group = stream.groups[name]
        seen(ctx, key, stream, group, reading.consumer)
        if not count:
            continue
        cost = stream.cost
        if places[at] != NEW:
            entries = in_pieces(partial(delivered_again, ctx, stream, group, reading.consumer), places[at], count)
        else:
            entries = _claimed_and_new(ctx, stream, group, reading, count)
            if not entries:
                continue
        noted(ctx, stream, cost)
        answer += (key, entries)
    return answer or NULL_ARRAY


@cython.cfunc
def _start_id(ctx: Context, key: bytes, group: bytes, text: bytes) -> int:
    """Return the id after which a consumer wants to read. Raise an error if the group or the id is invalid."""
    group_of(read(ctx, key, Stream), key, group, " in XREADGROUP with GROUP option")
    if text == b">":
        return NEW
    if text == LAST or (text == LAST_ENTRY and ctx.level >= STREAMS_HAVE_REDIS_8_OPTIONS):
        raise RequestError(NO_END.format(text.decode()))
    return id_of(text)


@cython.cfunc
def _counts_if_short(ctx: Context, reading: Reading, places: list[int]) -> list[int] | None:
    """Return how many new entries each stream has to deliver, if no limit of delivery_limits.py can apply to them."""
    if reading.claim_ms is not None:
        return None
    counts: list[int] = []
    total = 0
    at: cython.Py_ssize_t
    for at, key in enumerate(reading.keys):
        if places[at] != NEW:
            return None
        count = reading.count
        if count > 1:
            stream: Any = found(ctx, key, Stream)
            last_id = stream.groups.shared[reading.group].last_id
            count, size_bytes = extent_after(stream.entries, last_id, min(count, LONG_ELEMENTS))
            total += count
            if total >= LONG_ELEMENTS or (count > 1 and is_full(ctx, size_bytes)):
                return None
        counts.append(count)
    return counts


@cython.cfunc
def _claimed_and_new(ctx: Context, stream: Stream, group: Group, reading: Reading, count: int) -> list[Reply]:
    """Deliver new entries. With CLAIM, idle ones come first, and each has its idle time and earlier delivery count."""
    entries: list[Reply] = []
    if reading.claim_ms is not None:
        entries = claimed(ctx, stream, group, reading.consumer, reading.claim_ms, count)
        if entries:
            group.consumers[reading.consumer].active_ms = ctx.clock.now_ms
        count -= len(entries)
    new: list[Any]
    if count <= PIECE:
        new = _new(ctx, stream, group, reading, group.last_id, count)
    else:
        new = in_pieces(partial(_new, ctx, stream, group, reading), group.last_id, count)
    if reading.claim_ms is None:
        return new
    entry: Any
    for entry in each(new):
        entries.append([*entry, 0, 0])
    return entries


@cython.ccall
def _new(ctx: Context, stream: Stream, group: Group, reading: Reading, after_id: int, count: int) -> list[Reply]:
    """Deliver entries that are new to a group. Hot path."""
    ids: list[int] = []
    entries = answered_after(stream.entries, after_id, count, ids)
    if ids:
        note_read(stream, group, ids, ctx.level)
        if reading.keeps_pending:
            stream.deliver_all(group, ids, Delivery(reading.consumer, ctx.clock.now_ms, 1))
    return entries


@command(
    "xack key:0 group id+", "write fast", keys="RW update", since="5.0.0",
    complexity="O(N) where N is the number of IDs named",
)  # fmt: skip
def xack(ctx: Context, args: Args) -> Reply:
    """Acknowledges entries that were delivered to a consumer group."""
    count_lookup(ctx, args[1])
    stream = opened(ctx, args[1], Stream)
    group = stream.groups.get(args[2])
    if group is None:
        return 0
    ids = [id_of(text) for text in each(args[3:])]
    cost = stream.cost
    confirmed: cython.Py_ssize_t = 0
    for entry_id in each(ids):
        confirmed += stream.confirm(group, entry_id)
    if confirmed:
        noted(ctx, stream, cost, confirmed)
    return confirmed

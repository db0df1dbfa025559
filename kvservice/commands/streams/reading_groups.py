"""XREADGROUP: delivers new entries of a group to a consumer, or repeats those that it has not acknowledged.

With BLOCK it waits for new entries (state_machine/tables/blocked_clients). Blocked clients are served in the order in
which they arrived, and each entry goes to one consumer of the group. As in Redis, an entry that was delivered to a
client which has disconnected stays pending for its consumer, and another one may claim it.

With CLAIM, idle pending entries come before the new ones (claiming.py). If it blocks, it also waits for an entry to
become idle (dispatch/clients/due_keys).

Guarantees: errors are raised before anything has changed.
Reference: the Redis command page of XREADGROUP; redis/src/t_stream.c, xreadCommand, for the order of the checks.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final, cast

from kvservice.commands.base.collections import found, opened
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.write_replies import fitting_count, too_many_entries
from kvservice.commands.streams import groups_compiled
from kvservice.commands.streams.claiming import claimed, idle_ids, may_be_claimed
from kvservice.commands.streams.consumers import count_lookup, group_of, noted, one_more, seen
from kvservice.commands.streams.ids import id_of, shown
from kvservice.commands.streams.progress import note_read
from kvservice.commands.streams.reading import (
    LAST,
    LAST_ENTRY,
    Reading,
    block_ms_of,
    in_pieces,
    keys_after_streams,
    reading_of,
    waits,
)
from kvservice.commands.streams.repeats import bodies_after, check_repeats
from kvservice.errors import RequestError
from kvservice.keyspace.pausing import PIECE, each, pause
from kvservice.protocol.reply import NULL_ARRAY, MapReply, Reply
from kvservice.protocol.table import Args, Blocking, KeysAfter, SizeOf
from kvservice.state_machine.behaviour_levels import STREAMS_HAVE_REDIS_8_OPTIONS
from kvservice.state_machine.context import LONG_ELEMENTS, Context
from kvservice.structures import Stream
from kvservice.structures.entries import answered
from kvservice.structures.id_map import ALL
from kvservice.structures.streams import DELIVERY_BYTES, ID_MAX, Delivery, Group
from replication.feature_level import NEWEST_LEVEL

NO_END: Final = (
    "The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by "
    "specifying a proper ID, or use the > ID to get new messages. The {0} ID would just return an empty result set."
)
NEW: Final = ID_MAX
"""Stands for ``>``. As in Redis, the highest possible id means the same."""
MANY_ENTRIES: Final = 10_000
"""Fewer need no room. The compiled front relies on that: it batches a command whose COUNT has up to four digits."""
ANSWERED_BYTES: Final = 500
"""What an entry takes in the reply, which every node builds, beyond its fields and values."""

command = CommandGroup("stream")


def _is_due(args: Args) -> Callable[[object, int], bool] | None:
    """For an XREADGROUP with CLAIM, return a test of whether a value may have an entry for it at some time."""
    reading = Reading(args)
    name, idle_ms = reading.group or b"", reading.claim_ms
    if idle_ms is None:
        return None

    def is_due(value: object, now_ms: int) -> bool:
        group = value.groups.shared.get(name) if isinstance(value, Stream) else None
        return group is not None and may_be_claimed(group, now_ms - idle_ms)

    return is_due


def _sizes_after(args: Args, size_of: SizeOf) -> dict[bytes, int]:
    """Predict the memory of many deliveries. A compressed entry takes a small part of what its delivery does."""
    reading = reading_of(args, NEWEST_LEVEL)
    sizes: dict[bytes, int] = {}
    if reading.count < MANY_ENTRIES:
        return sizes
    for key, start in zip(reading.keys, args[reading.ids_at :], strict=True):
        stream = size_of.stored(key)
        if type(stream) is not Stream or (count := _count_max(stream, reading, start)) < MANY_ENTRIES:
            continue
        newest = stream.entries.nodes()[-1].values if len(stream.entries) else [b""]
        entry_bytes = ANSWERED_BYTES + DELIVERY_BYTES * reading.keeps_pending + 2 * sum(map(len, newest)) // len(newest)
        sizes[key] = size_of(key) + count * entry_bytes
    return sizes


def _count_max(stream: Stream, reading: Reading, start: bytes) -> int:
    """Return the most entries that a command gets from a stream."""
    entries, group = stream.entries, stream.groups.shared.get(reading.group or b"")
    if group is None:
        # A write that is not applied yet may create it.
        count = len(entries)
    elif start != b">":
        consumer = group.consumers.shared.get(reading.consumer)
        count = 0 if consumer is None else len(consumer.pending)
    else:
        count = 0 if reading.claim_ms is None else len(group.pending)
        # From the end, so that a group which keeps up takes no time.
        for node in reversed(entries.nodes()):
            if node.last_id <= group.last_id or count >= reading.count:
                break
            count += node.count
    return min(count, reading.count)


@command(
    "xreadgroup GROUP=group-block(group consumer) [COUNT=count:integer] [BLOCK=milliseconds:integer] "
    "[CLAIM=min-idle-time:integer] [NOACK] STREAMS=streams(key:0+ id+)", "write blocking", keys="RO access",
    since="5.0.0", complexity="O(N) where N is the number of entries returned", find_keys=keys_after_streams,
    blocking=Blocking(b"stream", block_ms_of, keys_after_streams, waits=waits, needs_key=True, is_due=_is_due),
    always_batched=True, sizes_after=_sizes_after,
    more_keys=(KeysAfter("STREAMS", 4, last=-1, limit=2),),
)  # fmt: skip
def xreadgroup(ctx: Context, args: Args) -> Reply:
    """Delivers entries to a consumer of a group, and can block until there are some.

    With an id in place of ``>``, it returns the consumer's pending entries after that id.
    """
    reading = reading_of(args, ctx.tables.level)
    name = reading.group
    assert name is not None, "an XREADGROUP without a group is refused"
    places = [_start_id(ctx, key, name, text) for key, text in zip(reading.keys, args[reading.ids_at :], strict=True)]
    if len(places) > 1:
        check_repeats(ctx, _delivered_again(ctx, reading, places))
    if reading.count >= LONG_ELEMENTS or reading.claim_ms is not None:
        ctx.expect(sum([_left(ctx, reading, *place) for place in zip(reading.keys, places, strict=True)]))
    counts = [_count_of(ctx, reading, *place) for place in zip(reading.keys, places, strict=True)]
    answer = MapReply()
    for key, after_id, count in zip(reading.keys, places, counts, strict=True):
        stream = opened(ctx, key, Stream)
        group = stream.groups[name]
        seen(ctx, key, stream, group, reading.consumer)
        cost = stream.cost
        if after_id != NEW:
            entries = in_pieces(partial(_again, ctx, stream, group, reading.consumer), after_id, count)
        elif reading.claim_ms is not None:
            entries = _claimed_and_new(ctx, stream, group, reading, reading.claim_ms, count)
            if not entries:
                continue
        elif (stream.entries.last or 0) > group.last_id:
            entries = in_pieces(partial(_new, ctx, stream, group, reading), group.last_id, count)
        else:
            continue
        noted(ctx, stream, cost)
        answer += [key, entries]
    return answer or NULL_ARRAY


groups_compiled.take_xreadgroup(xreadgroup)
command.use_compiled("xreadgroup", groups_compiled.xreadgroup)


def _start_id(ctx: Context, key: bytes, group: bytes, text: bytes) -> int:
    """Return the id after which a consumer wants to read. Raise an error if the group or the id is invalid."""
    count_lookup(ctx, key)
    group_of(found(ctx, key, Stream), key, group, " in XREADGROUP with GROUP option")
    if text == LAST or (text == LAST_ENTRY and ctx.tables.level >= STREAMS_HAVE_REDIS_8_OPTIONS):
        raise RequestError(NO_END.format(text.decode()))
    return NEW if text == b">" else id_of(text)


def _delivered_again(ctx: Context, reading: Reading, places: list[int]) -> Iterator[tuple[bytes, int]]:
    """Yield all entries of each stream whose pending ones are read several times, since any may become pending."""
    may_claim = reading.claim_ms is not None
    named = Counter(key for key, after_id in zip(reading.keys, places, strict=True) if may_claim or after_id != NEW)
    for key, times in named.items():
        if times > 1 and (stream := found(ctx, key, Stream)) is not None:
            yield from ((body, times - 1) for body in bodies_after(stream, 0, len(stream.entries)))


def _left(ctx: Context, reading: Reading, key: bytes, after_id: int) -> int:
    """Return how many entries of a stream there are to read, counting no further than a long command's size."""
    stream = found(ctx, key, Stream)
    assert stream is not None, "``_start_id`` has found it"
    group = stream.groups[reading.group or b""]
    if after_id == NEW:
        new = len(stream.entries.between(group.last_id + 1, ID_MAX, min(reading.count, LONG_ELEMENTS)))
        if reading.claim_ms is None:
            return new
        return new + (len(group.pending) if group.by_time is None else min(reading.count, len(group.pending)))
    consumer = group.consumers.get(reading.consumer)
    return 0 if consumer is None else min(reading.count, len(consumer.pending))


def _count_of(ctx: Context, reading: Reading, key: bytes, after_id: int) -> int:
    """Return the COUNT for one stream, lowered to what a reply takes. Raise RequestError if there is none to lower."""
    count = None if reading.count == 1 else fitting_count(ctx, _bodies_to_deliver(ctx, reading, key, after_id))
    if count is not None and reading.count == ALL:
        raise too_many_entries("use COUNT")
    return count or reading.count


def _bodies_to_deliver(ctx: Context, reading: Reading, key: bytes, after_id: int) -> Iterator[bytes | None]:
    """Yield the stored entries that a command is about to deliver from a stream, in that order."""
    stream = found(ctx, key, Stream)
    assert stream is not None, "``_start_id`` has found it"
    group, count = stream.groups.shared[reading.group or b""], reading.count
    if after_id != NEW:
        consumer = group.consumers.shared.get(reading.consumer)
        while consumer is not None and (piece := consumer.pending.between(after_id + 1, ID_MAX, min(count, PIECE))):
            yield from stream.entries.values_of([entry_id for entry_id, _ in piece])
            after_id, count = piece[-1][0], count - len(piece)
            pause()
        return
    if reading.claim_ms is not None:
        ids = idle_ids(stream, stream.groups[reading.group or b""], ctx.clock.now_ms - reading.claim_ms, count)
        yield from map(stream.entries.get, each(ids))
        count -= len(ids)
    yield from bodies_after(stream, group.last_id, count)


def _claimed_and_new(
    ctx: Context, stream: Stream, group: Group, reading: Reading, idle_ms: int, count: int
) -> list[Reply]:
    """Deliver idle entries and then new ones, each with its idle time and earlier delivery count."""
    entries = claimed(ctx, stream, group, reading.consumer, idle_ms, count)
    if entries:
        group.consumers[reading.consumer].active_ms = ctx.clock.now_ms
    new = in_pieces(partial(_new, ctx, stream, group, reading), group.last_id, count - len(entries))
    return entries + [[*cast("list[Reply]", entry), 0, 0] for entry in each(new)]


def _new(ctx: Context, stream: Stream, group: Group, reading: Reading, after_id: int, count: int) -> list[Reply]:
    """Deliver entries that are new to a group. Hot path."""
    entries = stream.entries.between(after_id + 1, ID_MAX, count)
    ids = [entry_id for entry_id, _ in entries]
    if not ids:
        return []
    note_read(stream, group, ids, ctx.tables.level)
    if reading.keeps_pending:
        now_ms = ctx.clock.now_ms
        stream.deliver_all(group, ids, Delivery(reading.consumer, now_ms, 1))
        group.consumers[reading.consumer].active_ms = now_ms
    return answered(entries)


def _again(ctx: Context, stream: Stream, group: Group, name: bytes, after_id: int, count: int) -> list[Reply]:
    """Return a consumer's pending entries; a deleted entry has no fields."""
    ids = [entry_id for entry_id, _ in group.consumers[name].pending.between(after_id + 1, ID_MAX, count)]
    bodies = stream.entries.values_of(ids)
    there = [(entry_id, body) for entry_id, body in zip(ids, bodies, strict=True) if body is not None]
    now_ms, level = ctx.clock.now_ms, ctx.tables.level
    stream.deliver_again(
        group, [entry_id for entry_id, _ in there], lambda last: Delivery(name, now_ms, one_more(last.times, level))
    )
    answers = iter(answered(there))
    return [
        [shown(entry_id), NULL_ARRAY] if body is None else next(answers)
        for entry_id, body in zip(ids, bodies, strict=True)
    ]

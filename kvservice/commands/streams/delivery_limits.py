"""Bounds what one XREADGROUP delivers: the memory that it needs, whether it is long, and what fits into its reply.

Guarantees: nothing that a command or a digest can see is changed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final

from kvservice.commands.base.collections import found
from kvservice.commands.base.write_replies import fitting_count, too_many_entries
from kvservice.commands.streams.claiming import idle_ids
from kvservice.commands.streams.reading import Reading
from kvservice.commands.streams.repeats import bodies_after, check_repeats
from kvservice.keyspace.pausing import PIECE, each, pause
from kvservice.protocol.table import Args, SizeOf
from kvservice.state_machine.context import LONG_ELEMENTS, Context
from kvservice.structures import Stream
from kvservice.structures.id_map import ALL
from kvservice.structures.streams import DELIVERY_BYTES, ID_MAX

NEW: Final = ID_MAX
"""Stands for ``>``. As in Redis, the highest possible id means the same."""
MANY_ENTRIES: Final = 10_000
"""Fewer need no room. The compiled front relies on that: it batches a command whose COUNT has up to four digits."""
ANSWERED_BYTES: Final = 500
"""What an entry takes in the reply, which every node builds, beyond its fields and values."""


def sizes_after(args: Args, size_of: SizeOf) -> dict[bytes, int]:
    """Predict the memory of many deliveries. A compressed entry takes a small part of what its delivery does."""
    reading = Reading(args)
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


def checked_counts(ctx: Context, reading: Reading, places: list[int]) -> list[int]:
    """Return the COUNT for each stream, given the id to read after. Raise RequestError, or as ``Context.expect``."""
    if len(places) > 1:
        check_repeats(ctx, _delivered_again(ctx, reading, places))
    if reading.count >= LONG_ELEMENTS or reading.claim_ms is not None:
        ctx.expect(sum([_left(ctx, reading, *place) for place in zip(reading.keys, places, strict=True)]))
    return [_count_of(ctx, reading, *place) for place in zip(reading.keys, places, strict=True)]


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
    assert stream is not None, "the caller has found its group"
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
    assert stream is not None, "the caller has found its group"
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

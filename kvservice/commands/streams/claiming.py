"""The CLAIM option of XREADGROUP: takes over pending entries that have been idle for long enough.

Released entries come first, then the others by delivery time and id. Entries that were deleted stay pending, and are
skipped. The group's index ``by_time`` gives that order; it is built by the first CLAIM that a node applies.

Guarantees: replies and replicated state do not depend on whether the index existed. Times are those of the log.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, cast

from kvservice.commands.streams.consumers import one_more
from kvservice.commands.streams.ids import shown
from kvservice.commands.streams.reading import Reading
from kvservice.keyspace.pausing import PIECE, each, paced, pause
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.structures.id_map import IdMap
from kvservice.structures.streams import ID_BITS, ID_MAX, Delivery, Group, Stream, place_in_time

INDEXED_PIECE: Final = 200
"""How many pending entries are indexed between two pauses."""


def claimed(ctx: Context, stream: Stream, group: Group, name: bytes, idle_ms: int, count: int) -> list[Reply]:
    """Give up to ``count`` idle entries to a consumer; return each with its idle time and earlier delivery count."""
    now_ms, level = ctx.clock.now_ms, ctx.tables.level
    reply: list[Reply] = []
    for entry_id in each(idle_ids(stream, group, now_ms - idle_ms, count)):
        last = group.pending.get(entry_id)
        assert last is not None, "the index has only pending entries"
        reply.append([shown(entry_id), cast("Reply", stream.texts_of(entry_id)), now_ms - last.time_ms, last.times])
        stream.deliver(group, entry_id, Delivery(name, now_ms, one_more(last.times, level)))
    return reply


def idle_ids(stream: Stream, group: Group, latest_ms: int, count: int) -> list[int]:
    """Return up to ``count`` ids of existing entries that were last delivered at or before a time."""
    index = _index_of(group)
    ids: list[int] = []
    first = index.first
    if first is None or latest_ms < 0:
        return ids
    while piece := index.between(first, latest_ms << ID_BITS | ID_MAX, min(count - len(ids), PIECE)):
        for place, entry_id in piece:
            if entry_id in stream.entries:
                ids.append(entry_id)
            elif entry_id <= stream.last_id:
                # No later CLAIM needs to skip it again. Only XSETID can let the id come back, and that drops the index.
                index.pop(place)
        first = piece[-1][0] + 1
        pause()
    return ids


def _index_of(group: Group) -> IdMap[int]:
    if group.by_time is not None:
        return group.by_time
    index: IdMap[int] = IdMap()
    for first in paced(range(0, len(group.pending), INDEXED_PIECE)):
        for entry_id, pending in group.pending.items(first, INDEXED_PIECE):
            index.put(place_in_time(entry_id, pending), entry_id)
    group.by_time = index
    return index


def may_be_claimed(group: Group, latest_ms: int) -> bool:
    """Return whether a group may have an entry that was last delivered at or before a time. Changes nothing.

    A wrong True does not last: the CLAIM that it causes builds the index, or removes the deleted entries from it.
    """
    if latest_ms < 0 or not group.pending:
        return False
    first = 0 if group.by_time is None else group.by_time.first
    return first is not None and first >> ID_BITS <= latest_ms


def due_test(args: Args) -> Callable[[object, int], bool] | None:
    """For an XREADGROUP with CLAIM, return a test of whether a value may have an entry for it at some time."""
    reading = Reading(args)
    name, idle_ms = reading.group or b"", reading.claim_ms
    if idle_ms is None:
        return None

    def is_due(value: object, now_ms: int) -> bool:
        group = value.groups.shared.get(name) if isinstance(value, Stream) else None
        return group is not None and may_be_claimed(group, now_ms - idle_ms)

    return is_due

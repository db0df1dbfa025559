"""Trims a stream with DELREF or ACKED, which look at the consumer groups for each entry (references.py).

Guarantees: the same entries are removed as in Redis.
Reference: redis/src/t_stream.c, streamTrim.
"""

from __future__ import annotations

from kvservice.commands.streams.references import ACKED, acknowledged, cleared, read_by_all
from kvservice.keyspace.pausing import paced
from kvservice.structures import Stream
from kvservice.structures.streams import ID_MAX


def entries_to_check(stream: Stream, policy: bytes | None, length_max: int, lowest_id: int | None) -> int:
    """Estimate how many entries a trim with DELREF or ACKED looks at."""
    entries = stream.entries
    excess = entries.below(lowest_id) if lowest_id is not None else len(entries) + 1 - length_max
    if excess <= 0 or policy != ACKED:
        return excess
    pending = sum([len(group.pending) for group in stream.groups.shared.values()])
    return min(excess + pending, entries.below(read_by_all(stream) + 1))


def trimmed_one_by_one(stream: Stream, policy: bytes, length_max: int, lowest_id: int | None, limit: int) -> int:
    """Trim with DELREF or ACKED. As in Redis, ``~`` then only limits the work, and does not keep nodes whole."""
    entries = stream.entries
    highest_id = ID_MAX if lowest_id is None else lowest_id - 1
    if policy == ACKED:
        highest_id = min(highest_id, read_by_all(stream))
    count = 0
    for ids in paced(entries.ids_by_node()):
        if ids[0] > highest_id or (limit and count + len(ids) > limit):
            break
        # Redis goes no further than the first node that is not wholly in excess, even if ACKED keeps its entries.
        is_last = len(entries) - len(ids) < length_max
        for entry_id in acknowledged(stream, ids) if policy == ACKED else ids:
            if entry_id > highest_id or len(entries) <= length_max:
                return count
            if policy == ACKED or cleared(stream, entry_id, policy):
                count += stream.drop(entry_id)
        if is_last:
            break
    return count

"""The progress of a consumer group: its counter of entries read, and its lag.

The counter becomes invalid when an entry is deleted or trimmed that the group has not read yet. Both numbers are then
unknown until the group reaches an entry whose position in the stream is certain.

Guarantees: from feature level 3 on, the same numbers as in Redis 7.2 and 8.8 after the same commands. Older entries
replay with those of Redis 7.0, which does not notice that a trim has passed a group.
Reference: the Redis command page of XINFO GROUPS, "Consumer group lag".
"""

from __future__ import annotations

from kvservice.state_machine.behaviour_levels import GROUP_LAG_IS_AS_IN_REDIS
from kvservice.structures.streams import Group, Stream


def lag_of(stream: Stream, group: Group, level: int) -> int | None:
    """Return how many entries a group has still to read; None if that is not known."""
    if not stream.added:
        return 0
    first = stream.entries.first
    if level >= GROUP_LAG_IS_AS_IN_REDIS and (first is None or max(group.last_id, stream.deleted_id) < first):
        return len(stream.entries)
    read = group.read
    if read is None or _misses_entries(stream, group.last_id):
        read = _count_up_to(stream, group.last_id, level)
    return None if read is None else stream.added - read


def note_read(stream: Stream, group: Group, ids: list[int], level: int) -> None:
    """Advance a group over some entries, given in order, that it had not read before. Hot path."""
    read, last_id = group.read, group.last_id
    first = stream.entries.first or 0
    left = len(ids)
    for entry_id in ids:
        if level < GROUP_LAG_IS_AS_IN_REDIS:
            is_next = not _misses_entries(stream, entry_id)
        else:
            is_next = last_id >= first and last_id > stream.deleted_id
        if read is not None and is_next:
            read += left
            break
        read, last_id = _count_up_to(stream, entry_id, level), entry_id
        left -= 1
    group.read, group.last_id = read, ids[-1]


def _count_up_to(stream: Stream, entry_id: int, level: int) -> int | None:
    if level >= GROUP_LAG_IS_AS_IN_REDIS and stream.entries and 0 < entry_id < stream.deleted_id:
        return None
    return stream.count_up_to(entry_id)


def _misses_entries(stream: Stream, entry_id: int) -> bool:
    """Return whether an entry at or after an id may have been deleted."""
    first = stream.entries.first
    return first is not None and max(first, entry_id) <= stream.deleted_id

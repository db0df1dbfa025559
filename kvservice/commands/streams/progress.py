"""The progress of a consumer group: its counter of entries read, and its lag.

The counter becomes invalid when an entry is deleted that the group has not read yet. Both numbers are then unknown
until the group reaches an entry whose position in the stream is certain.

Guarantees: the same numbers as in Redis 7.2 after the same commands.
Reference: the Redis command page of XINFO GROUPS, "Consumer group lag".
"""

from __future__ import annotations

from kvservice.structures.streams import Group, Stream


def lag_of(stream: Stream, group: Group) -> int | None:
    """Return how many entries a group has still to read; None if that is not known."""
    if not stream.added:
        return 0
    read = group.read
    if read is None or _misses_entries(stream, group.last_id):
        read = stream.count_up_to(group.last_id)
    return None if read is None else stream.added - read


def note_read(stream: Stream, group: Group, ids: list[int]) -> None:
    """Advance a group over some entries, given in order, that it had not read before; hot."""
    read = group.read
    if read is not None and not _misses_entries(stream, ids[0]):
        group.read = read + len(ids)
    else:
        for entry_id in ids:
            if read is not None and not _misses_entries(stream, entry_id):
                read += 1
            else:
                read = stream.count_up_to(entry_id)
        group.read = read
    group.last_id = ids[-1]


def _misses_entries(stream: Stream, entry_id: int) -> bool:
    """Return whether an entry at or after an id may have been deleted."""
    first = stream.entries.first
    return first is not None and max(first, entry_id) <= stream.deleted_id

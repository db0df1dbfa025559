"""How far a group has come in its stream: how many entries it has read, and how many it has still to read.

Redis counts what a group reads. The count says nothing any more once an entry was deleted that the group had yet to
read: then both numbers are unknown until the group stands at a place whose number is certain.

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
    """Let a group have read some entries, in order, that are all new to it. Hot."""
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
    """Tell whether an entry may be missing from an id on, because it was deleted."""
    first = stream.entries.first
    return first is not None and max(first, entry_id) <= stream.deleted_id

"""What happens to the references that consumer groups have to an entry when it is deleted or trimmed.

KEEPREF leaves the entry pending. DELREF removes it from the pending entries of all groups. ACKED deletes it only if
every group has read and acknowledged it.
"""

from __future__ import annotations

from typing import Final

from kvservice.structures.streams import ID_MAX, Stream

KEEPREF, DELREF, ACKED = b"KEEPREF", b"DELREF", b"ACKED"
POLICIES: Final = frozenset({KEEPREF, DELREF, ACKED})


def read_by_all(stream: Stream) -> int:
    """Return the highest id that every group has read."""
    return min([group.last_id for group in stream.groups.shared.values()], default=ID_MAX)


def acknowledged(stream: Stream, ids: list[int]) -> list[int]:
    """Return those of some ascending ids that are pending in no group. Faster than ``cleared`` for each."""
    left = set(ids)
    for group in stream.groups.shared.values():
        left.difference_update(dict(group.pending.between(ids[0], ids[-1])))
    return sorted(left)


def cleared(stream: Stream, entry_id: int, policy: bytes) -> bool:
    """Apply a policy to an entry that is about to be deleted; return whether it may be."""
    if policy == ACKED:
        return not any(entry_id > group.last_id or entry_id in group.pending for group in stream.groups.shared.values())
    if policy == DELREF:
        for group in stream.groups.values():
            stream.confirm(group, entry_id)
    return True

"""The replies that return data to writes with a request id, for as long as a retry is sure to get them.

The table of request ids (tables/request_ids) keeps no long reply, and forgets an id once enough newer ones have come.
But the reply to a pop is the only copy of its elements. So it is also held here, for HELD_MS of the log's time, and
nothing displaces it. While the room is used up, a write that would add a reply is refused before it runs.

Guarantees: the room follows from replicated state, so every node refuses the same writes.
Leaves to the caller: asking ``has_room`` first, and calling ``release`` when ``due_ms`` has come.
"""

from collections import OrderedDict
from collections.abc import Container, Iterable
from itertools import takewhile
from typing import Final, NamedTuple

import google_crc32c

from kvservice.state_machine.behaviour_levels import REPLIES_ARE_HELD_FOR_RETRIES
from kvservice.state_machine.tables.registry import Record, TableFormat, register
from kvservice.state_machine.tables.voter_memory import VoterMemoryTable
from kvservice.structures.untracked import untracked

HELD_MS: Final = 20_000
"""A retry that is sent after 15 s still has to reach the log."""
NEVER_MS: Final = 1 << 62
REPLY_OVERHEAD_BYTES: Final = 300
MEMORY_DIVISOR: Final = 8
"""The room is this fraction of the smallest voter's memory."""
ASSUMED_MEMORY_BYTES: Final = 1024 * 1024 * 1024
"""Holds until the log has the memory of the voters (cluster/voter_memory)."""
ROOM_BYTES_MAX: Final = 1024 * 1024 * 1024


class HeldReply(NamedTuple):
    """The reply to one request."""

    request_id: bytes
    arguments: bytes
    """The digest of the command."""
    reply: bytes
    """Encoded."""
    slot: int
    due_ms: int

    @property
    def cost(self) -> int:
        """The size in bytes that counts against the room."""
        return REPLY_OVERHEAD_BYTES + len(self.reply)

    @property
    def digest(self) -> int:
        """A checksum that takes no longer for a long reply."""
        return int(google_crc32c.value(self.request_id + self.arguments)) + len(self.reply) + self.slot + self.due_ms


def room_bytes(voters: VoterMemoryTable) -> int:
    """Return how much the held replies may take. The last one that is added may exceed it."""
    return min(min(voters.limits.values(), default=ASSUMED_MEMORY_BYTES) // MEMORY_DIVISOR, ROOM_BYTES_MAX)


class HeldReplies:
    """The replies by request id, the oldest first."""

    def __init__(self) -> None:
        self.by_id: OrderedDict[bytes, HeldReply] = OrderedDict()
        self.size_bytes = 0
        self.digest = 0
        self.due_ms = NEVER_MS
        """When the oldest reply is released."""

    def has_room(self, voters: VoterMemoryTable, stamp_ms: int) -> bool:
        """Return whether a further reply may be added by an entry with this timestamp."""
        excess_bytes = self.size_bytes - room_bytes(voters)
        if excess_bytes < 0:
            return True
        # A draft is ahead of the log's time, and no entry may follow to release these.
        due = takewhile(lambda held: held.due_ms <= stamp_ms, self.by_id.values())
        return sum(held.cost for held in due) > excess_bytes

    def add(self, request_id: bytes, arguments: bytes, reply: bytes, slot: int, stamp_ms: int) -> None:
        """Hold a reply from now on, unless its request has one already."""
        if request_id not in self.by_id:
            self._append(HeldReply(request_id, arguments, reply, slot, stamp_ms + HELD_MS))

    def _append(self, held: HeldReply) -> None:
        if not self.by_id:
            self.due_ms = held.due_ms
        self.by_id[held.request_id] = untracked(held)
        self.size_bytes += held.cost
        self.digest += held.digest

    def release(self, stamp_ms: int) -> None:
        """Remove the replies whose time is over."""
        self._remove([*takewhile(lambda held: held.due_ms <= stamp_ms, self.by_id.values())])

    def of_slots(self, slots: Container[int]) -> list[HeldReply]:
        """Return the replies that move with some slots."""
        return [held for held in self.by_id.values() if held.slot in slots]

    def remove_slots(self, slots: Container[int]) -> None:
        """Remove the replies of some slots."""
        self._remove(self.of_slots(slots))

    def _remove(self, replies: list[HeldReply]) -> None:
        for held in replies:
            del self.by_id[held.request_id]
            self.size_bytes -= held.cost
            self.digest -= held.digest
        self.due_ms = next(iter(self.by_id.values())).due_ms if self.by_id else NEVER_MS

    def set_back(self, _by_ms: int, to_ms: int) -> None:
        """Count later replies as given at ``to_ms``, or they would fill the room until the time is reached again."""
        earlier = HeldReplies()
        for held in self.by_id.values():
            earlier._append(held._replace(due_ms=min(held.due_ms, to_ms + HELD_MS)))
        self.take(earlier)

    def records(self) -> Iterable[Record]:
        """Return one record for each reply."""
        return map(list, [*self.by_id.values()])

    def load(self, record: Record) -> None:
        """Load a record of a snapshot."""
        match record:
            case [bytes(request_id), bytes(), bytes(), int(), int()] if request_id not in self.by_id:
                self._append(HeldReply(*record))
            case _:
                raise ValueError("invalid record of the held replies")

    def take(self, other: HeldReplies) -> None:
        """Replace the content with that of another table."""
        self.by_id, self.size_bytes, self.digest = other.by_id, other.size_bytes, other.digest
        self.due_ms = other.due_ms


register(HeldReplies, TableFormat("held replies", 34, level=REPLIES_ARE_HELD_FOR_RETRIES))

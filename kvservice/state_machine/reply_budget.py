"""Charges the replies to one client's commands, which run together, to the node's memory (node/reply_memory).

A pipeline or a transaction of a few kilobytes can ask for gigabytes. So the replies are counted, and the node is asked
for room at every megabyte. If the commands only read, further ones are refused without room, or beyond ``bytes_max``.
If any of them writes, it may delete what the others have read. Then no reply is given up unless the process would die.

A long read is also stopped at one of its pauses. The code that resumes it checks ``may_refuse`` and a ``ReadGrowth``.

An entry whose replies nobody waits for, as on a follower or at a restart, is applied with the budget NO_CLIENT: its
reads are not run, and none of its replies is kept.

Guarantees: the keys and the digest do not depend on the budget, nor on the node's memory.
Leaves to the caller: calling ``renew`` before each caller's commands (dispatch/execution/runner), and keeping a
transaction out of the log if it writes and its replies may not fit (protocol/returned_data).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from sys import maxsize
from typing import Final, Protocol

from kvservice.errors import NoMemoryForReply, RepliesTooLarge, ReplyTooLarge
from kvservice.keyspace.database import Database
from kvservice.protocol.reply import ErrorReply, Reply, Status
from kvservice.protocol.reply_size import SHARED_BYTES_MIN, memory_of, size_of
from kvservice.protocol.table import Args
from kvservice.state_machine.large_replies import measure

DEFAULT_BYTES: Final = 256 * 1024 * 1024
"""The default of ``output_buffer_bytes_max``."""
FIRST_BYTES: Final = 256 * 1024
"""Replies up to this size are made without asking, so that short reads work however little memory is left. It is
below every ``bytes_max`` that the settings allow."""
STEP_BYTES: Final = 1024 * 1024
NO_CLIENT: Final = -(1 << 62)
"""Lower than any client's budget can fall."""
SHORT_TYPES: Final = frozenset({int, float, bool, type(None), Status, ErrorReply})
"""Replies of these types take about as much memory as their commands, and are not counted."""

NOT_RUN: Final = ErrorReply(RepliesTooLarge())
DROPPED: Final = ErrorReply(ReplyTooLarge())

type Suspended = tuple[int, int, bool, bool, bool, bool]


class Meter(Protocol):
    """The node's memory for reads and replies; see node/reply_memory."""

    @property
    def share_bytes(self) -> int:
        """How much the long replies that are being made may take together."""

    @property
    def has_unsent(self) -> bool:
        """Whether memory will be freed soon."""

    def resident_bytes(self) -> int:
        """Return the resident memory of the process."""

    def has_room(self, taken_bytes: int = 0, more_bytes: int = 0) -> bool:
        """Return whether a read may go on."""

    def would_die(self, taken_bytes: int = 0, more_bytes: int = 0) -> bool:
        """Return whether even the reply to a write has to be dropped."""


class _Unlimited:
    """The meter of a machine that serves no clients, as in a tool."""

    share_bytes = maxsize
    has_unsent = False

    def resident_bytes(self) -> int:
        return 0

    def has_room(self, taken_bytes: int = 0, more_bytes: int = 0) -> bool:
        return True

    def would_die(self, taken_bytes: int = 0, more_bytes: int = 0) -> bool:
        return False


def _has_room(meter: Meter, taken_bytes: int, more_bytes: int = 0, *, is_writing: bool) -> bool:
    return not meter.would_die(taken_bytes, more_bytes) if is_writing else meter.has_room(taken_bytes, more_bytes)


class ReadGrowth:
    """By how much the process has grown during one long read. That includes what the read needs besides its reply."""

    def __init__(self, meter: Meter, *, is_writing: bool = False) -> None:
        # is_writing: whether a write that cannot be undone has been sent together with the read.
        self._meter = meter
        self._is_writing = is_writing
        self._lowest_bytes = maxsize

    def has_room(self) -> bool:
        """Return whether the read may go on. The growth counts from the first call."""
        resident_bytes = self._meter.resident_bytes()
        self._lowest_bytes = min(self._lowest_bytes, resident_bytes)
        return _has_room(self._meter, resident_bytes - self._lowest_bytes, is_writing=self._is_writing)


class ReplyBudget:
    """The budget of the commands that run now."""

    __slots__ = (
        "_entry_bytes", "_entry_index", "_granted_bytes", "_readers", "bytes_max", "expects_long", "is_replicated",
        "is_writing", "kept_bytes", "left", "may_refuse", "meter",
    )  # fmt: skip

    def __init__(self) -> None:
        self.meter: Meter = _Unlimited()
        self.bytes_max = DEFAULT_BYTES
        self.left = self._granted_bytes = FIRST_BYTES
        """``left`` is negative once the node has to be asked again."""
        self.is_writing = False
        """Whether any of the commands writes."""
        self.is_replicated = False
        """Whether the replies become part of the state. They then get what is ``left``, and the node is not asked."""
        self.may_refuse = False
        """Whether the running command is a read that may fail for lack of memory on this node."""
        self.expects_long = False
        """Whether a command has announced that it is long, so that the next reply is handled with pauses."""
        self.kept_bytes = 0
        """The documents that unfinished long reads of all clients refer to (commands/documents/long_reads)."""
        self._readers: Counter[int] = Counter()
        self._entry_index = self._entry_bytes = 0

    def count_read_in_entry(self, index: int, size_bytes: int) -> int:
        """Count documents that are read while an entry is applied; return how many bytes were before, in that entry."""
        before = self._entry_bytes if index == self._entry_index else 0
        self._entry_index, self._entry_bytes = index, before + size_bytes
        return before

    def keep(self, source: object, size_bytes: int) -> None:
        """Count a document, or a list of them, for a long read. One that several reads share counts once."""
        if id(source) not in self._readers:
            self.kept_bytes += size_bytes
        self._readers[id(source)] += 1

    def release(self, source: object, size_bytes: int) -> None:
        """Undo ``keep``."""
        self._readers[id(source)] -= 1
        if not self._readers[id(source)]:
            del self._readers[id(source)]
            self.kept_bytes -= size_bytes

    def renew(self, is_writing: bool = False) -> None:
        """Reset the budget for the next client's commands. Hot path."""
        self.left = self._granted_bytes = FIRST_BYTES
        self.is_writing = is_writing

    @property
    def taken_bytes(self) -> int:
        """The size of the replies so far."""
        return self._granted_bytes - self.left

    @property
    def allowed_bytes(self) -> int:
        """How much further reads may take, if the node has the room; negative once they are refused."""
        return maxsize if self.is_writing else self.bytes_max - self.taken_bytes

    def extend(self) -> bool:
        """Ask the node for room for further replies, once ``left`` is negative; return whether there is some."""
        if self.left <= NO_CLIENT or self.is_replicated or (allowed_bytes := self.allowed_bytes) < 0:
            return False
        taken_bytes = self.taken_bytes
        if not _has_room(self.meter, taken_bytes, is_writing=self.is_writing):
            return False
        self.left = min(STEP_BYTES, allowed_bytes)
        self._granted_bytes = taken_bytes + self.left
        return True

    def has_room_for(self, size_bytes: int) -> bool:
        """Return whether a read may take so much memory at once."""
        return size_bytes < STEP_BYTES or _has_room(
            self.meter, self.taken_bytes, size_bytes, is_writing=self.is_writing
        )

    def check_room(self, size_bytes: int) -> None:
        """Raise NoMemoryForReply if the running command is a read that may not take so much memory at once."""
        if self.may_refuse and not self.has_room_for(size_bytes):
            raise NoMemoryForReply

    @contextmanager
    def replaced(self, size_bytes: int) -> Iterator[None]:
        """Give the commands that run within the block a budget that is the same on every node."""
        before = self.left, self.is_replicated
        self.left, self.is_replicated = size_bytes, True
        try:
            yield
        finally:
            self.left, self.is_replicated = before

    def suspend(self) -> Suspended:
        """Make way for the commands that run while an entry is paused; return what ``resume`` needs."""
        state = self.left, self._granted_bytes, self.is_writing, self.is_replicated, self.may_refuse, self.expects_long
        self.is_replicated = self.may_refuse = self.expects_long = False
        return state

    def resume(self, state: Suspended) -> None:
        """Undo ``suspend``."""
        self.left, self._granted_bytes, self.is_writing, self.is_replicated, self.may_refuse, self.expects_long = state

    def spend(self, db: Database, args: Args, reply: Reply) -> None:
        """Charge a reply to the budget, unless it is the same object as the stored string. Hot path."""
        if self.expects_long and type(reply) is not bytes:
            self.expects_long = False
            self.left -= measure(reply, set()).size_bytes
            return
        size = size_of(reply)
        if size >= SHARED_BYTES_MIN:
            if type(reply) is bytes and len(args) > 1 and db.peek(args[1]) is reply:
                return
            size = memory_of(reply) if size > self.bytes_max >> 8 else size
        self.left -= size

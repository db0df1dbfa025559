"""Limits the memory for the replies to the commands of one client that run together.

A pipeline or a transaction of a few kilobytes can ask for gigabytes. Once its replies have used up the budget, its
reads are refused without being run. Its writes still run, because the log has them, and their long replies are dropped.

Data that only moves from the keys into replies needs no more memory, and would be lost with them. So what those writes
remove is added to the budget again, and a write keeps a reply that is about as large as what it has removed.
The replies of pops of very short elements are larger than that, and may take as much memory as the budget once more.

An entry whose replies nobody waits for, as on a follower or at a restart, is applied with the budget NO_CLIENT: its
reads are not run, and none of its replies is kept.

Guarantees: the keys and the digest do not depend on the budget. Apart from removed data, the replies exceed it by one
reply at most.
Leaves to the caller: calling ``renew`` before each caller's commands (dispatch/execution/runner).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kvservice.errors import RepliesTooLarge, WriteReplyDropped
from kvservice.keyspace.database import Database
from kvservice.protocol.reply import ErrorReply, Reply, Status
from kvservice.protocol.reply_size import SHARED_BYTES_MIN, memory_of, size_of
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.large_replies import measure

DEFAULT_BYTES: Final = 256 * 1024 * 1024
"""The default of ``output_buffer_bytes_max``."""
NO_CLIENT: Final = -(1 << 62)
"""Lower than any client's budget can fall."""
SHORT_BYTES: Final = 256
"""A write's reply of this size takes about as much memory as its command."""
MEMORY_PER_REPLY_BYTE: Final = 4
"""A reply of very short elements takes up to this many times its estimated size."""
SHORT_TYPES: Final = frozenset({int, float, bool, type(None), Status, ErrorReply})
"""Replies of these types take about as much memory as their commands, and are not counted."""

NOT_RUN: Final = ErrorReply(RepliesTooLarge())
DROPPED: Final = ErrorReply(WriteReplyDropped())


class ReplyBudget:
    """The budget of the commands that run now."""

    __slots__ = (
        "_entry_bytes", "_entry_index", "_readers", "bytes_max", "expects_long", "grown_bytes", "kept_bytes",
        "key_bytes", "left", "short_pop_bytes",
    )  # fmt: skip

    def __init__(self) -> None:
        self.bytes_max = self.left = DEFAULT_BYTES
        """``left`` is negative once the budget is used up."""
        self.grown_bytes = 0
        """What writes have added to the keys beyond their arguments while the budget was used up, as SETRANGE can."""
        self.short_pop_bytes = 0
        """The memory of the replies of very short elements that were kept beyond the budget."""
        self.key_bytes: int | None = None
        """What the keys took after the last write that began with the budget used up."""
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

    def renew(self) -> None:
        """Reset the budget for the next client's commands."""
        self.left = self.bytes_max
        self.grown_bytes = self.short_pop_bytes = 0
        self.key_bytes = None

    @contextmanager
    def replaced(self, size_bytes: int) -> Iterator[None]:
        """Give the commands that run within the block a budget of their own; a negative one is used up already."""
        before, self.left = self.left, size_bytes
        try:
            yield
        finally:
            self.left = before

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

    def settle(
        self, spec: CommandSpec, reply_bytes: int, argument_bytes: int, before_bytes: int, after_bytes: int
    ) -> bool:
        """Account for a write that began with the budget used up; return whether its reply may be kept.

        ``before_bytes`` and ``after_bytes`` are what the keys took before and after it.
        """
        removed_bytes = argument_bytes + before_bytes - after_bytes
        # Writes run uncounted while there is room again. Removing what they have added must not make more room.
        added_bytes = 0 if self.key_bytes is None else before_bytes - self.key_bytes
        self.key_bytes = after_bytes
        self.left += removed_bytes - added_bytes
        self.grown_bytes += max(added_bytes, 0) - min(removed_bytes, 0)
        # A reply has more bytes around each element than a collection. Data that short commands have just made is no
        # data that was there anyway.
        is_removed_data = reply_bytes <= removed_bytes * 3 // 2 and self.grown_bytes <= self.bytes_max
        is_kept = is_removed_data or reply_bytes <= SHORT_BYTES or self.left >= 0
        if not is_kept and (after_bytes < before_bytes or _is_pop(spec)):
            # Very short elements take far more memory in a reply than they have freed, so they count as new data.
            short_pop_bytes = self.short_pop_bytes + reply_bytes * MEMORY_PER_REPLY_BYTE
            if is_kept := self.grown_bytes + short_pop_bytes <= self.bytes_max:
                self.short_pop_bytes = short_pop_bytes
        if is_kept:
            self.left -= reply_bytes
        return is_kept


def _is_pop(spec: CommandSpec) -> bool:
    """Return whether a command is declared to return what it deletes. That need not free any memory."""
    return any({"access", "delete"} <= set(flags.split()) for flags in (spec.counts_as or spec).key_access)

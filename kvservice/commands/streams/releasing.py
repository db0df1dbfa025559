"""XNACK: a consumer gives up pending entries, so that another one can claim them at once.

A released entry stays pending without an owner. XCLAIM and XAUTOCLAIM take it whatever their minimum idle time, and
XREADGROUP CLAIM takes released entries before all others, in the order of their release.

Guarantees: errors are raised before anything has changed.
Reference: the Redis command page of XNACK.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.arguments import at_least, integer
from kvservice.commands.base.collections import opened
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.streams.consumers import group_of, noted, quoted
from kvservice.commands.streams.ids import id_of
from kvservice.errors import RequestError
from kvservice.keyspace.pausing import each
from kvservice.keyspace.values import INT64_MAX
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.structures import Stream

MODES: Final = (b"SILENT", b"FAIL", b"FATAL")

command = CommandGroup("stream")


class _Options:
    """The arguments of XNACK after the group."""

    def __init__(self, args: Args) -> None:
        self._mode = args[3].upper()
        if self._mode not in MODES:
            raise RequestError("mode must be SILENT, FAIL, or FATAL")
        self._times: int | None = None
        self.is_forced = False
        """FORCE: also release entries that are not pending."""
        texts = None
        at = 4
        while at < len(args):
            word, has_argument = args[at].upper(), at + 1 < len(args)
            if word == b"IDS" and has_argument:
                count = at_least(1, args[at + 1], "numids must be a positive integer")
                at += 2 + count
                if at > len(args):
                    raise RequestError("number of IDs doesn't match numids")
                texts = args[at - count : at]
            elif word == b"RETRYCOUNT" and has_argument:
                self._times = integer(args[at + 1])
                if self._times < 0:
                    raise RequestError("Invalid RETRYCOUNT value, must be >= 0")
                at += 2
            elif word == b"FORCE":
                self.is_forced = True
                at += 1
            else:
                raise RequestError(f"Unrecognized XNACK option '{quoted(args[at])}'")
        if texts is None:
            raise RequestError("syntax error, expected IDS keyword")
        self.ids = [id_of(text) for text in each(texts)]

    def times_after(self, times: int) -> int:
        """Return the delivery count that an entry has after its release."""
        if self._times is not None:
            return self._times
        if self._mode == b"FATAL":
            return INT64_MAX
        return max(0, times - 1) if self._mode == b"SILENT" else times


@command(
    "xnack key:0 group mode<SILENT | FAIL | FATAL> IDS=ids(numids:integer id+) [RETRYCOUNT=count:integer] [FORCE]",
    "write fast", keys="RW update", since="8.8.0", complexity="O(N) where N is the number of IDs named",
)  # fmt: skip
def xnack(ctx: Context, args: Args) -> Reply:
    """Releases pending entries without acknowledging them, so that they are delivered again."""
    key = args[1]
    stream = opened(ctx, key, Stream)
    group = group_of(stream, key, args[2])
    options = _Options(args)
    cost, count = stream.cost, 0
    for entry_id in each(options.ids):
        pending = group.pending.get(entry_id)
        if pending is not None or (options.is_forced and entry_id in stream.entries):
            stream.release(group, entry_id, options.times_after(0 if pending is None else pending.times))
            count += 1
    if count:
        noted(ctx, stream, cost, count)
        if ctx.db.blocked_clients is not None:
            # A client that is blocked in XREADGROUP CLAIM can take them now.
            ctx.db.blocked_clients.filled(ctx.db.index, key)
    return count

"""Turns a read of documents into a job (dispatch/slicing/jobs) once it turns out to be long.

A document is immutable. So a read looks its documents up in its place among the commands, and can do the rest later.

Guarantees: the reply is the same either way. Such reads keep a bounded amount of text alive, which writes may have
replaced meanwhile. Beyond that bound a read runs with a log entry.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import Final

from kvservice.documents.limits import Budget
from kvservice.protocol.long_reply import LongReply, Pieces
from kvservice.protocol.reply import Reply
from kvservice.state_machine.context import LONG_ELEMENTS, Context

SHORT_BYTES: Final = 2048
"""A job would cost more than most reads of such a document."""
ENTRY_BYTES_MAX: Final = 256 * 1024
"""The rest of a pipeline runs with a log entry, for which all clients wait. After this much text in one entry, further
reads become jobs without an attempt."""

Answer = Callable[[Budget], Reply]
"""Computes a reply from documents that are looked up already. It may be stopped and called again."""


class _LongReadError(Exception):
    """Stops the attempt to answer a read at once."""


def _stop_if_long(visits: int) -> None:
    if visits >= LONG_ELEMENTS:
        raise _LongReadError


def now_or_later(ctx: Context, source: object, size_bytes: int, answer: Answer) -> Reply:
    """Return the reply to a read of a document or a list of them, or a ``LongReply`` if computing it takes long."""
    is_counted = ctx.applying and size_bytes > SHORT_BYTES
    if not is_counted or ctx.replies.count_read_in_entry(ctx.index, size_bytes) < ENTRY_BYTES_MAX:
        try:
            return answer(Budget(_stop_if_long))
        except _LongReadError:
            pass
    if ctx.replies.kept_bytes > ctx.replies.bytes_max:
        return answer(Budget(ctx.expect))
    return later(ctx, source, size_bytes, answer)


def later(ctx: Context, source: object, size_bytes: int, answer: Answer) -> LongReply:
    """Return a reply that a job computes."""
    pieces = _only_piece(answer)
    ctx.replies.keep(source, size_bytes)
    # Compiled code may drop the reply unread, and run the command again on the general path.
    weakref.finalize(pieces, ctx.replies.release, source, size_bytes)
    reply = LongReply(bytes, pieces)
    reply.copied_bytes = size_bytes
    reply.is_job = True
    reply.size = LONG_ELEMENTS
    return reply


def _only_piece(answer: Answer) -> Pieces:
    yield [answer(Budget())]

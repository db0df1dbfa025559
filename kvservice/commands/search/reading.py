"""Gives FT.SEARCH and FT.INFO an index that has every write before them.

A command that is long says so, and then runs with a log entry, where it can pause. Other data commands wait meanwhile.

Guarantees: the index is complete, or the command fails. Its errors are plain ones, because LOADING and OOM would tell
the client of a transaction or a script that nothing was applied.
Leaves to the caller: letting a query wait while the index is far behind (dispatch/slicing/indexing).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kvservice.errors import RequestError, SearchError
from kvservice.search.content import Index, Indexes
from kvservice.search.definitions import Definition
from kvservice.search.work import Work
from kvservice.state_machine.context import LONG_ELEMENTS, Context
from kvservice.state_machine.tables.indexes import IndexTable

BACKLOG_MAX: Final = 20_000
"""A command catches up with at most so many keys itself, which takes about a second."""
REPLY_BYTES_PER_ELEMENT: Final = 100
DROPPED_MAX: Final = 8
"""The content of a dropped index is freed only between entries, so a transaction or a script could pile it up."""
NO_MEMORY: Final = "this node has too little memory for the index; drop an index, delete keys or add memory"
BUILDING: Final = "the index is being built on this node; try again later"


def timed_work(ctx: Context, timeout_ms: int) -> Work:
    """Return the meter for the work of a command that may take so long."""
    now_s = ctx.index_limits.now_s
    due_s = now_s() + timeout_ms / 1000

    def check(units: int) -> None:
        ctx.expect(units)
        if now_s() > due_s:
            raise SearchError(f"Timeout limit was reached after {timeout_ms} ms; narrow the query")

    return Work(check)


@contextmanager
def current_index(ctx: Context, definition: Definition, work: Work) -> Iterator[Index]:
    """Bring an index up to date, and keep it unchanged within the block."""
    # The replies of many narrow queries in one transaction need pauses too while they are encoded.
    ctx.expect((ctx.replies.bytes_max - ctx.replies.left) // REPLY_BYTES_PER_ELEMENT)
    db = ctx.databases[0]
    indexes = Indexes.of(db)
    if indexes.is_in_use:
        # A script has paused in a query, so the rows may show its uncommitted writes. No entry runs before it ends.
        ctx.expect(LONG_ELEMENTS)
        raise RequestError("a script is using the index; try again")
    if definition not in indexes.by_definition:
        dropped = indexes.by_definition.keys() - ctx.tables.of(IndexTable).definitions.values()
        if len(dropped) >= DROPPED_MAX:
            raise RequestError(BUILDING)
    index = indexes.index(definition)
    if index is not None and (index.large_key is not None or index.backlog(db) > BACKLOG_MAX):
        raise RequestError(BUILDING)
    with indexes.in_use():
        if index is None or not indexes.catch_up(db, index, ctx.index_limits, work):
            raise RequestError(NO_MEMORY)
        yield index

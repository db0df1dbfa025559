"""Reads of large collections, some elements at a time.

A read that answers many elements returns a ``LongReply`` (``later``), and its row is made by ``sliced``. DUMP and the
digests of DEBUG answer one text. Each of those is a generator that yields after each piece of work, of half a
millisecond at most, and returns the reply (``LongRead``).

Guarantees: the reply is that of the moment at which the read began: it is made of a copy, which shares its memory with
the collection (kvservice/structures).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Any, Final, TypeVar, cast

from kvservice.keyspace.pausing import paced, pause
from kvservice.keyspace.values import STRING_TYPES, Value
from kvservice.protocol.long_reply import Freed, LongReply
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.context import Context
from kvservice.structures import Collection, List, Members

LONG_FROM: Final = 2000
"""From so many elements on a collection is read some at a time: one to five milliseconds."""
FREED_BLOCKS: Final = 1000
"""Of a copy, at a time: 0.2 ms."""
PIECE: Final = 250
"""Elements of a long reply that are made and encoded at a time: 0.05 to 1 ms."""
COPY_SHARE: Final = 200
"""To read an element takes at least as long as to copy so many."""
HEAVY_BYTES: Final = 1024
"""Elements that cost more on average are long texts."""

Result = TypeVar("Result")
Copied = TypeVar("Copied", bound=Collection)
Steps = Generator[None, None, Result]


def is_long(value: Value | None) -> bool:
    """Tell whether a value takes long to read."""
    return value is not None and type(value) not in STRING_TYPES and len(cast("Collection", value)) >= LONG_FROM


def is_long_part(count: int, size: int) -> bool:
    """Tell whether reading some elements takes long, and longer than a copy of all ``size`` does."""
    return count >= LONG_FROM and count * COPY_SHARE >= size


def sliced(spec: CommandSpec) -> CommandSpec:
    """Return the row of a read whose function may return a ``LongReply``. Its ``run`` makes all, with pauses."""
    start = spec.run

    def run(ctx: Context, args: Args) -> Reply:
        reply = start(ctx, args)
        if type(reply) is not LongReply:
            return reply
        ctx.expect(reply.size)
        reply.pieces = paced(reply.pieces)
        whole = reply.whole()
        for copy in reply.copies:
            free(copy)
        return whole

    return replace(spec, run=run, start=start)


def later(kind: type, value: Copied, pieces_of: Callable[[Copied], Iterator[list[Any]]]) -> LongReply:
    """Return the reply whose elements come from a copy of a collection, which is made now."""
    return later_of_all(kind, [value], lambda copies: pieces_of(copies[0]))


def of_named(value: Copied, args: Args, shown: Callable[[Copied, Args], list[Any]]) -> Reply:
    """Answer what a collection has for each member that a command names behind its key; later if they are many."""
    if not is_long_part(len(args), len(value)):
        return shown(value, args[2:])
    reply = later(
        list, value, lambda copy: (shown(copy, args[first : first + n]) for first, n in spans(2, len(args) - 2))
    )
    reply.size = len(args)
    return reply


def later_of_all(
    kind: type, values: Sequence[Copied], pieces_of: Callable[[list[Copied]], Iterator[list[Any]]]
) -> LongReply:
    """Do what ``later`` does with several collections. One that is named twice is copied once."""
    distinct = {id(value): value for value in values}
    copies = {place: cast("Copied", value.copy()) for place, value in distinct.items()}
    reply = LongReply(kind, pieces_of([copies[id(value)] for value in values]))
    reply.copies += copies.values()
    reply.size = sum(map(len, values))
    reply.is_heavy = any(value.cost > HEAVY_BYTES * (len(value) + 1) for value in distinct.values())
    return reply


def spans(first: int, count: int, backwards: bool = False) -> Iterator[tuple[int, int]]:
    """Yield the first position and the length of each piece of a range; ``backwards`` begins with the last piece."""
    for done in range(0, count, PIECE):
        length = min(PIECE, count - done)
        yield first + count - done - length if backwards else first + done, length


def items_of(members: Members) -> Iterator[list[Any]]:
    """Yield all items by position, some at a time."""
    return (members.items(*span) for span in spans(0, len(members)))


def texts_of(copy: List, first: int, count: int, backwards: bool = False) -> Iterator[list[bytes]]:
    """Yield a range of a list, some texts at a time, and use the list up: its ends are found faster than its middle."""
    copy.drop(len(copy) - first - count if backwards else first, left=not backwards)
    for _first, length in spans(0, count):
        yield copy.items(len(copy) - length, length)[::-1] if backwards else copy.items(0, length)
        copy.drop(length, left=not backwards)


def part_of(pieces: Iterable[list[Result]], first: int, count: int) -> Iterator[list[Result]]:
    """Yield up to ``count`` elements of some pieces, from a position on."""
    end = first + count
    for piece in pieces:
        yield piece[max(first, 0) : end]
        first, end = first - len(piece), end - len(piece)
        if end <= 0:
            return


def at_once(steps: Steps[Result]) -> Result:
    """Do all steps, with pauses, and return the result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return cast("Result", end.value)
        pause()


def free(unused: Freed) -> None:
    """Free what nobody uses any more, with pauses."""
    while unused.free(FREED_BLOCKS):
        pause()


def empty(elements: list[Any]) -> None:
    """Empty a list that nobody uses any more, with pauses: a million elements take 0.1 s to free."""
    while len(elements) > LONG_FROM:
        del elements[-LONG_FROM:]
        pause()


def with_copy(value: Value, read: Callable[[Value], Steps[Result]]) -> Steps[Result]:
    """Read a copy of a collection, which is made now, and free it."""
    if type(value) in STRING_TYPES:
        return read(value)
    return _with_own(cast("Collection", value).copy(), read)


def _with_own(copy: Collection, read: Callable[[Value], Steps[Result]]) -> Steps[Result]:
    result = yield from read(copy)
    while copy.free(FREED_BLOCKS):
        yield
    return result


class LongRead:
    """The steps of a read as dispatch/slicing/long_reads takes them."""

    def __init__(self, steps: Steps[Reply], keys: Sequence[bytes]) -> None:
        self.used: Sequence[bytes] = ()
        self._keys = keys
        self._steps = steps
        self._reply: Reply = None

    def step(self, _budget_keys: int) -> bool:
        """Do the next step; the keys count as used with the first one."""
        self.used, self._keys = self._keys, ()
        try:
            next(self._steps)
        except StopIteration as end:
            self._reply = end.value
            return True
        return False

    def reply(self) -> Reply:
        """Return the reply."""
        return self._reply

    def save_before(self, slot: int) -> None:
        """Go on: copies do not change."""

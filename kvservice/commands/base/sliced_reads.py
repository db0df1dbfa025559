"""Reads of large collections, in slices that let other commands run in between.

A read with many elements in its reply returns a ``LongReply`` (``later``) and is declared with ``sliced=True``. DUMP
and the digests of DEBUG return a single string. They are generators that yield after at most half a millisecond of work
and finally return the reply (``LongRead``).

Guarantees: the reply shows the collection as it was when the read began. It is built from a copy-on-write copy
(kvservice/structures).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Any, Final, cast

from kvservice.keyspace.paged_string import PagedString
from kvservice.keyspace.pausing import paced, pause
from kvservice.keyspace.values import FREED_IN_PARTS, Value
from kvservice.protocol.long_reply import PART_BYTES, EncodedPart, Freed, InResp, LongReply, Pieces
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.context import Context
from kvservice.structures import COLLECTIONS, Collection, List, Members, Set
from kvservice.structures.packed import fill, resp_of

LONG_FROM: Final = 2000
"""A collection with this many elements is read in slices: reading it at once takes 1 to 5 ms."""
LONG_STRING_BYTES: Final = 1024 * 1024
"""So is a paged string of this size."""
FREED_BLOCKS: Final = 1000
"""Blocks of a copy that are freed in one step: 0.2 ms."""
PIECE: Final = 250
"""Elements of a long reply that are built and encoded in one step: 0.05 to 1 ms."""
RESP_PIECES: Final = 4
"""One step takes as many pieces if their elements are encoded without being built."""
COPY_SHARE: Final = 200
"""Reading one element takes at least as long as copying this many."""
HEAVY_BYTES: Final = 1024
"""A collection whose elements are larger than this on average counts as heavy."""

type Ranged = List | Members
type Steps[Result] = Generator[None, None, Result]


def is_long(value: Value | None) -> bool:
    """Return whether a value takes long to read."""
    if type(value) is PagedString:
        return len(value) >= LONG_STRING_BYTES
    return type(value) in COLLECTIONS and len(cast("Collection", value)) >= LONG_FROM


def is_long_part(count: int, size: int) -> bool:
    """Return whether reading ``count`` elements takes long, and longer than copying all ``size`` of them."""
    return count >= LONG_FROM and count * COPY_SHARE >= size


def sliced(spec: CommandSpec) -> CommandSpec:
    """Make ``start`` the function that may return a ``LongReply``, and let ``run`` build that reply with pauses."""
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


def later[Copied: Collection](
    kind: type, value: Copied, pieces_of: Callable[[Copied], Iterator[list[Any]]]
) -> LongReply:
    """Copy a collection now, and return a long reply whose elements are read from the copy later."""
    return later_of_all(kind, [value], lambda copies: pieces_of(copies[0]))


def range_later(
    kind: type, value: Ranged, first: int, count: int, names: bool, values: bool, backwards: bool
) -> LongReply:
    """Return what ``fill`` (structures/packed) gives as a long reply."""
    reply = later(kind, value, lambda copy: range_pieces(copy, first, count, names, values, backwards))

    def encoded(protocol: int) -> Pieces:
        for span in _spans_in(copy, first, count, backwards, RESP_PIECES * PIECE):
            resp = resp_of(copy, *span, names, values, backwards, protocol, False)
            assert resp is not None, "only a whole reply has a limit"
            yield [*resp.parts(EncodedPart, PART_BYTES)]

    # Long strings are not copied before they are sent.
    if not reply.is_heavy:
        copy = cast("Ranged", reply.copies[0])
        reply.in_resp = InResp(count * (names + values), encoded)
    return reply


def range_pieces(copy: Ranged, first: int, count: int, names: bool, values: bool, backwards: bool) -> Pieces:
    """Yield what ``fill`` gives, in pieces. This consumes a list."""
    for span in _spans_in(copy, first, count, backwards, PIECE):
        yield fill([], copy, *span, names, values, backwards)


def _spans_in(copy: Ranged, first: int, count: int, backwards: bool, size: int) -> Iterator[tuple[int, int]]:
    if type(copy) is List:
        # The ends of a list are faster to reach, so what has been read is dropped.
        copy.drop(len(copy) - first - count if backwards else first, left=not backwards)
        for _first, length in spans(0, count, size=size):
            yield len(copy) - length if backwards else 0, length
            copy.drop(length, left=not backwards)
    elif type(copy) is Set and copy.encoding == 0:
        # An intset is sorted for each read, and a setting limits its size.
        yield first, count
    else:
        yield from spans(first, count, backwards, size)


def of_named[Copied: Collection](value: Copied, args: Args, shown: Callable[[Copied, Args], list[Any]]) -> Reply:
    """Reply with ``shown`` of the members named after the key, as a long reply if they are many."""
    if not is_long_part(len(args), len(value)):
        return shown(value, args[2:])
    reply = later(
        list, value, lambda copy: (shown(copy, args[first : first + n]) for first, n in spans(2, len(args) - 2))
    )
    reply.size = len(args)
    return reply


def later_of_all[Copied: Collection](
    kind: type, values: Sequence[Copied], pieces_of: Callable[[list[Copied]], Iterator[list[Any]]]
) -> LongReply:
    """Like ``later``, for several collections. A collection that is named twice is copied once."""
    distinct = {id(value): value for value in values}
    copies = {place: cast("Copied", value.copy()) for place, value in distinct.items()}
    reply = LongReply(kind, pieces_of([copies[id(value)] for value in values]))
    reply.copies += copies.values()
    reply.copied_bytes = sum(value.cost for value in distinct.values())
    reply.size = sum(map(len, values))
    reply.is_heavy = any(value.cost > HEAVY_BYTES * (len(value) + 1) for value in distinct.values())
    return reply


def spans(first: int, count: int, backwards: bool = False, size: int = 0) -> Iterator[tuple[int, int]]:
    """Yield the first position and the length of each piece of a range; ``backwards`` begins with the last piece."""
    size = size or PIECE
    for done in range(0, count, size):
        length = min(size, count - done)
        yield first + count - done - length if backwards else first + done, length


def items_of(members: Members) -> Iterator[list[Any]]:
    """Yield all items by position, in pieces."""
    return (members.items(*span) for span in spans(0, len(members)))


def texts_of(copy: List, first: int, count: int, backwards: bool = False) -> Iterator[list[bytes]]:
    """Yield a range of a list in pieces. This consumes the list, because its ends are faster to reach."""
    for span in _spans_in(copy, first, count, backwards, PIECE):
        yield copy.items(*span)[::-1] if backwards else copy.items(*span)


def part_of[Result](pieces: Iterable[list[Result]], first: int, count: int) -> Iterator[list[Result]]:
    """Yield up to ``count`` elements of the pieces, starting at position ``first``."""
    end = first + count
    for piece in pieces:
        yield piece[max(first, 0) : end]
        first, end = first - len(piece), end - len(piece)
        if end <= 0:
            return


def at_once[Result](steps: Steps[Result]) -> Result:
    """Run all steps, with pauses, and return the result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return cast("Result", end.value)
        pause()


def free(unused: Freed) -> None:
    """Free an unused structure, with pauses."""
    while unused.free(FREED_BLOCKS):
        pause()


def empty(elements: list[Any]) -> None:
    """Empty an unused list, with pauses: a million elements take 0.1 s to free."""
    while len(elements) > LONG_FROM:
        del elements[-LONG_FROM:]
        pause()


def with_copy[Result](value: Value, read: Callable[[Value], Steps[Result]]) -> Steps[Result]:
    """Copy a large value now, and return the steps that read the copy and then free it."""
    if type(value) not in FREED_IN_PARTS:
        return read(value)
    return _with_own(cast("Collection", value).copy(), read)


def _with_own[Result](copy: Collection, read: Callable[[Value], Steps[Result]]) -> Steps[Result]:
    result = yield from read(copy)
    while copy.free(FREED_BLOCKS):
        yield
    return result


class LongRead:
    """Adapts a generator of steps to the ``Walk`` interface, for dispatch/slicing/long_reads."""

    def __init__(self, steps: Steps[Reply], keys: Sequence[bytes]) -> None:
        self.used: Sequence[bytes] = ()
        self._keys = keys
        self._steps = steps
        self._reply: Reply = None

    def step(self, _budget_keys: int) -> bool:
        """Run the next step. The first step reports the keys as used."""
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

    def save_before(self, slot: int, key: bytes) -> None:
        """Do nothing: the read works on copies."""

"""Unions, intersections and differences of sorted sets. A plain set can be a source too, with all scores 1.

Guarantees: errors are raised before anything has changed, in the same order as in Redis. Scores are aggregated in the
order of Redis, smallest source first, because another order would round sums differently.
Reference: the Redis command pages of ZUNION, ZINTER, ZDIFF, their STORE forms, and ZINTERCARD.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from operator import itemgetter
from typing import Final, NamedTuple

from kvservice.commands.base.arguments import SYNTAX_ERROR, at_least, integer
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.range_replies import range_reply
from kvservice.commands.base.sliced_reads import LONG_FROM, PIECE, is_long_part, later_of_all, part_of, range_pieces
from kvservice.commands.sorted_sets.encodings import is_skiplist, store
from kvservice.commands.sorted_sets.scores import score_of
from kvservice.errors import RequestError, WrongType
from kvservice.keyspace.pausing import paced
from kvservice.protocol.long_reply import LongReply, Pieces
from kvservice.protocol.reply import PairsReply, Reply
from kvservice.protocol.table import Args, Handler
from kvservice.state_machine.behaviour_levels import AGGREGATE_COUNTS
from kvservice.state_machine.context import Context
from kvservice.structures import Set, SortedSet
from kvservice.structures.packed import Scores, combine

Source = tuple[Set | SortedSet, float]
"""A set or sorted set with its weight."""
JOINS: Final = {b"SUM": 0, b"MIN": 1, b"MAX": 2}
"""The ways to aggregate scores, as ``combine`` takes them."""
NO_MEMBERS: Final = SortedSet()
"""Stands for a missing key."""
_OF_UNION: Final = "O(N+M*log(M)) where N is the number of members of all sources and M that of the result"
_OF_INTERSECTION: Final = "O(N*K+M*log(M)) where N is the size of the smallest of K sources and M that of the result"
_OF_DIFFERENCE: Final = "O(N*K+M*log(M)) where N is the size of the first of K sources and M that of the result"

command = CommandGroup("sorted-set")


class Combination(NamedTuple):
    """How sources are combined."""

    passes: Callable[[list[Source]], list[list[Source]]]
    """Returns the sources of each pass. It walks the first of them, and looks each member up in the others."""
    in_all: bool
    """Whether a member must be in all those others, rather than in none."""
    walked: Callable[[list[int]], int]
    """Returns how many members must be visited, given the sizes of the sources."""


def _by_size(sources: list[Source]) -> list[Source]:
    return sorted(sources, key=lambda source: len(source[0]))


UNION: Final = Combination(lambda sources: [[source] for source in _by_size(sources)], True, sum)
INTERSECTION: Final = Combination(lambda sources: [_by_size(sources)], True, min)
DIFFERENCE: Final = Combination(lambda sources: [sources], False, itemgetter(0))


@dataclass(slots=True)
class Options:
    """The options after the keys."""

    weights: list[float]
    join: int = JOINS[b"SUM"]
    counts: bool = False
    with_scores: bool = False
    limit: int = 0
    """0 means no limit."""


def _sources(ctx: Context, keys: Sequence[bytes]) -> list[Set | SortedSet]:
    """Return the sets or sorted sets at some keys. Raise WrongType."""
    sources: list[Set | SortedSet] = []
    for key, value in zip(keys, [*map(ctx.db.get, keys)], strict=True):
        if value is None:
            ctx.missed(key)
            sources.append(NO_MEMBERS)
            continue
        ctx.hits += 1
        if type(value) is not Set and type(value) is not SortedSet:
            raise WrongType
        sources.append(value)
    return sources


def _asked(ctx: Context, args: Args, first: int, words: frozenset[bytes]) -> tuple[list[Set | SortedSet], Options]:
    """Parse ``numkeys key … [options]`` from a position on, allowing the options in ``words``. Raise RequestError."""
    count = integer(args[first])
    if count < 1:
        raise RequestError(f"at least 1 input key is needed for '{args[0].decode().lower()}' command")
    end = first + 1 + count
    if end > len(args):
        raise RequestError(SYNTAX_ERROR)
    values = _sources(ctx, args[first + 1 : end])
    return values, _options(ctx, args[end:], words, count)


def _options(ctx: Context, texts: Args, words: frozenset[bytes], sources: int) -> Options:
    options = Options([1.0] * sources)
    position = 0
    while position < len(texts):
        word = texts[position].upper()
        left = len(texts) - position - 1
        position += 1
        if word not in words or left < (sources if word == b"WEIGHTS" else word != b"WITHSCORES"):
            raise RequestError(SYNTAX_ERROR)
        if word == b"WITHSCORES":
            options.with_scores = True
        elif word == b"WEIGHTS":
            weights = texts[position : position + sources]
            options.weights = [score_of(text, "weight value is not a float") for text in weights]
            position += sources
        elif word == b"LIMIT":
            options.limit = at_least(0, texts[position], "LIMIT can't be negative")
            position += 1
        else:
            aggregate = texts[position].upper()
            counts = aggregate == b"COUNT" and ctx.tables.level >= AGGREGATE_COUNTS
            join = JOINS.get(b"SUM" if counts else aggregate)
            if join is None:
                raise RequestError(SYNTAX_ERROR)
            options.join, options.counts = join, counts
            position += 1
    return options


def _steps(
    combination: Combination, values: list[Set | SortedSet], options: Options, result: Scores | None
) -> Iterator[int]:
    """Put the members into ``result``, if there is one, piece by piece; yield how many each piece has given."""
    for sources in combination.passes([*zip(values, options.weights, strict=True)]):
        size = max(1, 2 * PIECE // len(sources))
        for first in range(0, len(sources[0][0]), size):
            yield combine(result, sources, first, size, combination.in_all, options.counts, options.join)


def _is_long(combination: Combination, values: list[Set | SortedSet]) -> bool:
    sizes = [*map(len, values)]
    walked = combination.walked(sizes)
    return walked >= LONG_FROM and is_long_part(walked, sum(sizes))


def _reply_later(combination: Combination, values: list[Set | SortedSet], options: Options) -> LongReply:
    """Return the result as a long reply. A temporary sorted set puts the members in order."""
    result = SortedSet()

    def pieces_of(copies: list[Set | SortedSet]) -> Pieces:
        for _ in _steps(combination, copies, options, result):
            yield []
        yield from range_pieces(result, 0, len(result), names=True, values=options.with_scores, backwards=False)

    reply = later_of_all(PairsReply if options.with_scores else list, values, pieces_of)
    reply.copies.append(result)
    return reply


def _answering(combination: Combination, words: frozenset[bytes]) -> Handler:
    """Return a command that answers the members of a combination."""

    def run(ctx: Context, args: Args) -> Reply:
        values, options = _asked(ctx, args, 1, words)
        if _is_long(combination, values):
            return _reply_later(combination, values, options)
        result = SortedSet()
        for _ in _steps(combination, values, options, result):
            pass
        return range_reply(ctx, result, 0, len(result), names=True, values=options.with_scores, backwards=False)

    return run


def _storing(combination: Combination, words: frozenset[bytes], event: bytes) -> Handler:
    """Return a command that stores a combination and answers how many members it has."""

    def run(ctx: Context, args: Args) -> Reply:
        values, options = _asked(ctx, args, 2, words)
        ctx.expect(combination.walked([*map(len, values)]))
        result = Scores() if is_skiplist(ctx.db.get(args[1])) else SortedSet()
        for _ in paced(_steps(combination, values, options, result)):
            pass
        return store(ctx, args[1], result, event)

    return run


_JOINING: Final = frozenset({b"WEIGHTS", b"AGGREGATE"})
_JOINING_SYNTAX: Final = "[WEIGHTS=weight:integer+] [AGGREGATE=aggregate<SUM | MIN | MAX | COUNT@8.8.0>]"
_SCORES: Final = frozenset({b"WITHSCORES"})

command.add(
    _answering(UNION, _JOINING | _SCORES),
    f"zunion numkeys:integer key:0+ {_JOINING_SYNTAX} [WITHSCORES]",
    "readonly", keys="RO access", since="6.2.0", complexity=_OF_UNION, sliced=True,
    summary="Returns the union of sorted sets.",
)  # fmt: skip
command.add(
    _answering(INTERSECTION, _JOINING | _SCORES),
    f"zinter numkeys:integer key:0+ {_JOINING_SYNTAX} [WITHSCORES]",
    "readonly", keys="RO access", since="6.2.0", complexity=_OF_INTERSECTION, sliced=True,
    summary="Returns the intersection of sorted sets.",
)  # fmt: skip
command.add(
    _answering(DIFFERENCE, _SCORES), "zdiff numkeys:integer key:0+ [WITHSCORES]", "readonly", keys="RO access",
    since="6.2.0", complexity=_OF_DIFFERENCE, sliced=True,
    summary="Returns the members of the first sorted set that are in no other.",
)  # fmt: skip


@command(
    "zintercard numkeys:integer key:0+ [LIMIT=limit:integer]", "readonly", keys="RO access", since="7.0.0",
    complexity=_OF_INTERSECTION, sliced=True,
)  # fmt: skip
def zintercard(ctx: Context, args: Args) -> Reply:
    """Counts the members of the intersection of sorted sets."""
    values, options = _asked(ctx, args, 1, frozenset({b"LIMIT"}))

    def pieces_of(sources: list[Set | SortedSet]) -> Iterator[list[None]]:
        pieces = ([None] * count for count in _steps(INTERSECTION, sources, options, None))
        return part_of(pieces, 0, options.limit) if options.limit else pieces

    if _is_long(INTERSECTION, values):
        return later_of_all(int, values, pieces_of)
    return sum(map(len, pieces_of(values)))


command.add(
    _storing(UNION, _JOINING, b"zunionstore"),
    f"zunionstore destination:0 numkeys:integer key:1+ {_JOINING_SYNTAX}",
    "write denyoom", keys="OW update, RO access", since="2.0.0", complexity=_OF_UNION, makes_collection=True,
    copies_to=0, summary="Stores the union of sorted sets at a key.",
)  # fmt: skip
command.add(
    _storing(INTERSECTION, _JOINING, b"zinterstore"),
    f"zinterstore destination:0 numkeys:integer key:1+ {_JOINING_SYNTAX}",
    "write denyoom", keys="OW update, RO access", since="2.0.0", complexity=_OF_INTERSECTION,
    makes_collection=True, copies_to=0,
    summary="Stores the intersection of sorted sets at a key.",
)  # fmt: skip
command.add(
    _storing(DIFFERENCE, frozenset(), b"zdiffstore"), "zdiffstore destination:0 numkeys:integer key:1+",
    "write denyoom", keys="OW update, RO access", since="6.2.0", complexity=_OF_DIFFERENCE,
    makes_collection=True, copies_to=0, summary="Stores the members of the first sorted set that are in no other.",
)  # fmt: skip

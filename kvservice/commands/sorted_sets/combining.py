"""Unions, intersections and differences of sorted sets. A plain set can be a source too, with all scores 1.

Guarantees: errors are raised before anything has changed, in the same order as in Redis. Scores are aggregated in the
order of Redis, smallest source first, because another order would round sums differently.
Reference: the Redis command pages of ZUNION, ZINTER, ZDIFF, their STORE forms, and ZINTERCARD.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import repeat
from operator import itemgetter
from typing import Final, NamedTuple, cast

from kvservice.commands.base.arguments import SYNTAX_ERROR, at_least, integer
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.sliced_reads import LONG_FROM, is_long_part, later_of_all, part_of, spans
from kvservice.commands.sorted_sets.encodings import Scored, members_reply, range_reply_pieces, store
from kvservice.commands.sorted_sets.scores import score_of
from kvservice.errors import RequestError, WrongType
from kvservice.keyspace.pausing import paced
from kvservice.protocol.long_reply import LongReply, Pieces
from kvservice.protocol.reply import PairsReply, Reply
from kvservice.protocol.table import Args, Handler
from kvservice.state_machine.behaviour_levels import AGGREGATE_COUNTS
from kvservice.state_machine.context import Context
from kvservice.structures import Set, SortedSet

Join = Callable[[float, float], float]
NO_MEMBERS: Final = SortedSet()
"""Stands for a missing key."""
_OF_UNION: Final = "O(N+M*log(M)) where N is the number of members of all sources and M that of the result"
_OF_INTERSECTION: Final = "O(N*K+M*log(M)) where N is the size of the smallest of K sources and M that of the result"
_OF_DIFFERENCE: Final = "O(N*K+M*log(M)) where N is the size of the first of K sources and M that of the result"

command = CommandGroup("sorted-set")


class Source(NamedTuple):
    """A set or sorted set with its weight."""

    members: Set | SortedSet
    weight: float
    is_counted: bool = False
    """Whether every score counts as 1, as in a set (AGGREGATE COUNT)."""

    def scored(self) -> Iterator[list[Scored]]:
        """Yield all members with their weighted scores, in pieces."""
        members, weight, is_counted = self
        for span in spans(0, len(members)):
            if isinstance(members, Set):
                yield [(member, weight) for member in members.items(*span)]
            elif is_counted:
                yield [(member, weight) for member, _score in members.items(*span)]
            elif weight == 1:
                yield members.items(*span)
            else:
                yield [(member, _number(score * weight)) for member, score in members.items(*span)]

    def scores_of(self, pairs: list[Scored]) -> Sequence[float | None]:
        """Return the weighted score of each member in this source, which may be NaN, or None if it is missing."""
        members, weight, is_counted = self
        names = [member for member, _score in pairs]
        if isinstance(members, Set):
            return [weight if is_there else None for is_there in members.get_all(names, 0)]
        scores = members.get_all(names, 0)
        if is_counted:
            return [None if score is None else weight for score in scores]
        return scores if weight == 1 else [None if score is None else score * weight for score in scores]


def _number(score: float) -> float:
    """Return a score, or 0 in place of NaN, which infinity times 0 gives."""
    return score if score == score else 0.0


JOINS: Final[dict[bytes, Join]] = {
    b"SUM": lambda left, right: _number(left + right),
    b"MIN": min,
    b"MAX": max,
}


class Combination(NamedTuple):
    """How sources are combined."""

    pieces: Callable[[list[Source], Join], Iterator[list[Scored]]]
    """Yields members with scores, in pieces. The caller aggregates the scores of a member that comes again."""
    walked: Callable[[list[int]], int]
    """Returns how many members must be visited, given the sizes of the sources."""


def _by_size(sources: Sequence[Source]) -> list[Source]:
    return sorted(sources, key=lambda source: len(source.members))


def _of_any(sources: list[Source], _join: Join) -> Iterator[list[Scored]]:
    for source in _by_size(sources):
        yield from source.scored()


def _of_all(sources: list[Source], join: Join) -> Iterator[list[Scored]]:
    first, *others = _by_size(sources)
    for piece in first.scored():
        pairs = piece
        for other in others:
            found = zip(pairs, other.scores_of(pairs), strict=True)
            pairs = [(member, join(total, score)) for (member, total), score in found if score is not None]
            yield []
        yield pairs


def _of_first(sources: list[Source], _join: Join) -> Iterator[list[Scored]]:
    first, *others = sources
    for piece in first.scored():
        pairs = piece
        for other in others:
            pairs = [pair for pair, score in zip(pairs, other.scores_of(pairs), strict=True) if score is None]
            yield []
        yield pairs


UNION: Final = Combination(_of_any, sum)
INTERSECTION: Final = Combination(_of_all, min)
DIFFERENCE: Final = Combination(_of_first, itemgetter(0))


class Options(NamedTuple):
    """The options after the keys."""

    weights: list[float]
    join: Join = JOINS[b"SUM"]
    counts: bool = False
    with_scores: bool = False
    limit: int = 0
    """0 means no limit."""


def _sources(ctx: Context, keys: Sequence[bytes]) -> list[Set | SortedSet]:
    """Return the sets or sorted sets at some keys. Raise WrongType."""
    values = [*map(ctx.db.get, keys)]
    for key, value in zip(keys, values, strict=True):
        if value is None:
            ctx.missed(key)
            continue
        ctx.hits += 1
        if type(value) is not Set and type(value) is not SortedSet:
            raise WrongType
    return [NO_MEMBERS if value is None else cast("Set | SortedSet", value) for value in values]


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
            options = options._replace(with_scores=True)
        elif word == b"WEIGHTS":
            weights = [score_of(text, "weight value is not a float") for text in texts[position : position + sources]]
            options = options._replace(weights=weights)
            position += sources
        elif word == b"LIMIT":
            options = options._replace(limit=at_least(0, texts[position], "LIMIT can't be negative"))
            position += 1
        else:
            aggregate = texts[position].upper()
            counts = aggregate == b"COUNT" and ctx.tables.level >= AGGREGATE_COUNTS
            join = JOINS.get(b"SUM" if counts else aggregate)
            if join is None:
                raise RequestError(SYNTAX_ERROR)
            options = options._replace(join=join, counts=counts)
            position += 1
    return options


def _pieces(combination: Combination, values: list[Set | SortedSet], options: Options) -> Iterator[list[Scored]]:
    return combination.pieces([*map(Source, values, options.weights, repeat(options.counts))], options.join)


def _ordered(pieces: Iterator[list[Scored]], join: Join) -> list[Scored]:
    """Return each member once, in the order of a sorted set."""
    scores: dict[bytes, float] = {}
    for piece in pieces:
        for member, score in piece:
            current = scores.get(member)
            scores[member] = score if current is None else join(current, score)
    # Scores alone are compared several times as fast as pairs. Members decide only among equal scores.
    pairs = list(scores.items())
    if len(set(scores.values())) < len(pairs):
        pairs.sort(key=itemgetter(0))
    pairs.sort(key=itemgetter(1))
    return pairs


def _is_long(combination: Combination, values: list[Set | SortedSet]) -> bool:
    sizes = [*map(len, values)]
    walked = combination.walked(sizes)
    return walked >= LONG_FROM and is_long_part(walked, sum(sizes))


def _join_into(result: SortedSet, pieces: Iterator[list[Scored]], join: Join) -> Pieces:
    """Put members into a sorted set, and yield an empty list for each piece."""
    for piece in pieces:
        for member, score in piece:
            current = result.get(member)
            if current == 0:
                result.remove(member)  # To ``put``, 0 and -0 are the same score.
            result.put(member, score if current is None else join(current, score))
        yield []


def _reply_later(combination: Combination, values: list[Set | SortedSet], options: Options) -> LongReply:
    """Return the result as a long reply. A temporary sorted set puts the members in order."""
    result = SortedSet()

    def pieces_of(copies: list[Set | SortedSet]) -> Pieces:
        yield from _join_into(result, _pieces(combination, copies, options), options.join)
        yield from range_reply_pieces(result, 0, len(result), from_highest=False, with_scores=options.with_scores)

    reply = later_of_all(PairsReply if options.with_scores else list, values, pieces_of)
    reply.copies.append(result)
    return reply


def _answering(combination: Combination, words: frozenset[bytes]) -> Handler:
    """Return a command that answers the members of a combination."""

    def run(ctx: Context, args: Args) -> Reply:
        values, options = _asked(ctx, args, 1, words)
        if _is_long(combination, values):
            return _reply_later(combination, values, options)
        return members_reply(_ordered(_pieces(combination, values, options), options.join), options.with_scores)

    return run


def _storing(combination: Combination, words: frozenset[bytes], event: bytes) -> Handler:
    """Return a command that stores a combination and answers how many members it has."""

    def run(ctx: Context, args: Args) -> Reply:
        values, options = _asked(ctx, args, 2, words)
        ctx.expect(combination.walked([*map(len, values)]))
        result = SortedSet()
        for _ in _join_into(result, paced(_pieces(combination, values, options)), options.join):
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

    def pieces_of(sources: list[Set | SortedSet]) -> Iterator[list[Scored]]:
        pieces = _pieces(INTERSECTION, sources, options)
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

"""The sorted set commands on single members: add, remove, scores and ranks.

Guarantees: errors are raised before anything has changed; a sorted set that loses its last member is deleted.
Reference: the Redis command pages of the sorted set group.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from kvservice.commands.base.arguments import SYNTAX_ERROR
from kvservice.commands.base.collections import closed, found, opened, read, signal_modified
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.sliced_reads import of_named
from kvservice.commands.sorted_sets.encodings import LISTPACK, as_stored, may_grow_large, put
from kvservice.commands.sorted_sets.scores import NOT_A_NUMBER, score_of
from kvservice.errors import RequestError
from kvservice.keyspace.events import SORTED_SET
from kvservice.keyspace.pausing import each, pieces, sum_in_pieces
from kvservice.protocol.reply import NULL_ARRAY, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.structures import SortedSet

WORDS: Final = frozenset({b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"})
NO_WORDS: Final[frozenset[bytes]] = frozenset()
_LOG: Final = "O(log(N)) where N is the number of members"
_EACH_LOG: Final = "O(M*log(N)) where M is the number of members named and N that of all"

command = CommandGroup("sorted-set")


# Compiled code runs the common cases (commands/fast_cases).
@command(
    "zadd key:0 [condition<NX | XX>@3.0.2] [comparison<GT | LT>@6.2.0] [CH=change:token@3.0.2] "
    "[INCR=increment:token@3.0.2] score_member(score:double member)+", "write denyoom fast", keys="RW update",
    since="1.2.0", complexity=_EACH_LOG,
)  # fmt: skip
def zadd(ctx: Context, args: Args) -> Reply:
    """Adds members to a sorted set, or changes their scores."""
    if len(args) == 4 and args[2].upper() not in WORDS:
        return _put_pair(ctx, args[1], args[3], score_of(args[2]))
    first = 2
    while first < len(args) and args[first].upper() in WORDS:
        first += 1
    words = frozenset(map(bytes.upper, args[2:first])) if first > 2 else NO_WORDS
    if first == len(args) or (len(args) - first) % 2:
        raise RequestError(SYNTAX_ERROR)
    if words:
        _check_words(words, (len(args) - first) // 2)
    scores = [score_of(text) for text in each(args[first::2])]
    if b"INCR" in words:
        return _increased(ctx, args[1], args[first + 1], scores[0], words)
    key = args[1]
    if b"XX" in words and found(ctx, key, SortedSet) is None:
        return 0
    members = opened(ctx, key, SortedSet)
    cost = members.cost
    added = changed = 0
    for places in pieces(range(len(scores))):
        begin, end = places[0], places[-1] + 1
        new, others = _put_some(ctx, members, args[first + 2 * begin : first + 2 * end], scores[begin:end], words)
        added, changed = added + new, changed + others
    if changed:
        closed(ctx, key, members, cost, changed)
        signal_modified(ctx, SORTED_SET, b"zadd", key, members)
    return changed if b"CH" in words else added


def _put_some(
    ctx: Context, members: SortedSet, texts: Args, scores: list[float], words: frozenset[bytes]
) -> tuple[int, int]:
    """Do what ``_put_each`` does for ``score member …``, in one bulk operation where that is possible."""
    if words:
        return _put_each(ctx, members, zip(texts[1::2], scores, strict=True), words)
    if may_grow_large(ctx, members, texts[1::2]):
        return _put_growing(ctx, members, texts, 1, scores)
    return members.put_all(texts, 1, as_stored(members, scores))


def _put_pair(ctx: Context, key: bytes, member: bytes, score: float) -> int:
    """Set the score of one member; return 1 if it is new, else 0. Hot path."""
    members = opened(ctx, key, SortedSet)
    cost = members.cost
    current = members.get(member)
    if current == score:
        return 0
    put(ctx, members, member, score, is_new=current is None)
    closed(ctx, key, members, cost)
    if ctx.on_event is not None:
        ctx.on_event(SORTED_SET, b"zadd", key)
    return int(current is None)


def _check_words(words: frozenset[bytes], pairs: int) -> None:
    """Raise RequestError if options contradict each other."""
    if {b"NX", b"XX"} <= words:
        raise RequestError("XX and NX options at the same time are not compatible")
    if len(words & {b"NX", b"GT", b"LT"}) > 1:
        raise RequestError("GT, LT, and/or NX options at the same time are not compatible")
    if b"INCR" in words and pairs > 1:
        raise RequestError("INCR option supports a single increment-element pair")


def _put_each(
    ctx: Context, members: SortedSet, pairs: Iterable[tuple[bytes, float]], words: frozenset[bytes]
) -> tuple[int, int]:
    """Set scores as the options allow; return the number of new members, and that of new or changed ones."""
    added = changed = 0
    for member, score in pairs:
        current = members.get(member)
        if current is None:
            if b"XX" not in words:
                put(ctx, members, member, score, is_new=True)
                added += 1
                changed += 1
        elif score != current and _may_become(current, score, words):
            put(ctx, members, member, score, is_new=False)
            changed += 1
    return added, changed


def _put_growing(ctx: Context, members: SortedSet, args: Args, first: int, scores: list[float]) -> tuple[int, int]:
    """Do what ``put_all`` does, but add members one by one until the listpack has become a skiplist."""
    pairs = zip(args[first::2], scores, strict=True)
    one_by_one = changed = 0
    size = len(members)
    while one_by_one < len(scores) and members.encoding == LISTPACK:
        changed += _put_each(ctx, members, [next(pairs)], NO_WORDS)[1]
        one_by_one += 1
    changed += members.put_all(args, first + 2 * one_by_one, scores[one_by_one:])[1]
    return len(members) - size, changed


def _may_become(current: float, score: float, words: frozenset[bytes]) -> bool:
    """Return whether the options allow a member's score to change to a new one."""
    if not words:
        return True
    return not (b"NX" in words or (b"GT" in words and score <= current) or (b"LT" in words and score >= current))


def _increased(ctx: Context, key: bytes, member: bytes, amount: float, words: frozenset[bytes]) -> Reply:
    """Add to the score of a member, which counts as 0 if it is missing; return the sum, null if options forbid it."""
    members = opened(ctx, key, SortedSet)
    cost = members.cost
    current = members.get(member)
    if current is None:
        if b"XX" in words:
            return None
        score = amount
    else:
        score = current + amount
        if score != score:
            raise RequestError(NOT_A_NUMBER)
        if not _may_become(current, score, words):
            return None
        if score == current:
            return score
    put(ctx, members, member, score, is_new=current is None)
    closed(ctx, key, members, cost)
    if ctx.on_event is not None:
        ctx.on_event(SORTED_SET, b"zincr", key)
    return score


# Compiled code runs the common cases (commands/fast_cases).
@command(
    "zincrby key:0 increment:integer member", "write denyoom fast", keys="RW access update", since="1.2.0",
    complexity=_LOG,
)  # fmt: skip
def zincrby(ctx: Context, args: Args) -> Reply:
    """Adds a number to a member's score."""
    return _increased(ctx, args[1], args[3], score_of(args[2]), NO_WORDS)


# Compiled code runs the common cases (commands/fast_cases).
@command("zrem key:0 member+", "write fast", keys="RW delete", since="1.2.0", complexity=_EACH_LOG)
def zrem(ctx: Context, args: Args) -> Reply:
    """Removes members of a sorted set."""
    key = args[1]
    if found(ctx, key, SortedSet) is None:
        return 0
    members = opened(ctx, key, SortedSet)
    cost = members.cost
    removed = sum_in_pieces(members.remove_all, args, 2)
    if removed:
        closed(ctx, key, members, cost, removed)
        signal_modified(ctx, SORTED_SET, b"zrem", key, members)
    return removed


# Compiled code runs the common cases (commands/fast_cases).
@command("zcard key:0", "readonly fast", keys="RO", since="1.2.0")
def zcard(ctx: Context, args: Args) -> Reply:
    """Counts the members of a sorted set."""
    members = read(ctx, args[1], SortedSet)
    return 0 if members is None else len(members)


# Compiled code runs the common cases (commands/fast_cases).
@command("zscore key:0 member", "readonly fast", keys="RO access", since="1.2.0")
def zscore(ctx: Context, args: Args) -> Reply:
    """Returns the score of a member."""
    members = read(ctx, args[1], SortedSet)
    return None if members is None else members.get(args[2])


@command(
    "zmscore key:0 member+", "readonly fast", keys="RO access", since="6.2.0",
    complexity="O(N) where N is the number of members named", sliced=True,
)  # fmt: skip
def zmscore(ctx: Context, args: Args) -> Reply:
    """Returns the scores of several members."""
    members = read(ctx, args[1], SortedSet)
    return [None] * (len(args) - 2) if members is None else of_named(members, args, scores_of)


def scores_of(members: SortedSet, names: Args) -> list[float | None]:
    """Return the scores of some members, None for each that is missing."""
    return members.get_all(names, 0)


def _ranked(ctx: Context, args: Args, command: str, from_highest: bool) -> Reply:
    if len(args) > 4:
        raise RequestError(f"wrong number of arguments for '{command}' command")
    with_score = len(args) == 4
    if with_score and args[3].upper() != b"WITHSCORE":
        raise RequestError(SYNTAX_ERROR)
    members = read(ctx, args[1], SortedSet)
    score = None if members is None else members.get(args[2])
    if members is None or score is None:
        return NULL_ARRAY if with_score else None
    rank = members.below(score, args[2])
    if from_highest:
        rank = len(members) - 1 - rank
    return [rank, score] if with_score else rank


# Compiled code runs the common cases (commands/fast_cases).
@command("zrank key:0 member [WITHSCORE]", "readonly fast", keys="RO access", since="2.0.0", complexity=_LOG)
def zrank(ctx: Context, args: Args) -> Reply:
    """Returns the rank of a member, counted from the lowest score."""
    return _ranked(ctx, args, "zrank", from_highest=False)


# Compiled code runs the common cases (commands/fast_cases).
@command("zrevrank key:0 member [WITHSCORE]", "readonly fast", keys="RO access", since="2.0.0", complexity=_LOG)
def zrevrank(ctx: Context, args: Args) -> Reply:
    """Returns the rank of a member, counted from the highest score."""
    return _ranked(ctx, args, "zrevrank", from_highest=True)

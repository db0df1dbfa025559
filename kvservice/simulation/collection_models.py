"""The sequential specification of list, hash, set and sorted-set commands. Strings are in simulation/models.

Guarantees: the functions are pure. A value is a tuple of strings in a canonical order, so that it can be compared and
hashed:

    list          its elements
    hash          field, value, field, value …, by field
    set           its members, sorted
    sorted set    member, score, member, score …, by score and then by member; scores are integers

An empty collection is None, like a missing key.
Leaves to the caller: using each key for one type only, and two different keys for commands that move an element.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import chain
from typing import Final

from kvservice.simulation.history import Answer, Args

Texts = tuple[bytes, ...]
Value = bytes | Texts | None
Step = Callable[[Value, Args], tuple[Value, Answer]]
Move = Callable[[Value, Value, Args], tuple[Value, Value, Answer]]
"""Like Step, for a command on two keys: takes both values and returns both."""

OK: Final = b"OK"
ERROR: Final = b"ERR"


def _texts(value: Value) -> Texts:
    assert not isinstance(value, bytes), "a key has one type"
    return value or ()


def _span(texts: Texts, first: int, last: int) -> Texts:
    """Return the elements from one position to another, which count from the end if they are negative."""
    count = len(texts)
    return texts[max(0, first + count if first < 0 else first) : max(0, (last + count if last < 0 else last) + 1)]


# ---- lists


def push_left(value: Value, args: Args) -> tuple[Value, Answer]:
    """LPUSH key element …."""
    texts = (*args[:1:-1], *_texts(value))
    return texts, len(texts)


def push_right(value: Value, args: Args) -> tuple[Value, Answer]:
    """RPUSH key element …."""
    texts = (*_texts(value), *args[2:])
    return texts, len(texts)


def pop_left(value: Value, args: Args) -> tuple[Value, Answer]:
    """LPOP key [count]."""
    texts = _texts(value)
    count = int(args[2]) if len(args) > 2 else 1
    if not texts:
        return None, None
    return texts[count:] or None, texts[:count] if len(args) > 2 else texts[0]


def pop_right(value: Value, args: Args) -> tuple[Value, Answer]:
    """RPOP key [count]."""
    left, answer = pop_left(_texts(value)[::-1], args)
    return _texts(left)[::-1] or None, answer


def list_length(value: Value, _args: Args) -> tuple[Value, Answer]:
    """LLEN key, SCARD key."""
    return value, len(_texts(value))


def elements(value: Value, args: Args) -> tuple[Value, Answer]:
    """LRANGE key start stop."""
    return value, _span(_texts(value), int(args[2]), int(args[3]))


def trim(value: Value, args: Args) -> tuple[Value, Answer]:
    """LTRIM key start stop."""
    return _span(_texts(value), int(args[2]), int(args[3])) or None, OK


def element(value: Value, args: Args) -> tuple[Value, Answer]:
    """LINDEX key index."""
    place = int(args[2])
    return value, next(iter(_span(_texts(value), place, place)), None)


def replace_first(value: Value, args: Args) -> tuple[Value, Answer]:
    """LSET key 0 element."""
    texts = _texts(value)
    return ((args[3], *texts[1:]), OK) if texts else (value, ERROR)


def move_element(source: Value, target: Value, args: Args) -> tuple[Value, Value, Answer]:
    """LMOVE source target LEFT|RIGHT LEFT|RIGHT."""
    left, moved = (pop_left if args[3] == b"LEFT" else pop_right)(source, args[:2])
    if not isinstance(moved, bytes):
        return source, target, None
    longer, _count = (push_left if args[4] == b"LEFT" else push_right)(target, (b"", args[2], moved))
    return left, longer, moved


# ---- hashes


def _table(value: Value) -> dict[bytes, bytes]:
    texts = _texts(value)
    return dict(zip(texts[::2], texts[1::2], strict=True))


def _of_pairs(pairs: Iterable[tuple[bytes, bytes]]) -> Value:
    return tuple(chain.from_iterable(pairs)) or None


def put_fields(value: Value, args: Args) -> tuple[Value, Answer]:
    """HSET key field value …."""
    table = _table(value)
    before = len(table)
    table.update(zip(args[2::2], args[3::2], strict=True))
    return _of_pairs(sorted(table.items())), len(table) - before


def put_field_if_absent(value: Value, args: Args) -> tuple[Value, Answer]:
    """HSETNX key field value."""
    return (value, 0) if args[2] in _table(value) else put_fields(value, args)


def increment_field(value: Value, args: Args) -> tuple[Value, Answer]:
    """HINCRBY key field amount, of fields that hold small numbers."""
    table = _table(value)
    number = int(table.get(args[2], b"0")) + int(args[3])
    table[args[2]] = b"%d" % number
    return _of_pairs(sorted(table.items())), number


def remove_fields(value: Value, args: Args) -> tuple[Value, Answer]:
    """HDEL key field …, ZREM key member …."""
    table = _table(value)
    left = [(field, text) for field, text in table.items() if field not in args[2:]]
    return _of_pairs(left), len(table) - len(left)


def field_value(value: Value, args: Args) -> tuple[Value, Answer]:
    """HGET key field, ZSCORE key member."""
    return value, _table(value).get(args[2])


def pair_count(value: Value, _args: Args) -> tuple[Value, Answer]:
    """HLEN key, ZCARD key."""
    return value, len(_texts(value)) // 2


def fields(value: Value, _args: Args) -> tuple[Value, Answer]:
    """HGETALL key."""
    return value, _texts(value)


# ---- sets


def add_members(value: Value, args: Args) -> tuple[Value, Answer]:
    """SADD key member …."""
    members = {*_texts(value), *args[2:]}
    return tuple(sorted(members)), len(members) - len(_texts(value))


def remove_members(value: Value, args: Args) -> tuple[Value, Answer]:
    """SREM key member …."""
    left = tuple(member for member in _texts(value) if member not in args[2:])
    return left or None, len(_texts(value)) - len(left)


def is_member(value: Value, args: Args) -> tuple[Value, Answer]:
    """SISMEMBER key member."""
    return value, int(args[2] in _texts(value))


def members_of_set(value: Value, _args: Args) -> tuple[Value, Answer]:
    """SMEMBERS key."""
    return value, _texts(value)


def move_member(source: Value, target: Value, args: Args) -> tuple[Value, Value, Answer]:
    """SMOVE source target member."""
    left, count = remove_members(source, (b"", b"", args[3]))
    return (left, add_members(target, (b"", b"", args[3]))[0], 1) if count else (source, target, 0)


# ---- sorted sets


def _scores(value: Value) -> dict[bytes, int]:
    return {member: int(score) for member, score in _table(value).items()}


def _ranked(scores: dict[bytes, int]) -> Value:
    return _of_pairs((member, b"%d" % score) for score, member in sorted(zip(scores.values(), scores, strict=True)))


def put_scores(value: Value, args: Args) -> tuple[Value, Answer]:
    """ZADD key score member …."""
    scores = _scores(value)
    before = len(scores)
    scores.update(zip(args[3::2], map(int, args[2::2]), strict=True))
    return _ranked(scores), len(scores) - before


def increment_score(value: Value, args: Args) -> tuple[Value, Answer]:
    """ZINCRBY key amount member."""
    scores = _scores(value)
    scores[args[3]] = scores.get(args[3], 0) + int(args[2])
    return _ranked(scores), b"%d" % scores[args[3]]


def pop_lowest(value: Value, args: Args) -> tuple[Value, Answer]:
    """ZPOPMIN key [count]."""
    count = int(args[2]) if len(args) > 2 else 1
    texts = _texts(value)
    return texts[2 * count :] or None, texts[: 2 * count]


def pop_highest(value: Value, _args: Args) -> tuple[Value, Answer]:
    """ZPOPMAX key."""
    texts = _texts(value)
    return texts[:-2] or None, texts[-2:]


def ranks(value: Value, args: Args) -> tuple[Value, Answer]:
    """ZRANGE key 0 stop WITHSCORES."""
    last = int(args[3])
    return value, _span(_texts(value), 0, 2 * last + 1)


def rank(value: Value, args: Args) -> tuple[Value, Answer]:
    """ZRANK key member."""
    members = _texts(value)[::2]
    return value, members.index(args[2]) if args[2] in members else None


STEPS: Final[dict[bytes, Step]] = {
    b"LPUSH": push_left,
    b"RPUSH": push_right,
    b"LPOP": pop_left,
    b"RPOP": pop_right,
    b"LLEN": list_length,
    b"LRANGE": elements,
    b"LTRIM": trim,
    b"LINDEX": element,
    b"LSET": replace_first,
    b"HSET": put_fields,
    b"HSETNX": put_field_if_absent,
    b"HINCRBY": increment_field,
    b"HDEL": remove_fields,
    b"HGET": field_value,
    b"HLEN": pair_count,
    b"HGETALL": fields,
    b"SADD": add_members,
    b"SREM": remove_members,
    b"SISMEMBER": is_member,
    b"SCARD": list_length,
    b"SMEMBERS": members_of_set,
    b"ZADD": put_scores,
    b"ZINCRBY": increment_score,
    b"ZPOPMIN": pop_lowest,
    b"ZPOPMAX": pop_highest,
    b"ZRANGE": ranks,
    b"ZRANK": rank,
    b"ZSCORE": field_value,
    b"ZCARD": pair_count,
    b"ZREM": remove_fields,
}
MOVES: Final[dict[bytes, Move]] = {b"LMOVE": move_element, b"SMOVE": move_member}
"""Commands on two keys, which are their second and third argument."""
READS: Final = frozenset(
    {b"LLEN", b"LRANGE", b"LINDEX", b"HGET", b"HLEN", b"HGETALL", b"SISMEMBER", b"SCARD", b"SMEMBERS"}
    | {b"ZRANGE", b"ZRANK", b"ZSCORE", b"ZCARD"}
)
UNORDERED: Final = {b"HGETALL": 2, b"SMEMBERS": 1}
"""Commands whose reply has no defined order, with the strings per item. Histories store these replies sorted."""

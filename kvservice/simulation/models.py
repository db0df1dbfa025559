"""The sequential specification of string commands, which histories are checked against.

The other types are in simulation/collection_models. The models deliberately share no code with the real commands, so
that a bug there cannot hide itself.
Guarantees: the models are pure functions (value, arguments) -> (value, result). A missing key has the value None.
Leaves to the caller: keys with an expiry time, which would need the log's time.
Reference: the Redis command pages.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from kvservice.simulation import collection_models
from kvservice.simulation.collection_models import ERROR, MOVES, OK, Step, Value
from kvservice.simulation.history import Answer, Args

INTEGER_MAX: Final = (1 << 63) - 1
QUERIES: Final[dict[bytes, Callable[[int], bool]]] = {
    b"*": lambda _number: True,
    b"@n:[50 +inf]": lambda number: number >= 50,
    b"@t:{odd}": lambda number: number % 2 == 1,
    b"-@t:{odd}": lambda number: number % 2 == 0,
    b"@w:odd @n:[0 70]": lambda number: number % 2 == 1 and number <= 70,
}
"""Which numbers each query of simulation/document_clients finds."""


def _text(value: Value) -> bytes:
    assert not isinstance(value, tuple), "a key has one type"
    return value or b""


def get(value: Value, _args: Args) -> tuple[Value, Answer]:
    """GET key."""
    return value, value


def exists(value: Value, _args: Args) -> tuple[Value, Answer]:
    """EXISTS key."""
    return value, int(value is not None)


def length(value: Value, _args: Args) -> tuple[Value, Answer]:
    """STRLEN key."""
    return value, len(_text(value))


def set_(_value: Value, args: Args) -> tuple[Value, Answer]:
    """SET key value."""
    return args[2], OK


def set_if_absent(value: Value, args: Args) -> tuple[Value, Answer]:
    """SETNX key value."""
    return (args[2], 1) if value is None else (value, 0)


def exchange(value: Value, args: Args) -> tuple[Value, Answer]:
    """GETSET key value."""
    return args[2], value


def take(value: Value, _args: Args) -> tuple[Value, Answer]:
    """GETDEL key."""
    return None, value


def delete(value: Value, _args: Args) -> tuple[Value, Answer]:
    """DEL key."""
    return None, int(value is not None)


def append(value: Value, args: Args) -> tuple[Value, Answer]:
    """APPEND key value."""
    longer = _text(value) + args[2]
    return longer, len(longer)


def increment(value: Value, args: Args) -> tuple[Value, Answer]:
    """INCR key, INCRBY key amount."""
    amount = int(args[2]) if len(args) > 2 else 1
    text = _text(value) or b"0"
    try:
        number = int(text)
    except ValueError:
        return value, ERROR
    if str(number).encode() != text or not -INTEGER_MAX - 1 <= number + amount <= INTEGER_MAX:
        return value, ERROR
    return str(number + amount).encode(), number + amount


def increment_member(value: Value, args: Args) -> tuple[Value, Answer]:
    """JSON.NUMINCRBY key path amount, where the value is the document's number."""
    total = b"%d" % (int(_text(value)) + int(args[3])) if value else None
    return total, total or ERROR


def search(value: Value, args: Args) -> tuple[Value, Answer]:
    """FT.SEARCH key query: the fields that a query returns for one key."""
    return value, (b"n", _text(value)) if value and QUERIES[args[2]](int(_text(value))) else None


STEPS: Final[dict[bytes, Step]] = collection_models.STEPS | {
    b"GET": get,
    b"EXISTS": exists,
    b"STRLEN": length,
    b"SET": set_,
    b"SETNX": set_if_absent,
    b"GETSET": exchange,
    b"GETDEL": take,
    b"DEL": delete,
    b"APPEND": append,
    b"INCR": increment,
    b"INCRBY": increment,
    b"JSON.NUMINCRBY": increment_member,
    b"FT.SEARCH": search,
}
READS: Final = collection_models.READS | {b"GET", b"EXISTS", b"STRLEN", b"FT.SEARCH"}


def keys_of(args: Sequence[bytes]) -> Sequence[bytes]:
    """Return the keys of a command: one, or two if it moves something."""
    return args[1:3] if args[0] in MOVES else args[1:2]

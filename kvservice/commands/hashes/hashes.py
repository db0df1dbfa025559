"""The hash commands.

Guarantees: errors are raised before anything has changed; a hash that loses its last field is deleted. A field
whose deadline has passed does not exist for any of them.
Reference: the Redis command pages of the hash group.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import chain
from typing import Final, cast

from kvservice.commands.base import long_double, random_members
from kvservice.commands.base.arguments import SYNTAX_ERROR, integer, long_double_of
from kvservice.commands.base.collections import read, signal_modified
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.random_members_sliced import are_many, picked_later
from kvservice.commands.base.sliced_reads import LONG_FROM, items_of, later, of_named
from kvservice.commands.generic.scan_members import scan_members
from kvservice.commands.hashes.expired_fields import HASHTABLE as HASHTABLE
from kvservice.commands.hashes.expired_fields import LISTPACK as LISTPACK
from kvservice.commands.hashes.expired_fields import AnyHash, closed_hash, opened_hash, visible, without_expired
from kvservice.commands.hashes.random_fields import Pairs, picked_live, takes_long
from kvservice.errors import RequestError
from kvservice.keyspace.events import HASH
from kvservice.keyspace.live_fields import LiveFields, count_live
from kvservice.keyspace.pausing import sum_in_pieces
from kvservice.keyspace.values import INT64_MAX, INT64_MIN
from kvservice.protocol.reply import OK, PairsReply, Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context
from kvservice.structures import ExpiringHash, Hash

VALUES_COUNT_MAX: Final = INT64_MAX // 2
OF_NAMED: Final = "O(N) where N is the number of fields named"
_OF_ALL: Final = "O(N) where N is the number of fields"
_OF_ANSWERED: Final = "O(N) where N is the number of fields returned"

command = CommandGroup("hash")


def store(ctx: Context, fields: AnyHash, args: Args, event: bytes = b"hset", keeps_deadlines: bool = False) -> int:
    """Store the pairs of ``HSET key field value …`` in an opened hash; return how many are new. Hot path."""
    target = fields
    if isinstance(fields, ExpiringHash):
        target = fields = without_expired(ctx, args[1], fields, args[2::2])
        if keeps_deadlines and isinstance(fields, ExpiringHash):
            target = fields.fields
    cost = fields.cost
    added = sum_in_pieces(target.put_all, args, 2, together=2)
    if fields.encoding == LISTPACK:
        limits = ctx.thresholds
        if len(fields) > limits.hash_max_listpack_entries or max(map(len, args[2:])) > limits.hash_max_listpack_value:
            fields.encoding = HASHTABLE
    closed_hash(ctx, args[1], fields, cost, len(args) // 2 - 1)
    if ctx.on_event is not None:
        ctx.on_event(HASH, event, args[1])
    return added


# Compiled code runs the common cases (commands/fast_cases).
@command(
    "hset key:0 field_value(field value)+", "write denyoom fast", keys="RW update", since="2.0.0",
    complexity=OF_NAMED,
)  # fmt: skip
def hset(ctx: Context, args: Args) -> Reply:
    """Sets fields of a hash."""
    if len(args) % 2:
        raise RequestError("wrong number of arguments for 'hset' command")
    return store(ctx, opened_hash(ctx, args[1]), args)


# Compiled code runs the common cases (commands/fast_cases).
@command(
    "hmset key:0 field_value(field value)+", "write denyoom fast", keys="RW update", since="2.0.0",
    complexity=OF_NAMED,
)  # fmt: skip
def hmset(ctx: Context, args: Args) -> Reply:
    """Sets fields of a hash (HSET's old form)."""
    if len(args) % 2:
        raise RequestError("wrong number of arguments for 'hmset' command")
    store(ctx, opened_hash(ctx, args[1]), args)
    return OK


@command("hsetnx key:0 field value", "write denyoom fast", keys="RW insert", since="2.0.0")
def hsetnx(ctx: Context, args: Args) -> Reply:
    """Sets a field of a hash if it does not exist."""
    fields = opened_hash(ctx, args[1])
    return 0 if visible(ctx, fields).get(args[2]) is not None else store(ctx, fields, args)


# Compiled code runs the common cases (commands/fast_cases).
@command("hincrby key:0 field increment:integer", "write denyoom fast", keys="RW access update", since="2.0.0")
def hincrby(ctx: Context, args: Args) -> Reply:
    """Adds a number to the integer in a field of a hash."""
    amount = integer(args[3])
    fields = opened_hash(ctx, args[1])
    text = visible(ctx, fields).get(args[2])
    total = amount if text is None else integer(text, "hash value is not an integer") + amount
    if not INT64_MIN <= total <= INT64_MAX:
        raise RequestError("increment or decrement would overflow")
    store(ctx, fields, (*args[:3], b"%d" % total), b"hincrby", keeps_deadlines=True)
    return total


@command("hincrbyfloat key:0 field increment:double", "write denyoom fast", keys="RW access update", since="2.6.0")
def hincrbyfloat(ctx: Context, args: Args) -> Reply:
    """Adds a floating-point number to the number in a field.

    The sum is stored and returned as a string.
    """
    amount = long_double_of(args[3])
    if amount is None:
        raise RequestError("value is NaN or Infinity")
    fields = opened_hash(ctx, args[1])
    text = visible(ctx, fields).get(args[2])
    current = long_double_of(b"0" if text is None else text, "hash value is not a float")
    total = None if current is None else long_double.add(current, amount)
    if total is None:
        raise RequestError("increment would produce NaN or Infinity")
    text = long_double.text_of_number(total)
    store(ctx, fields, (*args[:3], text), b"hincrbyfloat", keeps_deadlines=True)
    return text


@command("hdel key:0 field+", "write fast", keys="RW delete", since="2.0.0", complexity=OF_NAMED)
def hdel(ctx: Context, args: Args) -> Reply:
    """Removes fields of a hash."""
    fields = opened_hash(ctx, args[1])
    if isinstance(fields, ExpiringHash):
        fields = without_expired(ctx, args[1], fields, args[2:])
    cost = fields.cost
    removed = sum_in_pieces(fields.remove_all, args, 2)
    if removed:
        closed_hash(ctx, args[1], fields, cost, removed)
        signal_modified(ctx, HASH, b"hdel", args[1], fields)
    return removed


# Compiled code runs the common cases (commands/fast_cases).
@command("hget key:0 field", "readonly fast", keys="RO access", since="2.0.0")
def hget(ctx: Context, args: Args) -> Reply:
    """Returns the value of a field of a hash."""
    fields = read(ctx, args[1], Hash)
    return None if fields is None else fields.get(args[2])


# Compiled code runs the common cases (commands/fast_cases).
@command("hmget key:0 field+", "readonly fast", keys="RO access", since="2.0.0", complexity=OF_NAMED, sliced=True)
def hmget(ctx: Context, args: Args) -> Reply:
    """Returns the values of several fields of a hash."""
    fields = read(ctx, args[1], Hash)
    return [None] * (len(args) - 2) if fields is None else of_named(fields, args, _values_of)


def _values_of(fields: Hash, names: Args) -> list[bytes | None]:
    distinct = [*dict.fromkeys(names)]
    values = fields.get_all(distinct, 0)
    # A field that is named many times is copied once.
    return values if len(distinct) == len(names) else [*map(dict(zip(distinct, values, strict=True)).get, names)]


# Compiled code runs the common cases (commands/fast_cases).
@command("hexists key:0 field", "readonly fast", keys="RO", since="2.0.0")
def hexists(ctx: Context, args: Args) -> Reply:
    """Returns whether a hash has a field."""
    fields = read(ctx, args[1], Hash)
    return int(fields is not None and fields.get(args[2]) is not None)


@command("hstrlen key:0 field", "readonly fast", keys="RO", since="3.2.0")
def hstrlen(ctx: Context, args: Args) -> Reply:
    """Returns the length of a field's value in bytes."""
    fields = read(ctx, args[1], Hash)
    return 0 if fields is None else len(fields.get(args[2]) or b"")


@command("hlen key:0", "readonly fast", keys="RO", since="2.0.0")
def hlen(ctx: Context, args: Args) -> Reply:
    """Counts the fields of a hash."""
    fields = read(ctx, args[1], Hash)
    return 0 if fields is None else count_live(fields)


# Compiled code runs the common cases (commands/fast_cases).
@command(
    "hgetall key:0", "readonly", keys="RO access", since="2.0.0", complexity=_OF_ALL,
    tips="nondeterministic_output_order", sliced=True,
)  # fmt: skip
def hgetall(ctx: Context, args: Args) -> Reply:
    """Returns all fields of a hash with their values."""
    fields = read(ctx, args[1], Hash)
    if fields is None:
        return {}
    return (
        dict(fields.items())
        if len(fields) < LONG_FROM
        else later(dict, fields, lambda copy: map(_flat, items_of(copy)))
    )


@command(
    "hkeys key:0", "readonly", keys="RO access", since="2.0.0", complexity=_OF_ALL,
    tips="nondeterministic_output_order", sliced=True,
)  # fmt: skip
def hkeys(ctx: Context, args: Args) -> Reply:
    """Returns the names of all fields of a hash."""
    fields = read(ctx, args[1], Hash)
    if fields is None:
        return []
    if len(fields) < LONG_FROM:
        return [field for field, _value in fields.items()]
    return later(list, fields, lambda copy: map(_names, items_of(copy)))


@command(
    "hvals key:0", "readonly", keys="RO access", since="2.0.0", complexity=_OF_ALL,
    tips="nondeterministic_output_order", sliced=True,
)  # fmt: skip
def hvals(ctx: Context, args: Args) -> Reply:
    """Returns the values of all fields of a hash."""
    fields = read(ctx, args[1], Hash)
    if fields is None:
        return []
    if len(fields) < LONG_FROM:
        return [value for _field, value in fields.items()]
    return later(list, fields, lambda copy: ([value for _field, value in pairs] for pairs in items_of(copy)))


def _flat(pairs: Sequence[tuple[bytes, bytes]]) -> list[Reply]:
    return list(chain.from_iterable(pairs))


def _names(pairs: Sequence[tuple[bytes, bytes]]) -> list[Reply]:
    return [field for field, _value in pairs]


@command(
    "hrandfield key:0 [options(count:integer [WITHVALUES])]", "readonly", keys="RO access", since="6.2.0",
    reads_node_state=True,
    complexity=_OF_ANSWERED, tips="nondeterministic_output", sliced=True,
)  # fmt: skip
def hrandfield(ctx: Context, args: Args) -> Reply:
    """Returns random fields of a hash."""
    if len(args) == 2:
        fields: Hash | LiveFields | None = read(ctx, args[1], Hash)
        if isinstance(fields, LiveFields):
            return _one_live(ctx, fields)
        return None if fields is None else fields.at(ctx.read_random_source.randrange(0, len(fields)))[0]
    count = random_members.count_of(args[2])
    with_values = len(args) > 3
    if len(args) > 4 or (with_values and args[3].upper() != b"WITHVALUES"):
        raise RequestError(SYNTAX_ERROR)
    if with_values and count > VALUES_COUNT_MAX:
        raise RequestError(random_members.OUT_OF_RANGE)
    fields = read(ctx, args[1], Hash)
    if fields is None:
        return []
    kind, shown = (PairsReply, _flat) if with_values else (list, _names)
    view = cast("Hash | LiveFields", fields)
    if isinstance(view, LiveFields):
        return _some_live(ctx, view, count, kind, shown)
    if are_many(fields, count):
        return picked_later(kind, ctx.read_random_source, fields, count, shown)
    pairs = random_members.picked(ctx.read_random_source, fields, count)
    return PairsReply(chain.from_iterable(pairs)) if with_values else _names(pairs)


def _one_live(ctx: Context, view: LiveFields) -> Reply:
    random_source = ctx.read_random_source
    if takes_long(view, 1):
        return later(bytes, view, lambda copy: map(_names, picked_live(random_source, copy, 1)))  # type: ignore[type-var]
    picks = [field for pairs in picked_live(random_source, view, 1) for field, _value in pairs]
    return picks[0] if picks else None


def _some_live(ctx: Context, view: LiveFields, count: int, kind: type, shown: Callable[[Pairs], list[Reply]]) -> Reply:
    random_source = ctx.read_random_source
    if takes_long(view, count):
        return later(kind, view, lambda copy: map(shown, picked_live(random_source, copy, count)))  # type: ignore[type-var]
    return cast("Reply", kind(chain.from_iterable(map(shown, picked_live(random_source, view, count)))))


@command(
    "hscan key:0 cursor:integer [MATCH=pattern:pattern] [COUNT=count:integer] [NOVALUES]", "readonly",
    keys="RO access", since="2.8.0", complexity=_OF_ANSWERED, tips="nondeterministic_output", sliced=True,
)  # fmt: skip
def hscan(ctx: Context, args: Args) -> Reply:
    """Returns one page of a hash's fields and a cursor for the next."""
    return scan_members(ctx, args, Hash, lambda fields: fields.items() if fields.encoding == LISTPACK else None, _flat)

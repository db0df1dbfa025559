"""Hashes: fields with values.

Guarantees: errors are raised before anything changed; a hash that loses its last field is gone.
Reference: the Redis command pages of the hash group.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain
from typing import Final

from kvservice.commands.base import long_double, random_members
from kvservice.commands.base.arguments import NOT_A_FLOAT, SYNTAX_ERROR, integer
from kvservice.commands.base.collections import closed, opened, read, signal_modified
from kvservice.commands.base.declare import Family
from kvservice.commands.base.random_members_sliced import are_many, picked_later
from kvservice.commands.base.sliced_reads import LONG_FROM, items_of, later, of_named, sliced
from kvservice.commands.generic.scan_members import scan_members
from kvservice.errors import RequestError
from kvservice.keyspace.events import HASH
from kvservice.keyspace.pausing import summed
from kvservice.keyspace.value_types import COLLECTIONS_LEVEL
from kvservice.keyspace.values import INT64_MAX, INT64_MIN
from kvservice.protocol.reply import OK, PairsReply, Reply
from kvservice.protocol.table import ONE_KEY, Args
from kvservice.state_machine.context import Context
from kvservice.structures import Hash

LISTPACK, HASHTABLE = 0, 1
VALUES_COUNT_MAX: Final = INT64_MAX // 2


def store(ctx: Context, fields: Hash, args: Args, event: bytes = b"hset") -> int:
    """Set fields of a hash of ``opened`` to what ``HSET key field value …`` says; return how many are new. Hot."""
    cost = fields.cost
    added = summed(fields.put_all, args, 2, together=2)
    if fields.form == LISTPACK:
        limits = ctx.thresholds
        if len(fields) > limits.hash_max_listpack_entries or max(map(len, args[2:])) > limits.hash_max_listpack_value:
            fields.form = HASHTABLE
    closed(ctx, args[1], fields, cost, len(args) // 2 - 1)
    if ctx.on_event is not None:
        ctx.on_event(HASH, event, args[1])
    return added


def hset(ctx: Context, args: Args) -> Reply:
    """Set fields and answer how many are new."""
    if len(args) % 2:
        raise RequestError("wrong number of arguments for 'hset' command")
    return store(ctx, opened(ctx, args[1], Hash), args)


def hmset(ctx: Context, args: Args) -> Reply:
    """Set fields."""
    if len(args) % 2:
        raise RequestError("wrong number of arguments for 'hmset' command")
    store(ctx, opened(ctx, args[1], Hash), args)
    return OK


def hsetnx(ctx: Context, args: Args) -> Reply:
    """Set a field if it is not there; answer 1 if it was set."""
    fields = opened(ctx, args[1], Hash)
    return 0 if fields.get(args[2]) is not None else store(ctx, fields, args)


def hincrby(ctx: Context, args: Args) -> Reply:
    """Add a number to the integer of a field, which counts as 0 if it is missing; answer the sum."""
    amount = integer(args[3])
    fields = opened(ctx, args[1], Hash)
    text = fields.get(args[2])
    total = amount if text is None else integer(text, "hash value is not an integer") + amount
    if not INT64_MIN <= total <= INT64_MAX:
        raise RequestError("increment or decrement would overflow")
    store(ctx, fields, (*args[:3], b"%d" % total), b"hincrby")
    return total


def hincrbyfloat(ctx: Context, args: Args) -> Reply:
    """Add a fraction to the number of a field; the sum is stored and answered as text."""
    amount = _long_double_of(args[3], NOT_A_FLOAT)
    if amount is None:
        raise RequestError("value is NaN or Infinity")
    fields = opened(ctx, args[1], Hash)
    text = fields.get(args[2])
    current = _long_double_of(b"0" if text is None else text, "hash value is not a float")
    total = None if current is None else long_double.add(current, amount)
    if total is None:
        raise RequestError("increment would produce NaN or Infinity")
    text = long_double.text_of_number(total)
    store(ctx, fields, (*args[:3], text), b"hincrbyfloat")
    return text


def _long_double_of(text: bytes, message: str) -> long_double.LongDouble | None:
    """Return the number that ``text`` spells, None for infinity. Raise RequestError."""
    try:
        return long_double.parse(text)
    except ValueError:
        raise RequestError(message) from None


def hdel(ctx: Context, args: Args) -> Reply:
    """Remove fields and answer how many there were."""
    fields = opened(ctx, args[1], Hash)
    cost = fields.cost
    removed = summed(fields.remove_all, args, 2)
    if removed:
        closed(ctx, args[1], fields, cost, removed)
        signal_modified(ctx, HASH, b"hdel", args[1], fields)
    return removed


def hget(ctx: Context, args: Args) -> Reply:
    """Answer the value of a field, or null."""
    fields = read(ctx, args[1], Hash)
    return None if fields is None else fields.get(args[2])


def hmget(ctx: Context, args: Args) -> Reply:
    """Answer the values of several fields, null where there is none."""
    fields = read(ctx, args[1], Hash)
    return [None] * (len(args) - 2) if fields is None else of_named(fields, args, _values_of)


def _values_of(fields: Hash, names: Args) -> list[bytes | None]:
    distinct = [*dict.fromkeys(names)]
    values = fields.get_all(distinct, 0)
    # A field that is named many times is copied once.
    return values if len(distinct) == len(names) else [*map(dict(zip(distinct, values, strict=True)).get, names)]


def hexists(ctx: Context, args: Args) -> Reply:
    """Answer whether a field is there."""
    fields = read(ctx, args[1], Hash)
    return int(fields is not None and fields.get(args[2]) is not None)


def hstrlen(ctx: Context, args: Args) -> Reply:
    """Answer how many bytes the value of a field has."""
    fields = read(ctx, args[1], Hash)
    return 0 if fields is None else len(fields.get(args[2]) or b"")


def hlen(ctx: Context, args: Args) -> Reply:
    """Answer how many fields there are."""
    fields = read(ctx, args[1], Hash)
    return 0 if fields is None else len(fields)


def hgetall(ctx: Context, args: Args) -> Reply:
    """Answer all fields with their values."""
    fields = read(ctx, args[1], Hash)
    if fields is None:
        return {}
    return (
        dict(fields.items())
        if len(fields) < LONG_FROM
        else later(dict, fields, lambda copy: map(_flat, items_of(copy)))
    )


def hkeys(ctx: Context, args: Args) -> Reply:
    """Answer all fields."""
    fields = read(ctx, args[1], Hash)
    if fields is None:
        return []
    if len(fields) < LONG_FROM:
        return [field for field, _value in fields.items()]
    return later(list, fields, lambda copy: map(_names, items_of(copy)))


def hvals(ctx: Context, args: Args) -> Reply:
    """Answer all values."""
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


def hrandfield(ctx: Context, args: Args) -> Reply:
    """Answer a random field, or several, with their values if asked."""
    if len(args) == 2:
        fields = read(ctx, args[1], Hash)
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
    if are_many(fields, count):
        kind, shown = (PairsReply, _flat) if with_values else (list, _names)
        return picked_later(kind, ctx.read_random_source, fields, count, shown)
    pairs = random_members.picked(ctx.read_random_source, fields, count)
    return PairsReply(chain.from_iterable(pairs)) if with_values else _names(pairs)


def hscan(ctx: Context, args: Args) -> Reply:
    """Answer the next cursor and some fields with their values."""
    return scan_members(ctx, args, Hash, lambda fields: fields.items() if fields.form == LISTPACK else None, _flat)


_row = Family("hash", "hash", COLLECTIONS_LEVEL).spec
_OF_NAMED: Final = "O(N) where N is the number of fields named"
_OF_ALL: Final = "O(N) where N is the number of fields"
_OF_ANSWERED: Final = "O(N) where N is the number of fields answered"
_WRITES: Final = "write denyoom fast"
_READS: Final = "readonly fast"

ROWS: Final = [
    _row("hset", hset, -4, _WRITES, ONE_KEY, "2.0.0", "Sets fields of a hash.", _OF_NAMED),
    _row("hmset", hmset, -4, _WRITES, ONE_KEY, "2.0.0", "Sets fields of a hash (HSET's old form).", _OF_NAMED),
    _row("hsetnx", hsetnx, 4, _WRITES, ONE_KEY, "2.0.0", "Sets a field of a hash if it is not there."),
    _row("hincrby", hincrby, 4, _WRITES, ONE_KEY, "2.0.0", "Adds a number to the integer of a field."),
    _row("hincrbyfloat", hincrbyfloat, 4, _WRITES, ONE_KEY, "2.6.0", "Adds a fraction to the number of a field."),
    _row("hdel", hdel, -3, "write fast", ONE_KEY, "2.0.0", "Removes fields of a hash.", _OF_NAMED),
    _row("hget", hget, 3, _READS, ONE_KEY, "2.0.0", "Answers the value of a field of a hash."),
    sliced(_row("hmget", hmget, -3, _READS, ONE_KEY, "2.0.0", "Answers the values of several fields.", _OF_NAMED)),
    _row("hexists", hexists, 3, _READS, ONE_KEY, "2.0.0", "Tells whether a hash has a field."),
    _row("hstrlen", hstrlen, 3, _READS, ONE_KEY, "3.2.0", "Answers the length of a field's value in bytes."),
    _row("hlen", hlen, 2, _READS, ONE_KEY, "2.0.0", "Counts the fields of a hash."),
    sliced(_row("hgetall", hgetall, 2, "readonly", ONE_KEY, "2.0.0", "Answers all fields of a hash.", _OF_ALL)),
    sliced(_row("hkeys", hkeys, 2, "readonly", ONE_KEY, "2.0.0", "Answers the names of all fields.", _OF_ALL)),
    sliced(_row("hvals", hvals, 2, "readonly", ONE_KEY, "2.0.0", "Answers the values of all fields.", _OF_ALL)),
    sliced(_row("hrandfield", hrandfield, -2, "readonly", ONE_KEY, "6.2.0", "Answers random fields.", _OF_ANSWERED)),
    sliced(
        _row("hscan", hscan, -3, "readonly", ONE_KEY, "2.8.0", "Walks the fields of a hash, some a call.", _OF_ANSWERED)
    ),
]

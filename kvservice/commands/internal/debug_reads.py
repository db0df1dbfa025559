"""Internal reads with which DEBUG, a node command, reads the data.

Guarantees: they change nothing, and treat expired keys as missing.
Leaves to the caller: checking that the client may use DEBUG (node/commands/debug).
Reference: Redis ``debug.c``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.sliced_reads import LongRead, Steps, at_once, is_long, with_copy
from kvservice.commands.generic.dump import FOOTER_BYTES, dumping
from kvservice.commands.generic.objects import references_of
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.keyspace.value_types import type_of
from kvservice.keyspace.values import Value
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import ALL_KEYS, ONE_KEY, Args
from kvservice.state_machine.context import Context
from kvservice.state_machine.debug_digest import digesting, shown

POSITION: Final = b"REDAN.POSITION"
VALUE_DIGESTS: Final = b"REDAN.VALUEDIGESTS"
INSPECT: Final = b"REDAN.INSPECT"

LRU_CLOCK_MASK: Final = 0xFFFFFF

command = CommandGroup()


@command.internal(POSITION, 1, "readonly")
def position(ctx: Context, _args: Args) -> Reply:
    """Return the index of the last applied entry, once the log's time covers every key that has expired."""
    for database in ctx.databases:
        database.require_logged_expiries()
    return ctx.index


def begin_digests(ctx: Context, args: Args) -> LongRead | None:
    """Start the digests as a read in steps if one of the values is large."""
    found = [(ctx.db.get(key), ctx.db.expiry_of(key) is not None) for key in args[1:]]
    if not any(is_long(value) for value, _ in found):
        return None
    copies = [(None if value is None else type_of(value).copied(value), has_expiry) for value, has_expiry in found]
    return LongRead(_digesting(copies), ())


@command.internal(VALUE_DIGESTS, -2, "readonly", positions=ALL_KEYS, begin=begin_digests)
def value_digests(ctx: Context, args: Args) -> Reply:
    """Return the digest of each key's value, or zeros for a missing key."""
    return at_once(_digesting([(ctx.db.get(key), ctx.db.expiry_of(key) is not None) for key in args[1:]]))


def _digesting(found: list[tuple[Value | None, bool]]) -> Steps[Reply]:
    """Digest pairs of a value and whether its key has an expiry time."""
    digests: list[Reply] = []
    for value, has_expiry in found:
        digest = 0 if value is None else (yield from digesting(value, has_expiry=has_expiry))
        digests.append(shown(digest))
    return digests


def begin_inspection(ctx: Context, args: Args) -> LongRead | None:
    """Start DEBUG OBJECT as a read in steps if the value is large."""
    value = ctx.db.get(args[1])
    if value is None or not is_long(value):
        return None
    line, limits = _line_of(ctx, args[1], value), ctx.thresholds
    return LongRead(with_copy(value, lambda copy: _inspecting(copy, line, limits)), ())


@command.internal(INSPECT, 2, "readonly", positions=ONE_KEY, begin=begin_inspection)
def inspect(ctx: Context, args: Args) -> Reply:
    """Return the line of DEBUG OBJECT, or null."""
    value = ctx.db.get(args[1])
    return None if value is None else at_once(_inspecting(value, _line_of(ctx, args[1], value), ctx.thresholds))


def _line_of(ctx: Context, key: bytes, value: Value) -> Callable[[int], bytes]:
    """Return a function that formats the line, given the length of the value's DUMP payload."""
    now_ms, access = ctx.clock.now_ms, ctx.db.access
    idle_ms = access.idle_ms(key, now_ms) if access is not None and not access.lfu else 0
    place, references, encoding = id(value), references_of(value), type_of(value).encoding(value)
    return lambda size: (
        b"Value at:0x%x refcount:%d encoding:%b serializedlength:%d lru:%d lru_seconds_idle:%d"
        % (
            place,
            references,
            encoding,
            size - 1 - FOOTER_BYTES,  # as in Redis: neither the byte of the type nor the footer
            (now_ms - idle_ms) // 1000 & LRU_CLOCK_MASK,
            idle_ms // 1000,
        )
    )


def _inspecting(value: Value, line_of: Callable[[int], bytes], limits: EncodingLimits) -> Steps[Reply]:
    return line_of(len((yield from dumping(value, limits))))

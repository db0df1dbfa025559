"""What DEBUG asks of the data plane, wherever that is: commands of nodes among themselves, which no client may send.

Guarantees: reads; a key whose time has come is not there.
Leaves to the caller: who may ask (node/commands/debug).
Reference: Redis ``debug.c``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.sliced_reads import LongRead, Steps, at_once, is_long, with_copy
from kvservice.commands.generic.dump import FOOTER_BYTES, dumping
from kvservice.commands.generic.objects import references_of
from kvservice.keyspace.database import TimestampNeeded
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


@command.internal(POSITION, 1, "readonly", level=1)
def position(ctx: Context, _args: Args) -> Reply:
    """Answer the index of the last entry, once no key is due that the log has not dropped yet."""
    for database in ctx.databases:
        due_ms = database.expiry.next_expiry_ms()
        if due_ms is not None and ctx.clock.stamp_ms < due_ms <= ctx.clock.now_ms:
            raise TimestampNeeded
    return ctx.index


def begin_digests(ctx: Context, args: Args) -> LongRead | None:
    """Begin it if one of the values is large."""
    found = [(ctx.db.get(key), ctx.db.expiry_of(key) is not None) for key in args[1:]]
    if not any(is_long(value) for value, _ in found):
        return None
    copies = [(None if value is None else type_of(value).copied(value), has_expiry) for value, has_expiry in found]
    return LongRead(_digesting(copies), ())


@command.internal(VALUE_DIGESTS, -2, "readonly", level=1, positions=ALL_KEYS, begin=begin_digests)
def value_digests(ctx: Context, args: Args) -> Reply:
    """Answer the digest of the value at each key, zeros where there is none."""
    return at_once(_digesting([(ctx.db.get(key), ctx.db.expiry_of(key) is not None) for key in args[1:]]))


def _digesting(found: list[tuple[Value | None, bool]]) -> Steps[Reply]:
    """Digest values, of which some have a deadline."""
    digests: list[Reply] = []
    for value, has_expiry in found:
        digest = 0 if value is None else (yield from digesting(value, has_expiry=has_expiry))
        digests.append(shown(digest))
    return digests


def begin_inspection(ctx: Context, args: Args) -> LongRead | None:
    """Begin it if the value is large."""
    value = ctx.db.get(args[1])
    if value is None or not is_long(value):
        return None
    line, limits = _line_of(ctx, args[1], value), ctx.thresholds
    return LongRead(with_copy(value, lambda copy: _inspecting(copy, line, limits)), ())


@command.internal(INSPECT, 2, "readonly", level=1, positions=ONE_KEY, begin=begin_inspection)
def inspect(ctx: Context, args: Args) -> Reply:
    """Answer DEBUG OBJECT's line, or null."""
    value = ctx.db.get(args[1])
    return None if value is None else at_once(_inspecting(value, _line_of(ctx, args[1], value), ctx.thresholds))


def _line_of(ctx: Context, key: bytes, value: Value) -> Callable[[int], bytes]:
    """Return what makes the line of a value, once it is known how long its payload is."""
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

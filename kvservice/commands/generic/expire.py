"""Commands that set, remove and read the expiry time of a key.

Guarantees: a relative time is added to the entry's timestamp, so the expiry time is the same on every node. An expiry
time in the past deletes the key.
Reference: the Redis command pages of EXPIRE, PERSIST, TTL and their variants.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvservice.commands.base.absolute_times import check_time
from kvservice.commands.base.arguments import integer
from kvservice.commands.base.declare import CommandGroup
from kvservice.errors import RequestError
from kvservice.keyspace.events import GENERIC
from kvservice.keyspace.values import INT64_MAX, INT64_MIN
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args, Handler
from kvservice.state_machine.context import Context

CONDITIONS: Final = frozenset({b"NX", b"XX", b"GT", b"LT"})

MISSING: Final = -2
PERSISTENT: Final = -1

command = CommandGroup("generic")


def expirer(name: str, unit_ms: int, relative: bool) -> Handler:
    """Return the function of one command among EXPIRE and its variants; ``unit_ms`` is 1 or 1000."""

    def expire(ctx: Context, args: Args) -> Reply:
        conditions = _conditions(args) if len(args) > 3 else frozenset()
        expiry_ms = integer(args[2]) * unit_ms
        now_ms = ctx.clock.now_ms
        if not INT64_MIN <= expiry_ms <= INT64_MAX or (relative and expiry_ms > INT64_MAX - now_ms):
            raise RequestError(f"invalid expire time in '{name}' command")
        if relative:
            expiry_ms += now_ms
        else:
            check_time(ctx, expiry_ms)
        key = args[1]
        if ctx.db.get(key) is None:
            return 0
        if conditions and not _allowed(conditions, ctx.db.expiry_of(key), expiry_ms):
            return 0
        if is_due := ctx.clock.is_due(expiry_ms):
            ctx.db.delete(key)
        else:
            ctx.db.set_expiry(key, expiry_ms)
        if ctx.on_event is not None:
            ctx.on_event(GENERIC, b"del" if is_due else b"expire", key)
        return 1

    return expire


def _conditions(args: Args) -> frozenset[bytes]:
    conditions = set()
    for text in args[3:]:
        word = text.upper()
        if word not in CONDITIONS:
            raise RequestError(f"Unsupported option {text.split(bytes(1))[0].decode('utf-8', 'surrogateescape')}")
        conditions.add(word)
    if b"NX" in conditions and len(conditions) > 1:
        raise RequestError("NX and XX, GT or LT options at the same time are not compatible")
    if b"GT" in conditions and b"LT" in conditions:
        raise RequestError("GT and LT options at the same time are not compatible")
    return frozenset(conditions)


def _allowed(conditions: frozenset[bytes], current_ms: int | None, expiry_ms: int) -> bool:
    """Return whether the conditions allow the new expiry time. A key without one has an infinite TTL."""
    if b"NX" in conditions and current_ms is not None:
        return False
    if b"XX" in conditions and current_ms is None:
        return False
    if b"GT" in conditions and (current_ms is None or expiry_ms <= current_ms):
        return False
    return not (b"LT" in conditions and current_ms is not None and expiry_ms >= current_ms)


# Compiled code runs the common cases (commands/fast_cases).
command.add(
    expirer("expire", 1000, True), "expire key:0 seconds:integer [condition<NX | XX | GT | LT>@7.0.0]", "write fast",
    keys="RW update", since="1.0.0", keeps_values=True, summary="Sets the TTL of a key in seconds.",
)  # fmt: skip
# Compiled code runs the common cases (commands/fast_cases).
command.add(
    expirer("pexpire", 1, True), "pexpire key:0 milliseconds:integer [condition<NX | XX | GT | LT>@7.0.0]",
    "write fast", keys="RW update", since="2.6.0",
    keeps_values=True, summary="Sets the TTL of a key in milliseconds.",
)  # fmt: skip
command.add(
    expirer("expireat", 1000, False), "expireat key:0 unix-time-seconds:unix-time [condition<NX | XX | GT | LT>@7.0.0]",
    "write fast", keys="RW update", since="1.2.0",
    keeps_values=True, summary="Makes a key expire at a Unix time in seconds.",
)  # fmt: skip
command.add(
    expirer("pexpireat", 1, False),
    "pexpireat key:0 unix-time-milliseconds:unix-time [condition<NX | XX | GT | LT>@7.0.0]", "write fast",
    keys="RW update", since="2.6.0", keeps_values=True,
    summary="Makes a key expire at a Unix time in milliseconds.",
)  # fmt: skip


@command("persist key:0", "write fast", keys="RW update", since="2.2.0", keeps_values=True)
def persist(ctx: Context, args: Args) -> Reply:
    """Removes the expiry time of a key."""
    if not ctx.db.persist(args[1]):
        return 0
    if ctx.on_event is not None:
        ctx.on_event(GENERIC, b"persist", args[1])
    return 1


def expiry_reader(unit: Callable[[int], int], relative: bool) -> Handler:
    """Return the function of one command among TTL and its variants; seconds are rounded to the nearest."""

    def read_expiry(ctx: Context, args: Args) -> Reply:
        if ctx.db.get(args[1]) is None:
            ctx.missed(args[1])
            return MISSING
        ctx.hits += 1
        expiry_ms = ctx.db.expiry_of(args[1])
        if expiry_ms is None:
            return PERSISTENT
        return unit(max(0, expiry_ms - ctx.clock.now_ms) if relative else expiry_ms)

    return read_expiry


def _seconds(time_ms: int) -> int:
    return (time_ms + 500) // 1000


command.add(
    expiry_reader(_seconds, True), "ttl key:0", "readonly fast", keys="RO access", since="1.0.0",
    tips="nondeterministic_output", touches_keys=False, shows_time=True, summary="Returns the TTL of a key in seconds.",
)  # fmt: skip


def _milliseconds(time_ms: int) -> int:
    return time_ms


command.add(
    expiry_reader(_milliseconds, True), "pttl key:0", "readonly fast", keys="RO access", since="2.6.0",
    tips="nondeterministic_output", touches_keys=False, shows_time=True,
    summary="Returns the TTL of a key in milliseconds.",
)  # fmt: skip
command.add(
    expiry_reader(_seconds, False), "expiretime key:0", "readonly fast", keys="RO access", since="7.0.0",
    touches_keys=False, summary="Returns when a key expires, as a Unix time in seconds.",
)  # fmt: skip
command.add(
    expiry_reader(_milliseconds, False), "pexpiretime key:0", "readonly fast", keys="RO access", since="7.0.0",
    touches_keys=False, summary="Returns when a key expires, as a Unix time in milliseconds.",
)  # fmt: skip

"""OBJECT: the encoding, reference count, idle time and access frequency of a value.

Guarantees: ENCODING and REFCOUNT answer as Redis 7.2 does after the same commands. IDLETIME and FREQ report what this
node has seen since it started tracking accesses, so IDLETIME is a lower bound. If no eviction policy tracks accesses,
the first IDLETIME starts the tracking, and an hour without another one stops it (keyspace/access). It is refused
if the node has no room for that (keyspace/read_caches).
Reference: the Redis command pages of OBJECT.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.declare import CommandGroup
from kvservice.errors import OutOfMemory, RequestError
from kvservice.keyspace.value_types import type_of
from kvservice.keyspace.values import Value
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context

SHARED_INTEGERS: Final = 10_000
SHARED_COUNT: Final = (1 << 31) - 1
"""Redis shares one object for each small integer, and shows the largest count for it."""

ADJUSTS: Final = (
    "Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust."
)
NOT_LFU: Final = f"An LFU maxmemory policy is not selected, access frequency not tracked. {ADJUSTS}"
IS_LFU: Final = f"An LFU maxmemory policy is selected, idle time not tracked. {ADJUSTS}"
NO_ROOM: Final = (
    "this node has too little memory to track idle times; give it more (process_memory_max), or choose an LRU "
    "maxmemory-policy, which tracks them within maxmemory"
)
HELP_LINES: Final = """
ENCODING <key>
    Name the inner form of the value.
FREQ <key>
    Tell how often the key is used, on a logarithmic scale from 0 to 255 (LFU policies only).
IDLETIME <key>
    Tell how many seconds ago the key was used.
REFCOUNT <key>
    Count the references to the value.
"""

command = CommandGroup("generic")

command.container("object", "Commands that show the internals of a value.", HELP_LINES, since="2.2.3", has_key=True)


@command(
    "object|encoding key:0", "readonly", keys="RO", since="2.2.3", tips="nondeterministic_output",
    touches_keys=False,
)  # fmt: skip
def encoding(ctx: Context, args: Args) -> Reply:
    """Returns the internal encoding of a value."""
    value = _read(ctx, args[2])
    return None if value is None else type_of(value).encoding(value)


def _read(ctx: Context, key: bytes) -> Value | None:
    """Return the value at a key or None, and count the hit or miss. As in Redis, there is no ``keymiss`` event."""
    value = ctx.db.get(key)
    if value is None:
        ctx.misses += 1
    else:
        ctx.hits += 1
    return value


def references_of(value: Value) -> int:
    """Return how many references Redis would count."""
    return SHARED_COUNT if type(value) is int and 0 <= value < SHARED_INTEGERS else 1


@command(
    "object|freq key:0", "readonly", keys="RO", since="4.0.0", tips="nondeterministic_output",
    touches_keys=False, reads_node_state=True,
)  # fmt: skip
def frequency(ctx: Context, args: Args) -> Reply:
    """Returns the access counter of a key under an LFU policy."""
    db = ctx.db
    if _read(ctx, args[2]) is None:
        return None
    if db.access is None or not db.access.lfu:
        raise RequestError(NOT_LFU)
    return db.access.frequency(args[2], ctx.clock.now_ms)


@command(
    "object|idletime key:0", "readonly", keys="RO", since="2.2.3", tips="nondeterministic_output",
    touches_keys=False, reads_node_state=True,
)  # fmt: skip
def idle_seconds(ctx: Context, args: Args) -> Reply:
    """Returns the seconds since a key was last used."""
    db = ctx.db
    if _read(ctx, args[2]) is None:
        return None
    now_ms = ctx.clock.now_ms
    access = ctx.index_limits.caches.access_of(db, now_ms)
    if access is None:
        raise OutOfMemory(NO_ROOM)
    if access.lfu:
        raise RequestError(IS_LFU)
    access.asked_ms = now_ms
    return access.idle_ms(args[2], now_ms) // 1000


@command(
    "object|refcount key:0", "readonly", keys="RO", since="2.2.3", tips="nondeterministic_output",
    touches_keys=False,
)  # fmt: skip
def reference_count(ctx: Context, args: Args) -> Reply:
    """Counts the references to a value."""
    value = _read(ctx, args[2])
    return None if value is None else references_of(value)

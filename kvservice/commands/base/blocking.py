# cython: nonecheck=True
"""What blocking commands share: the timeout argument, parsed as Redis parses it, and the choice of a key to pop from.

Reference: Redis ``timeout.c``, ``getTimeoutFromObjectOrReply``.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from kvservice.commands.base.arguments import long_double_of
from kvservice.commands.base.collections import found
from kvservice.errors import RequestError
from kvservice.keyspace.values import INT64_MAX
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.structures import List, SortedSet

TIMEOUT_MS_MAX: Final = INT64_MAX - (1 << 41)
"""The current time plus the timeout has to fit into 64 bits for decades to come."""
CACHED_BYTES_MAX: Final = 24


def first_filled(ctx: Context, keys: Sequence[bytes], kind: type[List | SortedSet]) -> tuple[bytes, int]:
    """Return the first key with elements that no woken move has reserved, and their number; 0 if there is none.

    The key's expiry time is noted, for the case that the elements are put back. Raise WrongType. Hot path.
    """
    for key in keys:
        if (value := found(ctx, key, kind)) is not None:
            waits = ctx.tables.of(BlockedClientTable)
            if (count := len(value) - (waits.reserved(ctx.db.index, key) if kind is List else 0)) > 0:
                waits.expiry_at_pop = ctx.db.expiry_of(key)
                return key, count
    return b"", 0


def timeout_ms_of(seconds: bytes) -> int:
    """Convert a timeout in seconds to milliseconds, rounded up; 0 means none. Raise RequestError."""
    return _cached_ms_of(seconds) if len(seconds) <= CACHED_BYTES_MAX else _ms_of(seconds)


def _ms_of(seconds: bytes) -> int:
    number = long_double_of(seconds, "timeout is not a float or out of range")
    if number is None:
        milliseconds = -1 if seconds.startswith(b"-") else TIMEOUT_MS_MAX + 1
    elif number.exponent >= 0:
        milliseconds = number.mantissa * 1000 << number.exponent
    else:
        milliseconds = -(-number.mantissa * 1000 >> -number.exponent)
    if milliseconds < 0:
        raise RequestError("timeout is negative")
    if milliseconds > TIMEOUT_MS_MAX:
        raise RequestError("timeout is out of range")
    return milliseconds


_cached_ms_of: Final = lru_cache(maxsize=64)(_ms_of)
"""Workers repeat a few timeouts, and parsing one as a long double takes longer than the pop."""

"""The timeout argument of blocking commands, parsed as Redis parses it.

Reference: Redis ``timeout.c``, ``getTimeoutFromObjectOrReply``.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from kvservice.commands.base.arguments import long_double_of
from kvservice.errors import RequestError
from kvservice.keyspace.values import INT64_MAX

TIMEOUT_MS_MAX: Final = INT64_MAX - (1 << 41)
"""The current time plus the timeout has to fit into 64 bits for decades to come."""
CACHED_BYTES_MAX: Final = 24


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

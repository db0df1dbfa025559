"""The expiry times of one slot."""

from typing import Final

from kvservice.keyspace.expiry_times_compiled import ExpiryTimes

__all__ = ["NEVER_MS", "ExpiryTimes"]

NEVER_MS: Final = (1 << 63) - 1

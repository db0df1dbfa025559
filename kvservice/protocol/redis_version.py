"""The Redis version that Redan reports. Clients decide by it which commands they may send."""

from __future__ import annotations

from typing import Final

from replication.feature_level import LEVEL_3

REDIS_VERSION: Final = "7.4.5"
"""The newest version whose commands all work."""


def redis_version(level: int) -> str:
    """Return the version that a script sees in a log entry of a feature level."""
    return REDIS_VERSION if level >= LEVEL_3 else "7.2.5"

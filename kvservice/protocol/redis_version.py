"""The Redis version that Redan reports. Clients decide by it which commands they may send."""

from __future__ import annotations

from replication.feature_level import LEVEL_3


def redis_version(level: int) -> str:
    """Return the newest version whose commands all work at a feature level."""
    return "7.4.5" if level >= LEVEL_3 else "7.2.5"

"""The Redis version that Redan reports. Clients decide by it which commands they may send."""

from __future__ import annotations

from typing import Final

REDIS_VERSION: Final = "7.4.5"
"""The newest version whose commands all work."""

"""The output buffer limit for subscribers, who are sent messages whether or not they read them.

States: below both limits → above the soft limit since some time → exceeded, and the connection is closed.

Reference: Redis, ``client-output-buffer-limit``, class pubsub.
"""

from __future__ import annotations

from kvservice.settings.config import Config


class OutputLimit:
    """Checks one connection against the hard and the soft limit."""

    __slots__ = ("_above_since_s", "_config")

    def __init__(self, config: Config) -> None:
        self._config = config
        self._above_since_s: float | None = None

    def check(self, unread_bytes: int, now_s: float) -> bool:
        """Note how much output a subscriber has not read; return whether it must be disconnected."""
        config = self._config
        if 0 < config.pubsub_buffer_bytes_max < unread_bytes:
            return True
        if not 0 < config.pubsub_buffer_bytes_soft < unread_bytes:
            self._above_since_s = None
            return False
        if self._above_since_s is None:
            self._above_since_s = now_s
        return now_s - self._above_since_s > config.pubsub_buffer_seconds

"""Learns which keys of the source have changed, from the invalidations of CLIENT TRACKING in broadcasting mode.

An invalidation names no database. A flush sends one without any key. SWAPDB, FUNCTION and the commands of consumer
groups send none. In this mode the source keeps no table of keys, and migration/drain empties its output buffer.
Guarantees: when ``receive`` returns, every invalidation of a write that ended before the call has been counted.
Reference: redis/src/tracking.c, trackingBroadcastInvalidationMessages.
"""

from __future__ import annotations

from typing import Final

from kvservice.migration.errors import MigrationError
from kvservice.migration.source import Pipeline, RefusedError, Source

KEYS_MAX: Final = 10_000_000
"""About a gigabyte of names."""
NO_TRACKING: Final = "without tracking it cannot be followed, so stop its writers and pass --no-follow"


class Tracking:
    """A connection that receives invalidations. Its methods raise MigrationError and OSError."""

    def __init__(self, source: Source) -> None:
        self._pipeline = Pipeline(source, has_pushes=True)
        self.keys: set[bytes] = set()
        """The names that have changed in some database. The caller removes those that it copies."""
        self.count = 0
        """How many names were invalidated, with repetitions."""
        self.count_at_flush: int | None = None
        """That count at the first flush. The caller resets it when it deals with the flush."""
        try:
            self.run_id = self._pipeline.info().get("run_id")
            self._pipeline.ask("HELLO", b"3")
            self._pipeline.ask("CLIENT TRACKING ON BCAST")
        except BaseException as error:
            self.close()
            if isinstance(error, RefusedError) and not error.is_temporary:
                raise MigrationError(f"{error}; {NO_TRACKING}") from None
            raise

    def close(self) -> None:
        """Close the connection."""
        self._pipeline.close()

    def receive(self) -> None:
        """Take in the invalidations so far."""
        # They are sent at the end of a turn of the source's event loop, which may be after the reply to the first PING.
        for _ in range(2):
            self._pipeline.send([[b"PING"]])
            while isinstance(message := self._pipeline.reply_to("PING"), list):
                if message[0] == b"invalidate":
                    self._invalidate(message[1])

    def _invalidate(self, keys: list[bytes] | None) -> None:
        if keys is None:
            if self.count_at_flush is None:
                self.count_at_flush = self.count
            return
        self.keys.update(keys)
        self.count += len(keys)
        if len(self.keys) > KEYS_MAX:
            raise MigrationError("its keys change faster than they can be copied; import it when it has fewer writes")

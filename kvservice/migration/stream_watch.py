"""Finds the streams of the source that have changed without an invalidation, as their consumer groups do.

Each stream is read again and compared with the payload that was copied. A large one is read only if a short XINFO of it
has changed, which shows each group's position and number of pending entries, and when each consumer was last seen.
Guarantees: memory use is a name and two hashes for each stream.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from xxhash import xxh3_64_intdigest

from kvservice.migration.key_reader import SCAN_KEYS, Dump, KeyReader
from kvservice.migration.source import RefusedError
from kvservice.rdb.streams import TYPES as STREAMS

LARGE_BYTES: Final = 64 * 1024
"""From this size on, DUMP takes longer than a round trip for XINFO."""


class StreamWatch:
    """The streams that the cluster has."""

    def __init__(self) -> None:
        self._hashes: defaultdict[int, dict[bytes, int]] = defaultdict(dict)
        """For each database, the hash of each stream's copied payload."""
        self._large: defaultdict[int, dict[bytes, int | None]] = defaultdict(dict)
        """For each large stream, the hash of an XINFO from before a DUMP that gave the copied payload."""

    def note(self, database: int, dumps: Sequence[Dump]) -> None:
        """Remember what was copied."""
        hashes, large = self._hashes[database], self._large[database]
        for key, payload, _expiry_ms in dumps:
            if payload and payload[0] in STREAMS:
                hashes[key] = xxh3_64_intdigest(payload)
                if len(payload) > LARGE_BYTES:
                    large[key] = None
                    continue
            elif hashes.pop(key, None) is None:
                continue
            large.pop(key, None)

    def forget(self, database: int) -> None:
        """Forget a database that was emptied."""
        self._hashes[database].clear()
        self._large[database].clear()

    def changed(self, reader: KeyReader) -> Iterator[list[bytes]]:
        """Yield, in batches, the names of the streams that differ from their copies. Raise MigrationError, OSError."""
        for database, hashes in list(self._hashes.items()):
            keys, large = list(hashes), self._large[database]
            for first in range(0, len(keys), SCAN_KEYS):
                some = keys[first : first + SCAN_KEYS]
                outlines = {key: _outline(reader, database, key) for key in some if key in large}
                suspects = [key for key in some if outlines.get(key) is None or outlines[key] != large[key]]
                found: list[bytes] = []
                for dumps in reader.dumps(database, suspects):
                    for key, payload, _expiry_ms in dumps:
                        if xxh3_64_intdigest(payload or b"") != hashes.get(key):
                            found.append(key)
                        elif key in outlines:
                            large[key] = outlines[key]
                yield found


def _outline(reader: KeyReader, database: int, key: bytes) -> int | None:
    """Return the hash of a short XINFO; None if that is not allowed, or the key is no longer a stream."""
    reader.select(database)
    try:
        return xxh3_64_intdigest(repr(reader.pipeline.ask("XINFO STREAM", key, b"FULL", b"COUNT", b"1")).encode())
    except RefusedError:
        return None

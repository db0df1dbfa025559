"""Decides how much the source may have to hold for an import or a comparison, and counts what it evicts meanwhile.

Redis counts the replies that it has not sent yet, and its replication backlog, towards maxmemory. Beyond that limit it
evicts keys or refuses writes. Whoever asks for something of a size takes the limits from here. What the source sends
unasked is read at once by migration/drain.

Guarantees: the limits leave half of the free memory to the source's own clients. What cannot be made to fit is
announced before it is asked for, or refused.
Leaves to the caller: passing a recent INFO to ``note``.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from sys import maxsize
from typing import Final

from kvservice.migration.display import Display
from kvservice.migration.errors import MigrationError
from kvservice.migration.memory_estimate import MIB
from kvservice.migration.source import Source

REPLIES_BYTES_MAX: Final = 256 * 1024
"""Enough for a thousand short keys in one round trip, and below any sensible client-output-buffer-limit."""
REPLIES_BYTES_MIN: Final = 16 * 1024
"""Redis has a buffer of this size for each client anyway."""
GROWN_BYTES: Final = MIB
"""A value may grow after it was measured. There is room for every value in a pipeline to reach this size."""
FULL_DIVISOR: Final = 50
"""With less than this fraction free, the growth itself has no room, and a reserve for it would only slow the scan."""
FEW_DUMPS: Final = 100
"""With fewer in a pipeline, round trips take more time than the copying."""
WARNINGS_MAX: Final = 10


class NoRoomError(MigrationError):
    """Going on would make the source evict keys."""


class SourceMemory:
    """The memory of the source, as of its latest INFO."""

    def __init__(self, source: Source, display: Display) -> None:
        self._source = source
        self._display = display
        self._free_bytes = maxsize
        self._is_full = self._evicts = False
        self._run_id: str | None = None
        self._counter: int | None = None
        """The source's evicted_keys."""
        self._evicted = 0
        self._warned: set[str] = set()

    def note(self, fields: dict[str, str]) -> None:
        """Take the fields of an INFO."""
        limit, used, not_counted, counter = (
            int(text) if (text := fields.get(name, "")).isdecimal() else 0
            for name in ("maxmemory", "used_memory", "mem_not_counted_for_evict", "evicted_keys")
        )
        self._free_bytes = max(0, limit - used + not_counted) if limit else maxsize
        self._is_full = self._free_bytes < limit // FULL_DIVISOR
        self._evicts = fields.get("maxmemory_policy") != "noeviction" and fields.get("role") != "slave"
        if self._counter is not None and fields.get("run_id") == self._run_id:
            self._evicted += counter - self._counter if counter >= self._counter else counter  # CONFIG RESETSTAT
        self._counter, self._run_id = counter, fields.get("run_id")

    @property
    def value_bytes_max(self) -> int:
        """The size up to which one reply does no harm. A cache that is evicting anyway gives up a few more keys."""
        return max(self._free_bytes // 2, REPLIES_BYTES_MAX if self._is_full and self._counter else REPLIES_BYTES_MIN)

    @property
    def replies_bytes_max(self) -> int:
        """How large the replies of a pipeline may be together."""
        return min(self.value_bytes_max, REPLIES_BYTES_MAX)

    @property
    def dumps_max(self) -> int:
        """How many commands a pipeline may have whose replies can be larger than was measured."""
        return maxsize if self._is_full else max(1, self.value_bytes_max // GROWN_BYTES)

    def admit(self, what: str, size_bytes: int) -> None:
        """Warn if something that cannot be divided does not fit. Raise NoRoomError if it would begin evictions."""
        if size_bytes <= self.value_bytes_max:
            return
        size_bytes += size_bytes // 4  # the most by which jemalloc rounds up
        if size_bytes <= self._free_bytes:
            return
        text = f"{what} needs about {size_bytes / MIB:,.1f} MiB of the source's memory, which has {self._free}"
        # A source that has evicted keys before is a cache, and would never have the room.
        if self._evicts and not (self._counter or self._source.may_evict):
            raise NoRoomError(f"{text}, so it would evict keys; raise its maxmemory, or pass --allow-evictions")
        self._warn(what, f"{text}, so it may {self._harm}")

    def warn_if_short(self) -> None:
        """Warn if even a few connections and one value may not fit."""
        if self._free_bytes < 2 * GROWN_BYTES:
            self._warn("free", f"the source has {self._free}, so it may {self._harm} while it is read")

    def warn_of_unknown_sizes(self) -> None:
        """Warn that ``admit`` cannot be asked about every value."""
        text = "the source does not allow MEMORY USAGE, so collections are read one at a time"
        if self._free_bytes < maxsize:
            text += f"; it has {self._free}, and a larger one may make it {self._harm}"
        self._warn("sizes", text)

    def warn_if_slowed(self) -> None:
        """Tell an import that does not catch up if these limits may be the reason."""
        if self.dumps_max < FEW_DUMPS:
            self._warn(
                "slow",
                f"the source has {self._free}, so its collections are read {self.dumps_max} at a time; if the import "
                "does not get in sync, raise maxmemory, or stop the writers first",
            )

    def _warn(self, topic: str, text: str) -> None:
        if topic not in self._warned and len(self._warned) < WARNINGS_MAX:
            self._warned.add(topic)
            self._display.say(f"warning: {text}")

    @property
    def _free(self) -> str:
        return f"{self._free_bytes / MIB:,.1f} MiB free below maxmemory"

    @property
    def _harm(self) -> str:
        return "evict keys" if self._evicts else "refuse writes"

    @property
    def lost_keys(self) -> int:
        """How many keys the source has evicted since the first INFO; 0 if the operator accepts evictions."""
        return 0 if self._source.may_evict else self._evicted

    def evictions(self) -> list[str]:
        """Return the clause of a summary about the keys that the source has evicted so far, if there are any."""
        with suppress(MigrationError, OSError):  # it may have been stopped after the switch
            self.note(self._source.info())
        return [f"the source has evicted {self._evicted:,} of its keys meanwhile"] if self._evicted else []


@contextmanager
def watching(source: Source, fields: dict[str, str], display: Display) -> Iterator[SourceMemory]:
    """Begin with the source's first INFO. If the block fails, and so prints no summary, tell of the evictions."""
    memory = SourceMemory(source, display)
    memory.note(fields)
    memory.warn_if_short()
    try:
        yield memory
    except BaseException:
        for clause in memory.evictions():
            display.say(clause)
        raise

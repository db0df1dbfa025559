"""Counters of the log, for metrics.

Guarantees: plain numbers that one thread writes and any thread may read without a lock. Each is consistent by itself,
but two may be from different moments.
Leaves to the caller: turning the buckets into a cumulative histogram.
"""

from collections import deque

DURATION_BUCKETS = 26
"""Durations of syncs are counted by powers of two: bucket b holds those below 2**b us, the last all above 33 s."""
UNSEEN_SYNCS_MAX = 4096
"""Sync durations kept for a reader that polls ten times a second: enough for a disk that syncs in 25 us."""


class WalStats:
    """Counters for metrics; written by the writer thread, plain integers to read from any thread."""

    def __init__(self) -> None:
        self.appended_bytes = 0
        self.frames = 0
        self.records = 0
        self.syncs = 0
        self.sync_seconds = 0.0
        self.sync_buckets = [0] * (DURATION_BUCKETS + 1)
        self._unseen_seconds: deque[float] = deque(maxlen=UNSEEN_SYNCS_MAX)
        self.steps = 0
        """Waits for the disk that have ended without completing an append. They tell a slow disk from a hung one."""
        self.segments = 0
        self.bytes_on_disk = 0
        self.base_bytes = 0
        """The size on disk when the log was opened, or last purged."""
        self.last_error = ""
        self.is_waiting_for_space = False
        """Whether the next segment does not fit on the disk. Appends wait once the active one is full."""

    def count_step(self) -> None:
        """Count one of ``steps``; from any thread, since it only matters that the number changes."""
        self.steps += 1

    def count_sync(self, seconds: float) -> None:
        """Count one sync and how long it took."""
        self.syncs += 1
        self.sync_seconds += seconds
        self._unseen_seconds.append(seconds)
        bucket = int(seconds * 1e6).bit_length()
        self.sync_buckets[bucket if bucket < DURATION_BUCKETS else DURATION_BUCKETS] += 1

    def take_longest_sync_seconds(self) -> float:
        """Return how long the longest sync since the last call took, in seconds; one reader only."""
        unseen = self._unseen_seconds
        return max([unseen.popleft() for _ in range(len(unseen))], default=0.0)

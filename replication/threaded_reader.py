"""Reads old log entries in a thread, so that the event loop never waits for the disk.

The thread releases the GIL every few entries. It reads more slowly for that, but does not delay the event loop.

Guarantees: ``read`` never blocks. Results arrive in the order of the calls, on the node's thread.
Leaves to the caller: bounding concurrent reads. The node has at most one per peer and one for its own replay.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from time import sleep

from replication.entry_reader import read_entries
from replication.ports import Fetched, LogStore

PAUSE_SECONDS = 0.0002
"""Long enough for the event loop to get the GIL, which sleep(0) does not ensure."""


class ThreadedReader:
    """Runs reads one at a time in a dedicated thread."""

    def __init__(self, storage: LogStore, call: Callable[[Callable[[], None]], object]) -> None:
        # call: hands a function to the thread of the node, as ``loop.call_soon_threadsafe`` does.
        self._storage = storage
        self._call = call
        self._thread = ThreadPoolExecutor(1, "log-reader")

    def read(self, from_index: int, to_index: int, bytes_max: int, done: Fetched) -> None:
        """Read entries from ``from_index`` on; ``done`` gets them, or the error, on the thread of the node."""
        self._thread.submit(self._read, from_index, to_index, bytes_max, done)

    def close(self) -> None:
        """Cancel queued reads, and wait for the running one."""
        self._thread.shutdown(cancel_futures=True)

    def _read(self, from_index: int, to_index: int, bytes_max: int, done: Fetched) -> None:
        found = read_entries(self._storage, from_index, to_index, bytes_max, _pause)
        self._call(lambda: done(found))


def _pause() -> None:
    sleep(PAUSE_SECONDS)

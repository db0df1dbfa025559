"""A started log beside an event loop in a thread of its own, so that a test can wait for it with a bound."""

import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from typing import Final

import uvloop

from persistence.errors import DiskFailed
from persistence.record import WalRecord
from persistence.wal import Wal

WAIT_SECONDS: Final = 60.0


class Reports:
    """The loop that logs are started on, what they report there, and waiting for it."""

    def __init__(self) -> None:
        self.tokens: list[int] = []
        self.failures: list[DiskFailed] = []
        self.loop = uvloop.new_event_loop()
        self._changed = threading.Condition()
        self._thread = threading.Thread(target=self.loop.run_forever, name="a test's loop")
        self._thread.start()

    def call[T](self, function: Callable[[], T]) -> T:
        """Call a function on the loop, and return or raise what it does."""
        done: Future[T] = Future()

        def run() -> None:
            try:
                done.set_result(function())
            except BaseException as error:
                done.set_exception(error)

        self.loop.call_soon_threadsafe(run)
        return done.result(WAIT_SECONDS)

    def start(self, wal: Wal, *, may_wait: bool = False) -> None:
        self.call(lambda: wal.start(self._on_durable, self._on_failed, self.loop, lambda: may_wait))

    def append(self, wal: Wal, records: Sequence[WalRecord], token: int) -> None:
        self.call(lambda: wal.append(records, token))

    def close(self, wal: Wal, *, seal: bool = True) -> None:
        """Close a log, and let the loop hear of all that it reports."""
        wal.close(seal=seal)
        self.call(lambda: None)

    def stop(self) -> None:
        if self._thread.is_alive():
            self.loop.call_soon_threadsafe(self.loop.stop)
            self._thread.join(WAIT_SECONDS)
            self.loop.close()

    def wait_for(self, condition: Callable[[], bool]) -> None:
        with self._changed:
            assert self._changed.wait_for(condition, WAIT_SECONDS), "the log did not report in time"

    def wait_for_token(self, token: int) -> None:
        self.wait_for(lambda: bool(self.tokens) and self.tokens[-1] >= token)

    def _on_durable(self, token: int) -> None:
        assert threading.current_thread() is self._thread
        with self._changed:
            self.tokens.append(token)
            self._changed.notify_all()

    def _on_failed(self, error: DiskFailed) -> None:
        assert threading.current_thread() is self._thread
        with self._changed:
            self.failures.append(error)
            self._changed.notify_all()

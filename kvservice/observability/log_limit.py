"""Rate-limits log lines, since clients can trigger some events as fast as they can send.

Guarantees: LINES_MAX lines of each kind pass per window. The rest are counted, and the count is reported when the
window ends, even if no further line of that kind comes.
Leaves to the caller: defining the kinds, and logging the count.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from time import monotonic
from typing import Final

LINES_MAX: Final = 100
"""More than a cluster of 64 nodes logs about its members at startup, and about 20 KiB a minute."""
WINDOW_SECONDS: Final = 60.0

Kind = tuple[str, str]


class _Window:
    __slots__ = ("began_s", "left_out", "lines")

    def __init__(self, began_s: float) -> None:
        self.began_s = began_s
        self.lines = 0
        self.left_out = 0


class LogLimit:
    """One rate-limit window per pair of component and event."""

    def __init__(self, report: Callable[[Kind, int], None]) -> None:
        self._report = report
        self._windows: dict[Kind, _Window] = {}
        self._lock = threading.RLock()  # a finalizer may log in the middle of it

    def admits(self, kind: Kind) -> bool:
        """Return whether a line may be written, and count it if not."""
        with self._lock:
            now_s = monotonic()
            window = self._windows.get(kind)
            if window is not None and now_s - window.began_s >= WINDOW_SECONDS:
                self._end(kind, window)
                window = None
            if window is None:
                window = self._windows[kind] = _Window(now_s)
            if window.lines < LINES_MAX:
                window.lines += 1
                return True
            window.left_out += 1
            if window.left_out == 1:
                timer = threading.Timer(window.began_s + WINDOW_SECONDS - now_s, self._end, (kind, window))
                timer.daemon = True
                with suppress(RuntimeError):  # no thread is available; the next line of this kind reports the count
                    timer.start()
            return False

    def end_all(self) -> None:
        """Report all counts now, and reset the windows."""
        for kind, window in list(self._windows.items()):
            self._end(kind, window)

    def _end(self, kind: Kind, window: _Window) -> None:
        with self._lock:
            if self._windows.get(kind) is window:
                del self._windows[kind]
                if window.left_out:
                    self._report(kind, window.left_out)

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

WINDOWS_MAX: Final = 10_000
"""With more kinds than this, all windows end early. Only the audit trail has kinds that clients choose."""

Kind = tuple[object, ...]


class LeftOut:
    """The lines of one kind that were not written, and the positions of the first and the last that had one."""

    __slots__ = ("count", "first", "last")

    def __init__(self) -> None:
        self.count = 0
        self.first: int | None = None
        self.last: int | None = None


class _Window:
    __slots__ = ("began_s", "left_out", "lines")

    def __init__(self, began_s: float) -> None:
        self.began_s = began_s
        self.lines = 0
        self.left_out = LeftOut()


class LogLimit:
    """One rate-limit window per kind of line."""

    def __init__(self, report: Callable[[Kind, LeftOut], None], seconds: float | None = None) -> None:
        self._seconds = seconds
        self._report = report
        self._windows: dict[Kind, _Window] = {}
        self._lock = threading.RLock()  # a finalizer may log in the middle of it

    def admits(self, kind: Kind, position: int | None = None) -> bool:
        """Return whether a line may be written, and count it if not."""
        with self._lock:
            now_s, seconds = monotonic(), self._seconds or WINDOW_SECONDS
            window = self._windows.get(kind)
            if window is not None and now_s - window.began_s >= seconds:
                self._end(kind, window)
                window = None
            if window is None:
                if len(self._windows) >= WINDOWS_MAX:
                    self.end_all()
                window = self._windows[kind] = _Window(now_s)
            if window.lines < LINES_MAX:
                window.lines += 1
                return True
            left_out = window.left_out
            left_out.count += 1
            left_out.first, left_out.last = left_out.first or position, position or left_out.last
            if left_out.count == 1:
                timer = threading.Timer(window.began_s + seconds - now_s, self._end, (kind, window))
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
                if window.left_out.count:
                    self._report(kind, window.left_out)

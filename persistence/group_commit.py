"""Group commit on an event loop: everything appended while one frame is being written goes into the next.

The event loop builds each frame and reports its completion. The `wal-writer` thread writes it, and does all other slow
work: segment switches, large frames and sync marks. While the disk is fast (persistence/disk_pace) and `may_wait`
allows it, the loop writes the frame itself, which saves two thread wake-ups.

Guarantees:
- One frame or job is in progress at a time, in append order. Tokens are reported on the loop.
- Only such a direct write blocks the loop. Nothing is started or reported once `is_stopped` is set.
- Shortly after the last frame, or once per interval with fsync `interval`, a sync mark covers what was written.
Leaves to the caller: starting and appending on the loop's thread, and setting `is_stopped` when `on_failed` is called.

States: idle → in progress → in progress … → idle. The thread gets a frame at once, so that the disk works while the
loop sends and applies. A direct write waits for the end of the loop's turn.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from threading import Event, Thread, get_ident
from typing import Final, Protocol

from persistence.disk import Disk
from persistence.disk_pace import DiskPace
from persistence.errors import DiskFailed
from persistence.framing import Append
from persistence.log_writer import LogWriter
from persistence.segment_preparer import SegmentPreparer
from persistence.write_slot import write_slot_for

LOOP_CHECK_SECONDS: Final = 0.5
"""How often a closing log checks whether the event loop that it waits for has stopped."""


class Timer(Protocol):
    """A call that is due later."""

    def cancel(self) -> None:
        """Cancel the call."""


class Loop(Protocol):
    """The part of an asyncio event loop that the log needs."""

    def add_reader(self, fd: int, callback: Callable[[], object], /) -> object:
        """Call back whenever a descriptor can be read."""

    def remove_reader(self, fd: int, /) -> object:
        """Stop watching a descriptor."""

    def call_soon(self, callback: Callable[[], object], /) -> object:
        """Call back in the next turn."""

    def call_soon_threadsafe(self, callback: Callable[[], object], /) -> object:
        """Call back in the next turn; from any thread."""

    def call_later(self, delay: float, callback: Callable[[], object], /) -> Timer:
        """Call back after so many seconds."""

    def is_running(self) -> bool:
        """Return whether the loop is running."""


class GroupCommit:
    """Batches the appends of a started log into frames, and gets them written."""

    def __init__(
        self,
        writer: LogWriter,
        disk: Disk,
        preparer: SegmentPreparer,
        loop: Loop,
        on_durable: Callable[[int], object],
        on_failed: Callable[[DiskFailed], object],
        may_wait: Callable[[], bool],
    ) -> None:
        self.is_stopped = False
        self._writer = writer
        self._preparer = preparer
        self._loop = loop
        self._loop_thread = get_ident()
        self._on_durable = on_durable
        self._on_failed = on_failed
        self._may_wait = may_wait
        self._pace = DiskPace()
        self._queued: list[Append] = []
        self._is_idle = True
        self._token: int | None = None
        """The token of the write in progress; None for a sync mark."""
        self._is_frame = False
        """Whether a frame is under way, and not a job."""
        options = writer.options
        self._mark_seconds = {
            "always": options.idle_mark_ms / 1000,
            "interval": options.fsync_interval_ms / 1000,
            "os": None,
        }[options.fsync]
        self._waits_for_quiet = options.fsync == "always"
        self._timer: Timer | None = None
        self._frames_before = 0
        """How many frames there were when the timer was set."""
        self._is_mark_due = False
        self._has_left = Event()
        """Set once the log is closing and has detached from the event loop."""
        self._rest: list[Append] = []
        """The appends that were still queued at that point."""
        self._slot = write_slot_for(disk)
        loop.add_reader(self._slot.fileno(), self._ended)
        self._thread = Thread(target=self._serve, name="wal-writer", daemon=True)
        self._thread.start()

    def append(self, append: Append) -> None:
        """Queue records for the next frame. Their token is never reported within this call."""
        self._queued.append(append)
        if self._is_idle:
            self._next()

    def _next(self) -> None:
        """Start or schedule the next write, or become idle if there is none. Hot path."""
        self._is_idle = not self._queued and not self._is_mark_due
        if self._is_idle:
            return
        if self._pace.is_quick and self._may_wait():
            # The write will block the loop, so let the clients of the last one be answered first.
            self._loop.call_soon(self._begin)
        else:
            self._begin(is_direct=False)

    def _begin(self, *, is_direct: bool = True) -> None:
        """Start the next write, on the loop or in the thread. Hot path."""
        if self.is_stopped or self._has_left.is_set():
            return
        try:
            writer = self._writer
            if self._is_mark_due:
                self._is_mark_due = self._is_frame = False
                self._token = None
                self._slot.call(writer.mark)
                return
            batch, self._queued = self._queued, []
            self._token = token = batch[-1][1]
            frame = writer.frame_of(batch)
            self._is_frame = frame is not None
            # The batch is empty, is large or needs a segment switch, so the thread handles all of it.
            if frame is None:
                self._slot.call(partial(writer.write, batch))
                return
            if not is_direct:
                self._slot.write(frame)
                return
            self._account(self._slot.write_here(frame))
        except Exception as error:
            self._fail(error)
            return
        self._is_idle = True
        self._look_ahead()
        self._report(token)

    def _ended(self) -> None:
        """Handle the end of the thread's write: start the next one, then report this one. Hot path."""
        try:
            if not self._has_ended():
                return
        except Exception as error:
            self._fail(error)
            return
        token = self._token
        # Before the next write starts: it may need the segment, and only one thread at a time may request one.
        self._look_ahead()
        self._next()
        if token is not None:
            self._report(token)

    def _look_ahead(self) -> None:
        """Request the next segment in time, and schedule a sync mark."""
        if not self._preparer.busy and (wanted := self._writer.next_segment()):
            self._preparer.submit(self._writer.drop_cached)
            self._preparer.request(*wanted)
        self._watch()

    def _has_ended(self) -> bool:
        """Account for the write in progress if it has ended, and return whether it has. Raises its error."""
        seconds = self._slot.take()
        if seconds is None:
            return False
        if self._is_frame:
            self._account(seconds)
        return True

    def _account(self, seconds: float) -> None:
        self._writer.frame_written(seconds)
        self._pace.note(seconds)

    def _fail(self, error: Exception) -> None:
        """Report any error: if the log died silently, the node would hang."""
        self._on_failed(self._failure(error))

    def _failure(self, error: Exception) -> DiskFailed:
        if isinstance(error, DiskFailed):
            return error
        return DiskFailed("writing", str(self._writer.directory), 0, f"unexpected {error!r}")

    def _serve(self) -> None:
        """Write frames, and do the jobs that come in between."""
        slot = self._slot
        while (job := slot.serve()) is not None:
            try:
                job()
            except Exception as error:
                slot.finish(error)
            else:
                slot.finish(None)

    # -- marks --------------------------------------------------------------------------------------------------------

    def _watch(self) -> None:
        """Schedule a sync mark if the last frame is not covered by one."""
        if self._timer is None and self._mark_seconds is not None and self._writer.wants_mark:
            self._frames_before = self._writer.stats.frames
            self._timer = self._loop.call_later(self._mark_seconds, self._mark_is_due)

    def _mark_is_due(self) -> None:
        self._timer = None
        if self._waits_for_quiet and (not self._is_idle or self._writer.stats.frames != self._frames_before):
            # The log was not idle since the timer was set. Set it again, which is cheaper than a timer per frame.
            self._watch()
            return
        self._is_mark_due = True
        if self._is_idle:
            self._next()

    # -- closing ------------------------------------------------------------------------------------------------------

    def close(self) -> None:
        """End what is under way, write here what is queued, and stop the thread. Any thread. Raises `DiskFailed`."""
        self._leave_loop()
        self._slot.stop()
        self._thread.join()
        try:
            if not self.is_stopped:
                self._write_rest()
        except Exception as error:
            raise self._failure(error) from error
        finally:
            self._slot.close()

    def _leave_loop(self) -> None:
        """Detach from the event loop, on the loop's own thread if it is still running."""
        if get_ident() == self._loop_thread or not self._loop.is_running():
            self._leave()
            return
        with suppress(RuntimeError):  # it was closed just now
            self._loop.call_soon_threadsafe(self._leave)
        while not self._has_left.wait(LOOP_CHECK_SECONDS):
            if not self._loop.is_running():
                self._leave()

    def _leave(self) -> None:
        if self._has_left.is_set():
            return
        with suppress(RuntimeError):  # the loop is closed
            self._loop.remove_reader(self._slot.fileno())
        if self._timer is not None:
            self._timer.cancel()
        # Later appends are lost, as they would be after the close.
        self._rest, self._queued = self._queued, []
        self._has_left.set()

    def _write_rest(self) -> None:
        token = self._token if self._has_ended() else None
        if self._rest:
            self._writer.write(self._rest)
            token = self._rest[-1][1]
        if token is not None:
            with suppress(RuntimeError):  # the loop is closed, so nobody waits
                self._loop.call_soon_threadsafe(partial(self._report, token))

    def _report(self, token: int) -> None:
        if not self.is_stopped:
            self._on_durable(token)

"""Hands work to the log's writer thread: one frame or job at a time, with completion signalled through a pipe.

The real disk has the slot of persistence/durable.pyx, which writes without the GIL. The one here works through any
other `Disk`, such as the simulator's.

Guarantees: when ``take`` returns a result the work is complete; otherwise it raises. Buffers are kept until then.
Leaves to the caller: a thread that calls ``serve``, and submitting nothing until the previous result is taken.

Order: ``write`` or ``call`` → the descriptor is readable → ``take`` → the next. ``stop`` ends the thread after that.
"""

import os
from collections.abc import Callable
from queue import SimpleQueue
from time import perf_counter

from msgspec import Struct

from persistence import durable
from persistence.disk import Disk, RealDisk

Job = Callable[[], object]


class FrameWrite(Struct, frozen=True):
    """A frame to be written: the file's handle, header and payload, where they go in bytes, whether to sync them."""

    handle: int
    header: bytes
    payload: bytes
    offset: int
    is_durable: bool


class WriteSlot:
    """One write or one job at a time, made by the thread that calls ``serve``."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._orders: SimpleQueue[FrameWrite | Job | None] = SimpleQueue()
        self._done_reader, self._done_writer = os.pipe()
        os.set_blocking(self._done_reader, False)
        self._seconds = 0.0
        self._error: Exception | None = None

    def fileno(self) -> int:
        """Return the descriptor that is readable when ``take`` has a result."""
        return self._done_reader

    def write(self, frame: FrameWrite) -> None:
        """Have a frame written."""
        self._orders.put(frame)

    def write_here(self, frame: FrameWrite) -> float:
        """Write a frame in this thread, while nothing is under way; return how many seconds the disk took."""
        write = self._disk.pwritev_durable if frame.is_durable else self._disk.pwritev
        started = perf_counter()
        write(frame.handle, (frame.header, frame.payload), frame.offset)
        return perf_counter() - started

    def call(self, job: Job) -> None:
        """Submit a job. ``serve`` returns it to the thread, which runs it and then calls ``finish``."""
        self._orders.put(job)

    def stop(self) -> None:
        """Make ``serve`` return None, after the work submitted before."""
        self._orders.put(None)

    def take(self) -> float | None:
        """Return the seconds that the finished write took; None if nothing has finished. Raises the work's error."""
        try:
            os.read(self._done_reader, 1)
        except BlockingIOError:
            return None
        error, self._error = self._error, None
        if error is not None:
            raise error
        return self._seconds

    def serve(self) -> Job | None:
        """Write frames until there is a job, and return it; None when told to stop."""
        while isinstance(order := self._orders.get(), FrameWrite):
            try:
                self._seconds = self.write_here(order)
            except Exception as error:
                self.finish(error)
            else:
                self.finish(None)
        return order

    def finish(self, error: Exception | None) -> None:
        """Say that the job which ``serve`` returned has ended, and how."""
        self._error = error
        os.write(self._done_writer, b"!")

    def close(self) -> None:
        """Close the pipe. The thread must have ended."""
        os.close(self._done_reader)
        os.close(self._done_writer)


def write_slot_for(disk: Disk) -> WriteSlot | durable.WriteSlot:
    """Return a slot that writes to a disk."""
    # A subclass may override the writes, which the compiled slot would bypass.
    return durable.WriteSlot(disk) if type(disk) is RealDisk else WriteSlot(disk)

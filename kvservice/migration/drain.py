"""Keeps reading a connection on which the source sends unasked, so that the source never has to buffer for the import.

Redis does not slow down for a client that reads slowly: it keeps the invalidations or the replication stream in its own
memory. So a thread takes them at once, whatever the import is waiting for, and queues them in memory and in TMPDIR.

Guarantees: bytes are returned in order, and the end of the connection comes after all of them. The queue takes at most
half of the free space in TMPDIR. When it is full, the connection is closed, unless ``may_wait`` allows a wait.
"""

from __future__ import annotations

import os
import select
import shutil
import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from ssl import SSLWantReadError, SSLWantWriteError
from tempfile import TemporaryFile, gettempdir
from threading import Condition, Event, Lock, Thread
from time import monotonic
from typing import BinaryIO, Final

from kvservice.migration.buffer import READ_BYTES

MEMORY_BYTES_MAX: Final = 32 * 1024 * 1024
"""Up to this backlog, no file is needed."""
FILE_BYTES, FILES_MAX = 64 * 1024 * 1024, 512
"""A file is freed when all of it was read. Together they stay below the usual limit of 1,024 descriptors."""
TURN_SECONDS: Final = 0.1
"""The thread sends the heartbeat, and asks ``may_wait``, this often."""
GATHER_BYTES, GATHER_SECONDS = 64 * 1024, 0.002
"""The pause after a short read, without which each write to the source would wake the thread."""
NOT_READY: Final = (BlockingIOError, SSLWantReadError, SSLWantWriteError)


class FullError(ConnectionError):
    """The import has closed the connection, because it could not keep what the source sent."""

    def __init__(self) -> None:
        super().__init__(
            "it sends faster than the cluster takes the data, and there is no room for the rest; TMPDIR names the "
            "directory for that"
        )


@dataclass(slots=True)
class _File:
    file: BinaryIO
    size: int = 0
    at: int = 0


class _Queue:
    """Bytes in order: first those in memory, then those in files."""

    def __init__(self) -> None:
        self._chunks: deque[bytes] = deque()
        self._files: deque[_File] = deque()
        self.size = 0

    def make_room(self) -> bool:
        """Return whether ``put`` may be called."""
        if self._files[-1].size < FILE_BYTES if self._files else self.size < MEMORY_BYTES_MAX:
            return True
        with suppress(OSError):
            if len(self._files) < FILES_MAX and shutil.disk_usage(gettempdir()).free > self.size + 2 * FILE_BYTES:
                self._files.append(_File(TemporaryFile(prefix="redan-import-")))  # noqa: SIM115 - closed when it is read
                return True
        return False

    def put(self, chunk: bytes) -> None:
        """Append bytes. Raise FullError."""
        if self._files:
            last = self._files[-1]
            try:
                last.file.write(chunk)
                last.file.flush()
            except OSError:
                raise FullError from None
            last.size += len(chunk)
        else:
            self._chunks.append(chunk)
        self.size += len(chunk)

    def take(self, size: int) -> bytes:
        """Remove and return between one and ``size`` bytes of a queue that is not empty."""
        if self._chunks:
            chunk = self._chunks.popleft()
            if len(chunk) > size:
                self._chunks.appendleft(chunk[size:])
                chunk = chunk[:size]
        else:
            first = self._files[0]
            chunk = os.pread(first.file.fileno(), min(size, first.size - first.at), first.at)
            first.at += len(chunk)
            if first.at == first.size:
                self._drop_file()
        self.size -= len(chunk)
        return chunk

    def close(self) -> None:
        while self._files:
            self._drop_file()

    def _drop_file(self) -> None:
        with suppress(OSError):  # a write that has failed is tried again here
            self._files.popleft().file.close()


class Drain:
    """Takes the place of a connected socket, with the same methods."""

    def __init__(self, peer: socket.socket, heartbeat: bytes, may_wait: Callable[[], bool]) -> None:
        # may_wait is called by the thread while the queue is full, and tells whether the source holds little enough.
        self._peer, self._heartbeat, self._may_wait = peer, heartbeat, may_wait
        self._timeout_s = peer.gettimeout()
        peer.setblocking(False)
        self._peer_lock = Lock()
        """A TLS connection must not be used by two threads at once."""
        self._unsent = b""
        self._sent_s = monotonic()
        self._awaits_reply = Event()
        self._changed = Condition()
        """Guards the queue and the three fields after it."""
        self._queue = _Queue()
        self._has_ended = self._is_closed = False
        self._error: OSError | None = None
        self._thread = Thread(target=self._run, name="drain", daemon=True)
        self._thread.start()

    def settimeout(self, seconds: float) -> None:
        """Set how long ``recv`` waits."""
        self._timeout_s = seconds

    def sendall(self, content: bytes) -> None:
        """Send a short command without waiting. If that fails, ``recv`` tells after the bytes that came before."""
        with self._peer_lock, suppress(OSError):
            if len(self._unsent) < READ_BYTES:  # a source that has left this much unread is gone
                self._unsent += content
            self._sent_s = monotonic()
            self._send()
        self._awaits_reply.set()

    def recv(self, size: int) -> bytes:
        """Return up to ``size`` bytes, or b"" at the end. Raise TimeoutError, or the OSError of the connection."""
        with self._changed:
            if not self._changed.wait_for(lambda: self._queue.size or self._has_ended, self._timeout_s):
                raise TimeoutError("timed out")
            if self._queue.size:
                self._changed.notify_all()
                return self._queue.take(size)
            if self._error is not None:
                raise self._error
            return b""

    def close(self) -> None:
        """Close the connection, and drop what was not read."""
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()
        with self._peer_lock, suppress(OSError):
            self._peer.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        self._queue.close()

    def _run(self) -> None:
        try:
            with suppress(EOFError):
                self._read_to_end()
        except OSError as error:
            self._error = error
        finally:
            with self._peer_lock:
                self._peer.close()
            with self._changed:
                self._has_ended = True
                self._changed.notify_all()

    def _read_to_end(self) -> None:
        readable = select.poll()
        readable.register(self._peer, select.POLLIN)
        asked_s = 0.0
        while not self._is_closed:
            with self._peer_lock, suppress(OSError):
                if not self._unsent and monotonic() - self._sent_s >= TURN_SECONDS:
                    self._unsent, self._sent_s = self._heartbeat, monotonic()
                self._send()
            with self._changed:
                if not (has_room := self._queue.make_room()):
                    self._changed.wait(TURN_SECONDS)
            if has_room:
                if not (size := self._read()):
                    readable.poll(1000 * TURN_SECONDS)
                elif size < GATHER_BYTES:
                    self._awaits_reply.wait(GATHER_SECONDS)
                    self._awaits_reply.clear()
            elif monotonic() - asked_s >= TURN_SECONDS:
                if not self._may_wait():
                    raise FullError
                asked_s = monotonic()

    def _send(self) -> None:
        if self._unsent:
            self._unsent = self._unsent[self._peer.send(self._unsent) :]

    def _read(self) -> int:
        """Queue what has arrived, and return its size. Raise EOFError, OSError."""
        chunk = bytearray()
        try:
            with self._peer_lock, suppress(*NOT_READY):
                while len(chunk) < READ_BYTES:
                    if not (part := self._peer.recv(READ_BYTES)):
                        raise EOFError
                    chunk += part
        finally:
            if chunk:
                with self._changed:
                    self._queue.put(bytes(chunk))
                    self._changed.notify_all()
        return len(chunk)

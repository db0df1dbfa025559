"""The way from the process of the scripts to its node and back.

Guarantees: nothing is ever raised. Half of a frame would be left, and the next answer would be that to another command;
so the process ends when memory is full or the node is gone.
Leaves to the caller: what the frames mean.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from threading import Lock, Thread
from time import sleep
from typing import Final, NoReturn, TypeVar

from kvservice.protocol.reply import Reply
from kvservice.scripting import frames

Answer = TypeVar("Answer")

_RECEIVE_BYTES: Final = 1 << 16
_FLUSH_SECONDS: Final = 0.02
"""Most lists of scripts end sooner, and send their ends themselves. Each flush wakes the thread twice."""


class Link:
    """A socket that the node listens to.

    The ends of tasks go out together, with the next frame, and soon in any case: a thread sees to that, as Lua may be
    in a script that never ends. So the node knows which one it is when it has to end this process.
    """

    def __init__(self, channel: socket.socket) -> None:
        self._channel = channel
        self._received = bytearray()
        self._ended: list[tuple[Reply, frames.Writes]] = []
        """Reply and writes of the tasks whose end the node does not know of."""
        self._lock = Lock()
        """Held by whoever sends."""
        self._is_flush_due = False
        self._told = Lock()
        """Released when the thread has something to do."""
        self._told.acquire()
        Thread(target=self._keep_flushing, daemon=True).start()

    def _keep_flushing(self) -> None:
        while True:
            self._told.acquire()
            sleep(_FLUSH_SECONDS)
            self._is_flush_due = False
            self.send()

    def ended(self, reply: Reply, writes: frames.Writes) -> None:
        """Tell soon that a task has ended; hot."""
        self._ended.append((reply, writes))
        if not self._is_flush_due:
            self._is_flush_due = True
            self._told.release()

    def send(self, make_frame: Callable[..., bytes] | None = None, *parts: object) -> None:
        """Send the ends of tasks, and then the frame that a function makes of some parts."""
        try:
            with self._lock:
                unsent = b""
                # The other thread may append meanwhile.
                if ended := self._ended[:]:
                    del self._ended[: len(ended)]
                    unsent = frames.ended_frame(*zip(*ended, strict=True))
                if make_frame is not None:
                    unsent += make_frame(*parts)
                if unsent:
                    self._channel.sendall(unsent)
        except (OSError, MemoryError, RecursionError):
            end()

    def tell(self, kind: int, values: list[Reply]) -> None:
        """Send a frame of values."""
        self.send(frames.frame, kind, values)

    def call(self, writes: frames.Writes, protocol: int, command: list[bytes]) -> Reply:
        """Have the node run a command behind some writes, and return its reply."""
        self.send(frames.call_frame, writes, protocol, command)
        return self._answer(frames.values_in)[0]

    def look(self, keys: list[bytes]) -> list[frames.State]:
        """Return what keys hold on the node."""
        self.send(frames.frame, frames.LOOK, keys)
        return self._answer(frames.states_in)

    def _answer(self, read: Callable[[bytes], Answer]) -> Answer:
        try:
            return read(self.receive()[1])
        except MemoryError:
            end()

    def receive(self) -> tuple[int, bytes]:
        """Wait for the next frame, and return its kind and body."""
        try:
            while (found := frames.take_frame(self._received, 0)) is None:
                part = self._channel.recv(_RECEIVE_BYTES)
                if not part:
                    end()
                self._received += part
            kind, body, length = found
            del self._received[:length]
            return kind, body
        except (OSError, MemoryError):
            end()

    def log(self, level: int, text: bytes) -> None:
        """Have the node log what a script says."""
        self.tell(frames.LOG, [level, text])

    def give_up(self) -> NoReturn:
        """Tell that the script has taken all memory, and end the process."""
        self.tell(frames.FULL, [])
        end()


def end() -> NoReturn:
    """End this process at once, whatever Lua is at."""
    os._exit(0)

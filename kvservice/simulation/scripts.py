"""Runs Lua for a simulated process, by connecting the real node and script-process code in memory.

Scripts therefore use their key cache (scripting/key_cache), as on a real node.

Guarantees: a batch of scripts runs within one event, some time after it was sent.
Leaves to the caller: scripts must terminate.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from socket import socket
from typing import cast

from kvservice.errors import ScriptStopped
from kvservice.protocol.reply import ErrorReply
from kvservice.scripting import frames
from kvservice.scripting.child import Batches, _examine
from kvservice.scripting.core import ScriptCore
from kvservice.scripting.key_cache import KeyCache
from kvservice.scripting.link import Link
from kvservice.scripting.process import _FAMILIES, ScriptProcess, Wrote

Frame = tuple[int, bytes]
"""Kind and body."""


def _opened(frame: bytes) -> Frame:
    found = frames.take_frame(bytearray(frame), 0)
    assert found is not None, "frames are sent whole"
    return found[0], found[1]


class SimulatedChild(Link):
    """The script process with its end of the link. ``deliver`` gives a frame to the node, which answers at once."""

    def __init__(self, deliver: Callable[[int, bytes], None]) -> None:
        self.is_killed = False
        self.answer: Frame | None = None
        self._deliver = deliver
        self._ended = []
        # No thread is woken: the ends of tasks leave with the next frame.
        self._is_flush_due = True
        self._core = ScriptCore()
        self._batches = Batches(self._core, self, KeyCache(_FAMILIES.split(",")))

    def serve(self, kind: int, body: bytes) -> None:
        """Do what the node has asked for."""
        if kind == frames.RUN:
            self._batches.run(*frames.run_in(body))
        else:
            self.ended(_examine(self._core, kind, cast("bytes", frames.values_in(body)[0])), [])
        self.send()

    def send(self, make_frame: Callable[..., bytes] | None = None, *parts: object) -> None:
        """Send the ends of tasks, and then the frame that a function makes of some parts."""
        ended, self._ended = self._ended, []
        if ended and not self.is_killed:
            self._deliver(*_opened(frames.ended_frame(*zip(*ended, strict=True))))
        if make_frame is not None and not self.is_killed:
            self._deliver(*_opened(make_frame(*parts)))

    def look(self, keys: list[bytes]) -> list[frames.State]:
        """Return what keys hold on the node."""
        self.send(frames.frame, frames.LOOK, keys)
        return [] if self.is_killed else frames.states_in(self.receive()[1])

    def receive(self) -> Frame:
        """Return the node's answer. Lua cannot be killed here, so it runs to its end on errors that nobody sees."""
        if self.is_killed:
            return _opened(frames.frame(frames.ANSWER, [ErrorReply(ScriptStopped())]))
        answer, self.answer = self.answer, None
        assert answer is not None, "the node has answered"
        return answer


class SimulatedInterpreter(ScriptProcess):
    """The node's end, without socket and process; ``later`` calls back when the scripts have had their time."""

    def __init__(self, later: Callable[[Callable[[], None]], object], wrote: Wrote) -> None:
        super().__init__(wrote=wrote)
        self._later = later
        self._child: SimulatedChild

    def _start(self) -> None:
        self._child = SimulatedChild(self._act_on)
        # The base class only compares the channel, to see whether the process was replaced.
        self._channel = cast("socket", self._child)
        # No process has this number.
        self.pid = 1 << 30
        self._is_ready = True

    def _end_process(self) -> None:
        self._child.is_killed = True
        self.pid = 0

    def _send(self, frame: bytes) -> None:
        kind, body = _opened(frame)
        if kind in (frames.ANSWER, frames.STATES):
            self._child.answer = kind, body
        else:
            self._later(partial(self._child.serve, kind, body))

    def _run_slice(self, run: Callable[[], bool]) -> None:
        run()

    def _is_slice_over(self) -> bool:
        return False

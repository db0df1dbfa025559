"""The node's side of the process that runs scripts: it can be killed at any moment, whatever a script does.

A list of tasks is sent at once and runs in order. The process runs commands itself on keys that it is told of
(``near_keys.py``); its writes come back to ``wrote``. For all other commands it asks, and the event loop answers
with what ``call`` returns.

Guarantees: the event loop never waits for the process. A script that ends the process, or makes it send nonsense, is
answered with an error; the tasks behind it run in a new one. ``ended`` is called once for each list, never from within
``run``; with ``kill`` it is called before that returns.
Leaves to the caller: how long a script may run.
States: no process → starting or idle → running → idle; a killed process is replaced at once, as the next script would
otherwise wait for its start.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from time import perf_counter_ns
from typing import Final, cast

from kvservice.errors import RedanError, RequestError, ScriptStopped
from kvservice.keyspace.database import Database
from kvservice.keyspace.pausing import Sliced
from kvservice.node.commands.registry import DATA_MODULES
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.reply_size import size_of
from kvservice.scripting import frames
from kvservice.scripting.key_cache import states_of
from kvservice.scripting.task import Task
from kvservice.state_machine.tables.functions import FunctionDetails, Library

Call = Callable[[int, list[bytes], int], Reply]
"""Runs a command of the task at a position of the list, for a protocol version; never raises."""
Wrote = Callable[[int, Sequence[frames.Writes]], tuple[int, RedanError] | None]
"""Takes what tasks have written on keys of the process, from the task at a position on.

Returns the position of a task with a write that is refused, and why; nothing from that write on was taken then."""
Log = Callable[[int, bytes], None]
"""Takes what a script logs: a level from 0, debug, to 3, warning, and a text."""

CANNOT_START: Final = ErrorReply(RequestError("the process that runs scripts ends before it has started"))
"""Most likely something is missing in the installation, or memory."""
MEMORY_BYTES_MAX: Final = 256 << 20
_NO_MEMORY: Final = "not enough memory"
_DEFECT: Final = "the node has a defect, which its log describes"
_SOCKET: Final = 3
_RECEIVE_BYTES: Final = 1 << 16
_KEPT_VARIABLES: Final = ("LD_LIBRARY_PATH",)
"""What Python itself may need to start; everything else in the environment is none of a script's business."""
_FAMILIES: Final = ",".join(module.__name__ for module in DATA_MODULES)
"""The modules of data commands, which can run without a node."""
_DECLARED_MAX: Final = 1_000
"""Of so many keys the process is told at once, at up to 4 KiB each; it asks for the others."""
_REAP_SECONDS: Final = 0.05
_SLICE_NS: Final = 2_000_000
_START: Final = (
    "import sys; sys.path[:] = sys.argv[4:]; from kvservice.scripting.child import serve; "
    "serve(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3].split(','))"
)


class ScriptProcess:
    """Runs scripts in a process of their own, which starts with the first."""

    def __init__(
        self,
        memory_bytes_max: int = MEMORY_BYTES_MAX,
        log: Log = lambda level, text: None,
        wrote: Wrote = lambda position, writes: (position, RequestError("nobody takes the writes of scripts")),
    ) -> None:
        # memory_bytes_max: what all values of a script may take together.
        self._memory_bytes_max = memory_bytes_max
        self._log = log
        self._wrote = wrote
        self._loop: asyncio.AbstractEventLoop | None = None
        self.pid = 0
        """The process that would run the next script; 0: none has started."""
        self._is_ready = False
        self._channel: socket.socket | None = None
        self._received = bytearray()
        self._unsent = bytearray()
        self._waits_to_send = False
        self._gone: set[int] = set()
        """Processes that were killed and may not have ended yet."""
        self._tasks: Sequence[Task] = ()
        self._expected = 0
        """How many replies the process owes."""
        self._replies: list[Reply] = []
        self._replies_bytes = 0
        self._call: Call = _no_call
        self._slices = Sliced(self._is_slice_over)
        self._slice_ends_ns = 0
        self._next_slice: asyncio.Handle | None = None
        self._answering: socket.socket | None = None
        """The channel of the process whose command runs."""
        self._keys: Database | None = None
        self._is_one_by_one = False
        """Whether the process gets one task at a time, after it has ended without a word."""
        self._called_at = -1
        """Position of the last task that had a command run by ``call``."""
        self._run_twice: int | None = None
        """Position of a task that began anew after it had called: ``call`` has got some of its commands twice."""
        self._ended: Callable[[list[Reply]], None] | None = None

    @property
    def is_busy(self) -> bool:
        """Whether something runs, so that nothing else may be given to the process."""
        return self._ended is not None

    @property
    def is_ready(self) -> bool:
        """Whether the process has started: until then no script takes long."""
        return self._is_ready

    @property
    def ended_count(self) -> int:
        """How many of the tasks have ended."""
        return len(self._replies) if self._ended is not None else 0

    def run(
        self,
        tasks: Sequence[Task],
        call: Call,
        ended: Callable[[list[Reply]], None],
        keys: Database | None = None,
    ) -> None:
        """Run tasks of one time in order; ``ended`` gets a reply for each, or for the first ones if those are large.

        ``keys``: the database of all these tasks, which only ``call`` and ``wrote`` change. None if ``call`` is to get
        every command. If a reply is ScriptStopped, what the two have got of this list must not be kept.
        """
        self._begin(len(tasks), ended)
        self._tasks = tasks
        self._call = call
        self._keys = keys
        self._send_tasks(tasks)

    def _send_tasks(self, tasks: Sequence[Task]) -> None:
        """Send tasks, and what their declared keys hold."""
        states = None
        if self._keys is not None:
            declared = dict.fromkeys([key for task in tasks for key in task.keys])
            states = states_of(self._keys, islice(declared, _DECLARED_MAX))
        self._send(frames.run_frame(states, tasks))

    def check(self, source: bytes, ended: Callable[[Reply], None]) -> None:
        """Compile a script; ``ended`` gets None or an ErrorReply."""
        self._begin(1, lambda replies: ended(replies[0]))
        self._send(frames.frame(frames.CHECK, [source]))

    def load_library(self, source: bytes, ended: Callable[[Library | ErrorReply], None]) -> None:
        """Load a library of functions; ``ended`` gets what it has, or an ErrorReply."""
        self._begin(1, lambda replies: ended(_library_of(replies[0])))
        self._send(frames.frame(frames.LOAD, [source]))

    def kill(self, error: RedanError) -> None:
        """End the process now; tasks that have not ended are answered with this error."""
        if self.pid:
            self._end_process()
            self._start()
        if self._ended is not None:
            self._replies += [ErrorReply(error)] * (self._expected - len(self._replies))
            self._finish()

    def close(self) -> None:
        """End the process for good; nothing may run."""
        if self.pid:
            self._end_process()
        for pid in self._gone:
            _wait_for(pid, 0)
        self._gone.clear()

    def _begin(self, expected: int, ended: Callable[[list[Reply]], None]) -> None:
        assert self._ended is None, "one list runs at a time"
        assert expected, "there is something to run"
        self._ended = ended
        self._expected = expected
        self._replies = []
        self._replies_bytes = 0
        if not self.pid:
            self._start()

    def _finish(self) -> None:
        """Tell the caller; it may begin the next list at once."""
        ended, replies = self._ended, self._replies
        assert ended is not None, "something ran"
        if self._run_twice is not None and not any(map(is_stopped, replies)):
            # No script has ended the process again, so something else did, such as the kernel for want of memory.
            replies[self._run_twice] = ErrorReply(ScriptStopped("the process that the script ran in was ended"))
        self._called_at, self._run_twice = -1, None
        self._ended = None
        self._tasks = ()
        self._call = _no_call
        self._keys = None
        self._is_one_by_one = False
        ended(replies)

    def _start(self) -> None:
        """Start a process that knows nothing of this one but a socket to it."""
        self._loop = asyncio.get_running_loop()
        own, other = socket.socketpair()
        own.setblocking(False)
        other.set_inheritable(True)
        package_root = str(Path(__file__).resolve().parents[2])
        paths = dict.fromkeys([package_root, *(path for path in sys.path if path)])
        self.pid = os.posix_spawn(
            sys.executable,
            [sys.executable, "-ISBc", _START, str(os.getpid()), str(self._memory_bytes_max), _FAMILIES, *paths],
            {name: os.environ[name] for name in _KEPT_VARIABLES if name in os.environ},
            file_actions=[
                (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDWR, 0),
                (os.POSIX_SPAWN_DUP2, 0, 1),
                (os.POSIX_SPAWN_DUP2, 0, 2),
                (os.POSIX_SPAWN_DUP2, other.fileno(), _SOCKET),
            ],
            setpgroup=0,
            setsigmask=(),
        )
        other.close()
        self._is_ready = False
        self._channel = own
        self._received = bytearray()
        self._unsent = bytearray()
        self._waits_to_send = False
        self._loop.add_reader(own.fileno(), self._receive)

    def _end_process(self) -> None:
        """Kill the process and forget it."""
        assert self._loop is not None, "it was started"
        assert self._channel is not None, "it was started"
        if self._next_slice is not None:
            self._next_slice.cancel()
        self._slices.abandon()
        self._answering = None
        self._loop.remove_reader(self._channel.fileno())
        self._loop.remove_writer(self._channel.fileno())
        self._channel.close()
        with suppress(ProcessLookupError):
            os.kill(self.pid, signal.SIGKILL)
        self._gone.add(self.pid)
        self.pid = 0
        self._loop.call_later(_REAP_SECONDS, self._reap)

    def _reap(self) -> None:
        """Let go of processes that have ended; giving back their memory takes a while."""
        self._gone = {pid for pid in self._gone if not _wait_for(pid, os.WNOHANG)}
        if self._gone and self._loop is not None:
            self._loop.call_later(_REAP_SECONDS, self._reap)

    def _send(self, frame: bytes) -> None:
        self._unsent += frame
        self._flush()

    def _flush(self) -> None:
        """Send what the socket takes, and the rest when it takes more."""
        assert self._channel is not None, "a process runs"
        assert self._loop is not None, "a process runs"
        try:
            sent = self._channel.send(self._unsent)
        except BlockingIOError:
            sent = 0
        except OSError:
            return  # it has ended, which reading notices too
        del self._unsent[:sent]
        if self._unsent:
            self._loop.add_writer(self._channel.fileno(), self._flush)
        elif self._waits_to_send:
            self._loop.remove_writer(self._channel.fileno())
        self._waits_to_send = bool(self._unsent)

    def _receive(self) -> None:
        """Read what the process sent and act on it."""
        assert self._channel is not None, "a process runs"
        try:
            part = self._channel.recv(_RECEIVE_BYTES)
        except BlockingIOError:
            return
        except OSError:
            part = b""
        if not part:
            self._lose_process()
            return
        received = self._received
        received += part
        start = 0
        try:
            while self._received is received and (found := frames.take_frame(received, start)) is not None:
                kind, body, start = found
                self._act_on(kind, body)
        except ValueError:
            self._replace("the process of the script answered nonsense")
        except Exception:
            # A defect of this node. The script must end all the same, or every one behind it would wait for ever.
            self._replace(_DEFECT)
            raise
        finally:
            del received[:start]

    def _act_on(self, kind: int, body: bytes) -> None:
        """Do what a frame asks for; raises ValueError if nothing could have asked for it."""
        if kind == frames.ENDED and self._ended is not None:
            self._replies_bytes += len(body)
            self._take_ends(*frames.ended_in(body))
        elif kind == frames.CALL and self._tasks:
            self._answer(*frames.call_in(body))
        else:
            self._act_on_values(kind, frames.values_in(body))

    def _act_on_values(self, kind: int, values: list[Reply]) -> None:
        if kind == frames.LOOK and self._keys is not None and set(map(type, values)) == {bytes}:
            self._send(frames.states_frame(states_of(self._keys, cast("list[bytes]", values))))
        elif kind == frames.READY and not values:
            self._is_ready = True
        elif kind == frames.FULL and self._ended is not None:
            self._replace(_NO_MEMORY)
        elif kind == frames.LOG and len(values) == 2:
            level, text = values
            if type(level) is not int or type(text) is not bytes:
                raise ValueError("a line of the log is a level and a text")
            self._log(level, text)
        else:
            raise ValueError("nobody asked for this frame")

    def _answer(self, writes: frames.Writes, protocol: int, command: list[bytes]) -> None:
        """Run a command for the task that runs, behind its writes so far."""
        channel = self._channel
        self._called_at = position = len(self._replies)
        if writes and not self._take_writes([], [writes]):
            return

        def work() -> None:
            reply = self._call(position, command, protocol)
            # ``call`` may have killed the process.
            if self._channel is not channel:
                return
            if size_of(reply) > self._memory_bytes_max:
                # Until it is framed, a reply shares its texts with the keys: MGET may name one value many times.
                self._replace(_NO_MEMORY)
            else:
                self._send(frames.frame(frames.ANSWER, [reply]))

        self._answering = channel
        self._run_slice(partial(self._slices.begin, work))

    def _run_slice(self, run: Callable[[], bool]) -> None:
        """Work on a command of a script. A long one pauses for the event loop, and the script waits."""
        assert self._loop is not None, "a process runs"
        self._slice_ends_ns = perf_counter_ns() + _SLICE_NS
        if run():
            self._next_slice = self._loop.call_soon(self._run_next_slice)

    def _run_next_slice(self) -> None:
        try:
            self._run_slice(self._slices.resume)
        except Exception:
            self._replace(_DEFECT)
            raise

    def _is_slice_over(self) -> bool:
        return self._channel is self._answering and perf_counter_ns() >= self._slice_ends_ns

    def _take_ends(self, replies: list[Reply], writes: list[frames.Writes]) -> None:
        """Take the replies of the next tasks, and their writes."""
        if not 0 < len(replies) <= self._expected - len(self._replies):
            raise ValueError("nobody asked for these replies")
        if any(writes) and not self._take_writes(replies, writes):
            return
        self._replies += replies
        if len(self._replies) == self._expected:
            self._finish()
        elif self._replies_bytes > self._memory_bytes_max:
            # The next tasks have not reached the node with anything yet. Their replies would pile up here.
            self._end_process()
            self._start()
            self._finish()
        elif self._is_one_by_one:
            self._send_rest()

    def _take_writes(self, replies: list[Reply], writes: list[frames.Writes]) -> bool:
        """Pass on what the next tasks have written in the process; tell whether it may go on."""
        if self._keys is None:
            raise ValueError("the process has no keys to write")
        channel, first = self._channel, len(self._replies)
        refused = self._wrote(first, writes)
        if refused is not None:
            # The script went on with what it believed to have written, so nothing behind this counts.
            position, error = refused
            self._replies += replies[: position - first]
            self._replace(error)
        return self._channel is channel

    def _lose_process(self) -> None:
        """Find out which task has ended the process: others may have ended just before, and their replies are lost."""
        if not self._is_ready:
            # It would end again, and so for ever: the next list tries anew.
            self._end_process()
            if self._ended is not None:
                self._replies += [CANNOT_START] * (self._expected - len(self._replies))
                self._finish()
            return
        if self._is_one_by_one or self._expected - len(self._replies) <= 1 or self._ended is None:
            self._replace("the script ended the process that it ran in")
            return
        self._end_process()
        self._start()
        self._is_one_by_one = True
        if self._called_at == len(self._replies):
            self._run_twice = self._called_at
        self._send_rest()

    def _send_rest(self) -> None:
        """Send the tasks that have not ended, or the first of them."""
        left = self._tasks[len(self._replies) :]
        # What ``wrote`` has taken may not be in the database yet.
        self._keys = None
        self._send_tasks(left[:1] if self._is_one_by_one else left)

    def _replace(self, reason: str | RedanError) -> None:
        """Start a new process; the task that ran is answered with an error, and those behind it run."""
        self._end_process()
        self._start()
        if self._ended is None:
            return
        self._replies.append(ErrorReply(ScriptStopped.because(reason)))
        if len(self._replies) == self._expected:
            self._finish()
        else:
            self._send_rest()


def is_stopped(reply: object) -> bool:
    """Tell whether a reply says that its script was ended from outside."""
    return isinstance(reply, ErrorReply) and isinstance(reply.cause, ScriptStopped)


def _wait_for(pid: int, options: int) -> bool:
    """Tell whether a process has ended."""
    try:
        return os.waitpid(pid, options)[0] == pid
    except ChildProcessError:
        return True


def _library_of(reply: Reply) -> Library | ErrorReply:
    """Return what ``child.reply_of_library`` described; raises ValueError if it is something else."""
    if isinstance(reply, ErrorReply):
        return reply
    if not isinstance(reply, list) or not isinstance(reply[0], bytes):
        raise ValueError("no library")
    functions: list[FunctionDetails] = []
    for each in reply[1:]:
        name, description, *flags = cast("list[bytes]", each)
        functions.append(FunctionDetails(name, description or None, frozenset(flag.decode() for flag in flags)))
    return Library(reply[0], functions)


def _no_call(position: int, command: list[bytes], protocol: int) -> Reply:
    return ErrorReply(RequestError("no script runs"))

"""Runs Lua scripts and functions in the node's own process, one at a time.

The Lua state lives in a ``Host`` (host.pyx), and runs lua/sandbox.lua, which defines what a script can use.

Guarantees: a script leaves nothing behind for the next one, except that a library keeps its variables until the caller
ends it. If they have to be freed for lack of memory, its functions fail from then on. A script calls ``pause``
(keyspace/pausing) about once per millisecond, and can be stopped there. It cannot catch the error that stops it. An
exception from ``call`` or ``pause`` stops the script too, and is raised again when Lua has unwound. The engine stays
usable after all of these.
Leaves to the caller: the time limit, undoing the writes of a stopped script, and not entering the engine while a script
is paused.
Reference: the Redis manual of scripts; error messages are those of Redis 7.2.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cache
from pathlib import Path
from time import process_time_ns
from typing import Any, Final

from kvservice.commands.scripting.shebang import body_of, library_name
from kvservice.errors import RedanError, RequestError, ScriptStopped
from kvservice.observability.allocator import give_back
from kvservice.protocol.redis_version import REDIS_VERSION
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.scripting.bytecode import TooManyParameters, without_tail_calls
from kvservice.scripting.host import Host
from kvservice.scripting.task import Task
from kvservice.scripting.values import Call, error_reply_of
from kvservice.state_machine.tables.functions import FunctionDetails, Library
from kvservice.state_machine.tables.scripts import script_digest

type Log = Callable[[int, bytes], None]
"""Takes a message of ``redis.log``: a level from 0 (debug) to 3 (warning), and a text."""

NO_MEMORY: Final = "not enough memory"
VARIABLES_FREED: Final = (
    "the variables of this library were freed, because those of all libraries took more than half of "
    "script-memory-max; start it again with FUNCTION LOAD REPLACE"
)

# The positions in the table that lua/sandbox.lua returns.
_COMPILE_SCRIPT, _COMPILE_LIBRARY, _RUN_SCRIPT, _RUN_FUNCTION, _LOAD_LIBRARY, _LOAD_STRICTLY = range(1, 7)
_IS_UNCHANGED, _KEEP_ONLY = 7, 8
_COMPILED_MAX: Final = 1_000
_COMPILED_BYTES_MAX: Final = 8 << 20
"""With more compiled scripts or source than this, the Lua state is cleared, which takes a few milliseconds."""
_KEPT_BYTES_MAX: Final = 32 << 20
"""A state that has grown by more than this is cleared after a script: an idle state collects no garbage."""
_NOTHING: Final[list[bytes]] = []


class _Killed(BaseException):
    """Unwinds a command of a killed script. As an ``Exception`` it would be taken for a bug in that command."""


class Engine:
    """The scripts of one node."""

    def __init__(self, memory_bytes_max: int, log: Log) -> None:
        def write_log(words: list[bytes], _protocol: int) -> None:
            log(int(words[0]), words[1])

        def open_host() -> Host:
            return Host(_sources() | {b"version": REDIS_VERSION.encode()}, services, memory_bytes_max)

        services: dict[bytes, Call] = {b"log": write_log, b"digest": _digest, b"adjust": _adjust, b"clock": _clock}
        self._new_host = open_host
        self._garbage_bytes_max = self._kept_bytes_max = min(_KEPT_BYTES_MAX, memory_bytes_max // 2)
        self._variables_bytes_max = memory_bytes_max // 2
        self._host: Host | None = self._new_host()
        self._scripts: dict[bytes, int] = {}
        self._libraries: dict[bytes, int] = {}
        """The numbers under which the sandbox keeps compiled sources."""
        self._started: dict[bytes, int] = {}
        """The same for the libraries that have variables because they were called, the latest last."""
        self._freed: set[bytes] = set()
        """The libraries that have lost their variables."""
        self._number = 0
        self._kept_numbers: frozenset[int] = frozenset()
        """The last number that was given out since the state was cleared, and those that were kept then."""
        self._last_source: bytes | None = None
        self._last_entry = self._last_number = 0
        """What ran last. A batch mostly runs one script, and looking that up would compare all of its source."""
        self._source_bytes = 0
        self._is_running = self._is_entered = self._is_clearing = False
        self._killed_with: RedanError | None = None

    @property
    def used_bytes(self) -> int:
        """The memory of the Lua state, including garbage; 0 between a state that was freed and the next script."""
        return 0 if self._host is None else self._host.used_bytes

    def run(self, task: Task, call: Call) -> Reply:
        """Run a script or a function. Hot path. ``call`` runs its commands, and returns errors as replies."""
        entry = _RUN_FUNCTION if task.function else _RUN_SCRIPT
        result: Reply | tuple[Any, ...] = self._enter(entry, task, call)
        if not isinstance(result, tuple):
            return result
        if len(result) == 1:
            return error_reply_of(result[0])
        text, chunk, line = result
        name = task.function or script_digest(task.source)
        return error_reply_of(b"%b script: %b, on %b:%d." % (text, name, chunk, line))

    def check(self, source: bytes, *, is_library: bool = False) -> None:
        """Compile a script or a library. Raise RedanError."""
        entry = _COMPILE_LIBRARY if is_library else _COMPILE_SCRIPT
        result = self._enter(entry, Task(source, b"", _NOTHING, _NOTHING), _no_call)
        if isinstance(result, ErrorReply):
            raise result.cause

    def load_library(self, source: bytes, *, is_strict: bool = False) -> Library:
        """Run a library, and return the functions that it registers. Raise RedanError.

        With ``is_strict``, its top level has no globals except ``redis``, as in Redis.
        """
        name = library_name(source)
        entry = _LOAD_STRICTLY if is_strict else _LOAD_LIBRARY
        result = self._enter(entry, Task(source, b"", _NOTHING, _NOTHING), _no_call)
        if isinstance(result, ErrorReply):
            raise result.cause
        if isinstance(result, tuple):
            raise RequestError("Error registering functions: " + _decoded(result[0]))
        if not result:
            raise RequestError("No functions registered")
        functions = [
            FunctionDetails(function, description or None, frozenset(flags.decode().split()))
            for function, description, flags in result
        ]
        return Library(name, functions)

    @property
    def started_libraries(self) -> set[bytes]:
        """The sources of the libraries that were called, and not ended since."""
        return self._started.keys() | self._freed

    def has_changed_variables(self, source: bytes) -> bool:
        """Return whether calls may have changed the variables of a library. This runs its top level, and may pause."""
        if source not in self._started:
            return source in self._freed
        return bool(self._enter(_IS_UNCHANGED, Task(source, b"", _NOTHING, _NOTHING), _no_call) != 1)

    def end_libraries(self, sources: Iterable[bytes]) -> None:
        """Let the next call of some libraries begin with new variables. Call it between scripts."""
        had_variables = bool(self._started)
        for source in sources:
            self._started.pop(source, None)
            self._freed.discard(source)
        self._last_source = None
        # If they were large, the next script frees them.
        self._kept_bytes_max = self._garbage_bytes_max
        if had_variables and not self._started:
            self._close_host(may_pause=False)

    def kill(self, error: RedanError) -> None:
        """Stop what is running, if anything is, with this error. Call it from ``call``, or during a pause."""
        if self._is_running and self._killed_with is None:
            self._killed_with = error
            if self._host is not None and not self._is_clearing:
                self._host.stop()

    def unwind_if_killed(self) -> None:
        """End a killed script even in the middle of a long command. Call it wherever the script could pause."""
        if self._is_entered and self._killed_with is not None:
            raise _Killed

    def _enter(self, entry: int, task: Task, call: Call) -> Any:
        """Compile the source if it is new, and call an entry. Return its result, or why it did not run to its end."""
        assert not self._is_running, "one script runs at a time"
        self._is_running = True
        self._killed_with = None
        result: Any = None
        try:
            try:
                if task.source is not self._last_source or entry != self._last_entry:
                    result = self._choose(task.source, entry)
                host, number = self._host, self._last_number
                if result is None and host is not None and entry >= _RUN_SCRIPT and not self._killed_with:
                    self._is_entered = True
                    try:
                        result = host.enter(entry, number, task.function, task.seed, task.keys, task.arguments, call)
                    except _Killed:
                        pass
                    finally:
                        self._is_entered = False
            except MemoryError:
                self.kill(ScriptStopped(NO_MEMORY))
            except BaseException:
                self._clear(may_pause=False)
                raise
            if self._killed_with or (self._host is not None and self._host.used_bytes > self._kept_bytes_max):
                self._clear(may_pause=True)
            return ErrorReply(self._killed_with) if self._killed_with else result
        finally:
            self._is_running = False

    def _choose(self, source: bytes, entry: int) -> ErrorReply | None:
        """Remember the number of a source, which is compiled if it is new; return the error if that fails."""
        self._last_source = None
        is_library = entry not in (_RUN_SCRIPT, _COMPILE_SCRIPT)
        numbers = self._libraries if is_library else self._scripts
        if entry in (_RUN_FUNCTION, _IS_UNCHANGED):
            if source in self._freed:
                return ErrorReply(RequestError(VARIABLES_FREED))
            numbers = self._started
        number = numbers.pop(source, 0) or self._compile(source, is_library)
        if isinstance(number, ErrorReply):
            return number
        numbers[source] = number
        self._last_source, self._last_entry, self._last_number = source, entry, number
        return None

    def _compile(self, source: bytes, is_library: bool) -> int | ErrorReply:
        """Compile a source, and return its number. A state that is full is cleared first."""
        if self._number >= _COMPILED_MAX + len(self._kept_numbers) or self._source_bytes > _COMPILED_BYTES_MAX:
            self._clear(may_pause=True)
        if self._killed_with:
            return ErrorReply(self._killed_with)
        body = body_of(source)
        if body.startswith(b"\x1b"):
            return ErrorReply(RequestError("a script is text, not bytecode"))
        if self._host is None:
            self._host = self._new_host()
        number = self._number + 1
        while number in self._kept_numbers:
            number += 1
        self._number = number
        entry = _COMPILE_LIBRARY if is_library else _COMPILE_SCRIPT
        result = self._host.enter(entry, number, body, 0, _NOTHING, _NOTHING, _no_call)
        if isinstance(result, tuple):
            return ErrorReply(RequestError(_decoded(result[0])))
        self._source_bytes += len(source)
        return number

    def _clear(self, *, may_pause: bool) -> None:
        """Free all but the variables of libraries, and make a stopped state usable again."""
        host = self._host
        if host is None or not self._started:
            self._close_host(may_pause=may_pause)
            return
        self._forget_compiled()
        bytes_before = host.used_bytes
        self._is_clearing = True
        try:
            host.revive(_KEEP_ONLY, [*self._started.values()], may_pause)
            while self._started and host.used_bytes > self._variables_bytes_max:
                # Scripts need room too. The library that ran last has most likely taken it.
                self._freed.add(self._started.popitem()[0])
                host.revive(_KEEP_ONLY, [*self._started.values()], may_pause)
        except BaseException:
            # The pause was abandoned, which has stopped the state again.
            (self._clear if may_pause else self._close_host)(may_pause=False)
            raise
        finally:
            self._is_clearing = False
        self._kept_numbers = frozenset(self._started.values())
        self._kept_bytes_max = host.used_bytes + self._garbage_bytes_max
        if bytes_before - host.used_bytes > self._garbage_bytes_max:
            give_back()

    def _forget_compiled(self) -> None:
        self._scripts.clear()
        self._libraries.clear()
        self._number = self._source_bytes = 0
        self._last_source = None

    def _close_host(self, *, may_pause: bool) -> None:
        host, self._host = self._host, None
        self._forget_compiled()
        self._started.clear()
        self._kept_numbers, self._kept_bytes_max = frozenset(), self._garbage_bytes_max
        if host is not None:
            host.close(may_pause)


def is_stopped(reply: object) -> bool:
    """Tell whether a reply means that the script was stopped, so that its writes must be undone."""
    return isinstance(reply, ErrorReply) and isinstance(reply.cause, ScriptStopped)


@cache
def _sources() -> dict[bytes, bytes]:
    return {path.stem.encode(): path.read_bytes() for path in sorted((Path(__file__).parent / "lua").glob("*.lua"))}


def _digest(words: list[bytes], _protocol: int) -> Reply:
    return script_digest(words[0])


def _adjust(words: list[bytes], _protocol: int) -> Reply:
    try:
        return without_tail_calls(words[0])
    except TooManyParameters:
        return None


def _clock(_words: list[bytes], _protocol: int) -> Reply:
    """Return the processor time of the process in microseconds, for ``os.clock``."""
    return process_time_ns() // 1000


def _no_call(_command: list[bytes], _protocol: int) -> Reply:
    return ErrorReply(RequestError("commands run in scripts only"))


def _decoded(text: bytes) -> str:
    return text.decode("utf-8", "surrogateescape")

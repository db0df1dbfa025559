"""Lua as scripts see it: compiles them, runs them one after the other, and forgets what they did.

A script gets its commands run by ``call``. Everything else that it may do is in lua/sandbox.lua.

Guarantees: ``run`` always returns a reply; what a script defines or changes is not there for the next one.
Leaves to the caller: limits of time. Some scripts never end, and some end the process, whatever is done here, so
scripts of clients run in a process of their own (``process.py``).
Reference: the Redis manual of scripts; texts of errors are those of Redis 7.2.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, NoReturn, TypeAlias

from lupa.lua51 import LuaError, LuaMemoryError, LuaRuntime, LuaSyntaxError  # type: ignore[import-untyped]

from kvservice.commands.scripting.shebang import body_of, library_name
from kvservice.errors import RedanError, RequestError
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.scripting.bytecode import TooManyParameters, without_tail_calls
from kvservice.scripting.task import Task
from kvservice.scripting.values import EXACT_BELOW, bytes_in_lua, command_of, error_of, from_lua, reply_of_parts, to_lua
from kvservice.state_machine.tables.functions import FunctionDetails, Library

Call: TypeAlias = Callable[[list[bytes], int], Reply]
"""Runs a command and returns its reply as a client of that protocol version would get it; never raises."""
Log: TypeAlias = Callable[[int, bytes], None]

_FOLDER: Final = Path(__file__).parent / "lua"
_FILES: Final = ("cjson", "bit", "binary", "cmsgpack", "struct", "sandbox")
_OWN_NAME: Final = b"=redan"
_SCRIPT_NAME: Final = b"@user_script"
_LIBRARY_NAME: Final = b"@user_function"
_OK_IN_LUA: Final = (OK.text, b"status")
_VALUES_MAX: Final = 7_000
"""More than these do not fit on Lua's stack, of 8,000, and travel in tables."""
_COMPILED_MAX: Final = 1_000
_COMPILED_BYTES_MAX: Final = 8 << 20
_COMPILED_FACTOR: Final = 10
"""Compiled source takes less than so many times its length."""
_RUNS_MAX: Final = 100_000
"""A new runtime takes a millisecond, and is free of whatever the old one has gathered."""
_RESERVE_BYTES: Final = 8 << 20
"""Lua gets so much more than replies of commands may fill: when a reply does not fit, lupa hangs."""
_FULL_PERCENT: Final = 90
"""So much may be left in use when garbage was collected, for that takes longer than most scripts."""


class ScriptCore:
    """The scripts of one process. ``memory_bytes_max`` 0: no limit."""

    def __init__(
        self,
        memory_bytes_max: int = 0,
        log: Log = lambda level, text: None,
        give_up: Callable[[], NoReturn] | None = None,
    ) -> None:
        # give_up: ends the process, because a script has taken all memory and could not even be told.
        self._memory_bytes_max = memory_bytes_max
        self._log = log
        self._give_up = give_up
        self._sources = [(_FOLDER / f"{name}.lua").read_bytes() for name in _FILES]
        self._call: Call = _no_call
        self._begin_anew()

    def _begin_anew(self) -> None:
        """Make a runtime that no script has touched."""
        limit = self._memory_bytes_max and self._memory_bytes_max + _RESERVE_BYTES
        self._lua: Any = LuaRuntime(
            encoding=None,
            register_eval=False,
            register_builtins=False,
            unpack_returned_tuples=True,
            attribute_handlers=(_refuse, _refuse),
            max_memory=limit or None,
        )
        self._dump = self._lua.eval(b"string.dump")
        make_cjson, make_bit, make_binary, make_cmsgpack, make_struct, make_sandbox = (
            self._lua.compile(source, name=_OWN_NAME) for source in self._sources
        )
        binary = make_binary()
        callbacks = (self._run_command, self._write_log, self._digest, self._compile_inner)
        libraries = (*make_cjson(), make_cmsgpack(binary), make_struct(binary), make_bit())
        self._run_script, self._run_function, self._load_library, self._unpack, self._prepare = make_sandbox(
            *callbacks, *libraries
        )
        self._compiled: dict[bytes, Any] = {}
        self._compiled_bytes = 0
        self._runs_left = _RUNS_MAX

    def run(self, task: Task, call: Call) -> Reply:
        """Run a script, or a function of a library."""
        self._call = call
        self._runs_left -= 1
        try:
            values: tuple[Any, ...] = (*task.keys, *task.arguments)
            compiled = self._compiled.get(task.source)
            self._make_room(sum(map(len, values)) + (len(task.source) if compiled is None else 0))
            if compiled is None:
                compiled = self._compile(task.source, is_library=bool(task.function))
            key_count = len(task.keys)
            if len(values) >= _VALUES_MAX:
                key_count, values = -1, (self._lua.table_from(task.keys), self._lua.table_from(task.arguments))
            if task.function:
                result = self._run_function(compiled, task.function, task.seed, key_count, *values)
            else:
                result = self._run_script(compiled, task.seed, key_count, *values)
            return from_lua(result) if type(result) is not tuple else self._reply_of(result, task)
        except RedanError as error:
            return ErrorReply(error)
        except (LuaError, MemoryError):
            self._runs_left = 0
            return ErrorReply(_not_enough_memory())
        finally:
            self._call = _no_call
            if self._runs_left <= 0:
                self._begin_anew()

    def _make_room(self, wanted_bytes: int) -> None:
        """See that so much more fits, or give up. Lua does not look for garbage when its memory is full."""
        limit = self._memory_bytes_max
        if not limit or self._lua.get_memory_used(total=True) + wanted_bytes <= limit:
            return
        self._lua.gccollect()
        used = self._lua.get_memory_used(total=True)
        if used + wanted_bytes > limit * _FULL_PERCENT // 100:
            assert self._give_up is not None, "who sets a limit says what then"
            self._give_up()

    def check(self, source: bytes) -> None:
        """Compile a script; raises RequestError when it is no Lua."""
        self._compile(source, is_library=False)

    def load_library(self, source: bytes) -> Library:
        """Return what a library registers; raises RequestError."""
        name = library_name(source)
        result = self._load_library(self._compile(source, is_library=True))
        if result[0] != b"functions":
            self._runs_left = 0
            raise RequestError("Error registering functions: " + result[1].decode("utf-8", "surrogateescape"))
        if not result[1]:
            raise RequestError("No functions registered")
        functions = [
            FunctionDetails(name, description or None, frozenset(flags.decode().split()))
            for name, description, flags in zip(result[2::3], result[3::3], result[4::3], strict=True)
        ]
        return Library(name, functions)

    def _compile(self, source: bytes, *, is_library: bool) -> Any:
        """Return the source as a function of Lua, which is kept."""
        if len(self._compiled) >= _COMPILED_MAX or self._compiled_bytes > _COMPILED_BYTES_MAX:
            self._begin_anew()
        try:
            compiled = self._compiled_anew(body_of(source), _LIBRARY_NAME if is_library else _SCRIPT_NAME)
        except LuaSyntaxError as error:
            place = "Error compiling function" if is_library else "Error compiling script (new function)"
            raise RequestError(f"{place}: {_text_of(error)}") from None
        self._compiled[source] = self._prepare(compiled, is_library)
        self._compiled_bytes += len(source)
        return compiled

    def _compiled_anew(self, source: bytes, name: bytes) -> Any:
        if source.startswith(b"\x1b"):
            raise RequestError("a script is text, not bytecode")
        try:
            return self._lua.compile(without_tail_calls(self._dump(self._lua.compile(source, name=name))), name=name)
        except TooManyParameters:
            raise RequestError("a function of the script has too many parameters") from None
        except LuaMemoryError:
            raise _not_enough_memory() from None

    def _reply_of(self, result: tuple[Any, ...], task: Task) -> Reply:
        """Return the reply whose parts lua/sandbox.lua has returned."""
        kind = result[0]
        if kind == b"failed":
            return ErrorReply(error_of(_with_place(result, task)))
        if kind == b"tainted":
            self._runs_left = 0
            return ErrorReply(error_of(result[1]))
        if type(kind) is not bytes:
            parts, count = result
            pieces = (
                self._unpack(parts, start, min(start + _VALUES_MAX - 1, count))
                for start in range(1, count + 1, _VALUES_MAX)
            )
            return reply_of_parts(part for piece in pieces for part in piece)
        return reply_of_parts(iter(result))

    # What lua/sandbox.lua calls. An exception would reach Lua as an object.

    def _run_command(self, protocol: int, *arguments: Any) -> Any:
        try:
            reply = self._call(command_of(arguments), protocol)
            if type(reply) is int and -EXACT_BELOW < reply < EXACT_BELOW:
                return reply  # it takes no memory in Lua
            if reply is OK:
                self._make_room(0)
                return _OK_IN_LUA
            self._make_room(bytes_in_lua(reply))
            if type(reply) is bytes:
                return reply
            return to_lua(reply, protocol, self._lua.table_from)
        except RequestError as error:
            return error.line.encode(), b"error"

    def _write_log(self, level: int, text: bytes) -> None:
        self._log(level, text)

    def _digest(self, text: bytes) -> bytes:
        self._make_room(0)
        return script_digest(text)

    def _compile_inner(self, source: bytes, name: bytes) -> Any:
        """Compile what a script gives to loadstring; return it, or nothing and why."""
        self._make_room(_COMPILED_FACTOR * len(source))
        try:
            return self._compiled_anew(source, name)
        except LuaSyntaxError as error:
            return None, _text_of(error).encode("utf-8", "surrogateescape")
        except RequestError as error:
            return None, error.text.encode()


def script_digest(source: bytes) -> bytes:
    """Return the name that EVALSHA knows a script by."""
    return hashlib.sha1(source, usedforsecurity=False).hexdigest().encode()


def _with_place(result: tuple[Any, ...], task: Task) -> bytes:
    """Return the text of an error with the script and the line that it came from."""
    text: bytes = result[1]
    if len(result) < 4 or result[2] is None:
        return text
    name = task.function or script_digest(task.source)
    return b"%b script: %b, on %b:%d." % (text, name, result[2], result[3])


def _text_of(error: LuaError) -> str:
    text = error.args[0]
    return text.decode("utf-8", "surrogateescape") if isinstance(text, bytes) else str(text)


def _not_enough_memory() -> RequestError:
    return RequestError("not enough memory")


def _refuse(*_: object) -> NoReturn:
    raise AttributeError("scripts see no attributes")


def _no_call(command: list[bytes], protocol: int) -> Reply:
    """Stand for ``call`` while a library is loaded, which may run no commands."""
    return ErrorReply(RequestError("commands run in scripts only"))

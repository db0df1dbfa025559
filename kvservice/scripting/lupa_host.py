"""Lua 5.1 through lupa: the ``Host`` of engine.py on a node without the compiled one (host_compiled.pyx).

lupa uses Lua's memory outside of protected calls, where a refused allocation hangs or ends the process. So Lua's own
limit is higher than the script's, and nothing is passed to Lua unless it fits below the script's limit.
The Lua side is in lua/lupa_*.lua. No exception and no Python object reaches a script.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain
from sys import maxsize
from time import monotonic
from typing import Any, Final, NoReturn

from lupa.lua51 import LuaError, LuaMemoryError, LuaRuntime  # type: ignore[import-untyped]

from kvservice.keyspace.pausing import pause
from kvservice.protocol.reply import ErrorReply
from kvservice.scripting.values import Call, bytes_in_lua, command_of, reply_of_parts, to_lua

_PAUSE_INTERVAL_SECONDS: Final = 0.001
_RESERVE_BYTES: Final = 8 << 20
_PARTS_AT_ONCE: Final = 4_000
"""Lua's stack takes at most 8,000 values."""
_STOPPED: Final = (None, b"stopped")


class LupaHost:
    """One Lua state. ``engine.Host`` describes the public methods."""

    def __init__(self, sources: dict[bytes, bytes], services: dict[bytes, Call], memory_bytes_max: int) -> None:
        self._services = dict(services)
        self._memory_bytes_max = memory_bytes_max
        self._collect_above_bytes = memory_bytes_max // 2
        self._pause_at = float("inf")
        self._is_stopped = False
        self._first_arguments: tuple[Any, ...] = ()
        self._exception: BaseException | None = None
        lua = self._lua = LuaRuntime(
            encoding=None,
            register_eval=False,
            register_builtins=False,
            unpack_returned_tuples=True,
            attribute_handlers=(_refuse, _refuse),
            max_memory=memory_bytes_max + _RESERVE_BYTES,
        )
        bridge = lua.compile(sources[b"lupa_bridge"], name=b"=redan")
        callbacks = self._call_service, self._add_arguments, self._poll
        self._enter, self._unpack = bridge(lua.table_from(sources), *callbacks, memory_bytes_max)

    @property
    def used_bytes(self) -> int:
        """The state's memory, including garbage."""
        return int(self._lua.get_memory_used(total=True))

    def enter(
        self, entry: int, number: int, text: bytes, seed: int, keys: Sequence[bytes], arguments: Sequence[bytes],
        call: Call, /,
    ) -> Any:  # fmt: skip
        """Call an entry of the sandbox."""
        self._make_room(bytes_in_lua([text, *chain(keys, arguments)]))
        self._services[b"call"] = call
        self._pause_at = monotonic() + _PAUSE_INTERVAL_SECONDS
        table_from = self._lua.table_from
        try:
            has_succeeded, parts, count = self._enter(
                entry, number, text, seed, table_from(keys), table_from(arguments)
            )
        except LuaMemoryError:
            self._fail(MemoryError())
        except LuaError as error:
            self._fail(RuntimeError(f"the Lua sandbox failed: {error}"))
        finally:
            del self._services[b"call"]
        if self._exception is not None:
            raise self._exception
        if self._is_stopped:
            return None
        result: Any = reply_of_parts(chain.from_iterable(self._pieces(parts, count)))
        return result if has_succeeded else tuple(result)

    def stop(self) -> None:
        """End the running entry as soon as it continues."""
        self._is_stopped = True

    def revive(self, entry: int, numbers: list[int], _may_pause: bool, /) -> None:
        """Call an entry that frees memory, in one piece."""
        most = self._memory_bytes_max
        self._is_stopped, self._exception, self._first_arguments = False, None, ()
        self._pause_at = float("inf")
        # The state may be full, and the collector allocates too.
        self._collect_above_bytes = maxsize
        self._lua.set_max_memory(0)
        self._enter(entry, 0, b"", 0, self._lua.table_from(numbers))
        self._lua.set_max_memory(most + _RESERVE_BYTES, total=True)
        self._collect_above_bytes = (min(self.used_bytes, most) + most) // 2

    def close(self, _may_pause: bool, /) -> None:
        """Free the state, in one piece."""
        del self._lua, self._enter, self._unpack
        self._exception = None

    def _pieces(self, parts: Any, count: int) -> Iterator[tuple[Any, ...]]:
        for first in range(1, count + 1, _PARTS_AT_ONCE):
            self._pause_if_due()
            yield self._unpack(parts, first, min(first + _PARTS_AT_ONCE - 1, count))

    def _fail(self, exception: BaseException) -> None:
        """Stop the script, and keep the first reason."""
        if not self._is_stopped or not isinstance(exception, (MemoryError, RuntimeError)):
            self._exception = self._exception or exception
        self._is_stopped = True

    def _pause_if_due(self) -> None:
        if monotonic() >= self._pause_at:
            pause()
            self._pause_at = monotonic() + _PAUSE_INTERVAL_SECONDS

    def _make_room(self, wanted_bytes: int) -> None:
        """Collect garbage when it is due, which Lua 5.1 does not do at its limit. Raise MemoryError."""
        most = self._memory_bytes_max
        if self.used_bytes + wanted_bytes <= self._collect_above_bytes:
            return
        # The collector allocates too.
        self._lua.set_max_memory(0)
        self._lua.gccollect()
        self._lua.set_max_memory(most + _RESERVE_BYTES, total=True)
        used = self.used_bytes + wanted_bytes
        if used > most:
            raise MemoryError
        self._collect_above_bytes = min(used + max((most - used) // 2, most // 8), most)

    # Lua calls the methods below.

    def _poll(self, is_out_of_memory: bool) -> bool:
        """Pause if that is due; tell whether the script may continue."""
        if is_out_of_memory:
            self._fail(MemoryError())
        if self._is_stopped:
            return False
        try:
            self._pause_if_due()
            self._make_room(0)
        except BaseException as exception:
            self._fail(exception)
        return not self._is_stopped

    def _add_arguments(self, *arguments: Any) -> None:
        """Take some of the many arguments of the next ``_call_service``."""
        self._first_arguments += arguments

    def _call_service(self, name: bytes, protocol: int, *arguments: Any) -> Any:
        """Return a reply as a Lua value; for an error, its text and "error"."""
        arguments, self._first_arguments = self._first_arguments + arguments, ()
        if not self._poll(False):
            return _STOPPED
        try:
            command = command_of(arguments)
            reply = command if isinstance(command, ErrorReply) else self._services[name](command, protocol)
            if self._is_stopped:
                return _STOPPED
            self._make_room(bytes_in_lua(reply))
            if isinstance(reply, ErrorReply):
                return reply.text, b"error"
            return to_lua(reply, protocol, self._lua.table_from)
        except BaseException as exception:
            self._fail(exception)
            return _STOPPED


def _refuse(*_: object) -> NoReturn:
    raise AttributeError("scripts see no attributes")

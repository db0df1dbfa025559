from collections.abc import Sequence
from typing import Any, Final

from kvservice.scripting.values import Call

IS_LUA_STATIC: Final[bool]
"""Whether the system's Lua is linked in, with the string hash of lua_strings.h. Otherwise the host uses lupa's Lua."""

class Host:
    """One Lua state that runs lua/sandbox.lua."""

    def __init__(self, sources: dict[bytes, bytes], services: dict[bytes, Call], memory_bytes_max: int) -> None:
        """Take the Lua sources and the services that the sandbox calls, both by name."""

    @property
    def used_bytes(self) -> int:
        """The state's memory, including garbage."""

    def enter(
        self, entry: int, number: int, text: bytes, seed: int, keys: Sequence[bytes], arguments: Sequence[bytes],
        call: Call, /,
    ) -> Any:  # fmt: skip
        """Call an entry of the sandbox. Return its result as a reply, or the details of its failure as a tuple.

        Raise MemoryError at the memory limit. After an exception or ``stop``, the host must be revived or closed.
        """

    def stop(self) -> None:
        """End the running entry as soon as it continues. Its result is then meaningless."""

    def revive(self, entry: int, numbers: list[int], may_pause: bool, /) -> None:
        """Call an entry that frees memory, even if the state is stopped or full. It is then usable again."""

    def close(self, may_pause: bool, /) -> None:
        """Free the state."""

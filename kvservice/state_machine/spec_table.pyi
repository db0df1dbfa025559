"""Parses short commands, calls their functions, and encodes their replies."""

from collections.abc import Callable, Sequence

from kvservice.protocol.reply import Reply
from kvservice.protocol.table import CommandSpec
from kvservice.state_machine.machine import Machine

class SpecTable:
    """The commands that the fast path accepts, by name."""

    watched_ns: int
    """A command that takes this long is reported to ``note_slow``."""
    until_ns: int
    """From then on, commands that may be slow are left to the caller."""
    on_overdue: Callable[[], object] | None
    """Is called for each of those."""

    def __init__(
        self, machine: Machine, commands: Sequence[CommandSpec], note_slow: Callable[..., object] | None
    ) -> None:
        """PING, MULTI and EXEC come first. ``note_slow`` gets spec, args, microseconds and session."""

    def enable(self, batched: list[bool], checked: list[bool]) -> None:
        """Accept some commands and no others, and mark those that admission has to check. Each spec has a flag."""

    def answers(self) -> list[Reply]:
        """Return and forget the replies of writes since the last call, for the digest; integers are summed up."""

def encode_reply(reply: Reply, protocol: int) -> bytes:
    """Encode one reply as the fast path does."""

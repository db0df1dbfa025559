"""What runs Lua, as those see it who have scripts to run (scripting/process; the simulator has one of its own)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from kvservice.errors import RedanError
from kvservice.keyspace.database import Database
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.scripting.task import Task
from kvservice.state_machine.tables.functions import Library


class Interpreter(Protocol):
    """What runs Lua (scripting/process)."""

    def run(
        self,
        tasks: Sequence[Task],
        call: Callable[[int, list[bytes], int], Reply],
        ended: Callable[[list[Reply]], None],
        keys: Database | None = None,
    ) -> None:
        """Run tasks in order; ``ended`` gets a reply for each, later.

        Where replies are very large, it may get only the first ones. The other tasks have done nothing then.
        ``keys``: the database of all tasks; None if ``call`` is to get every command.
        """

    def check(self, source: bytes, ended: Callable[[Reply], None]) -> None:
        """Compile a script; ``ended`` gets None or an ErrorReply, later."""

    def load_library(self, source: bytes, ended: Callable[[Library | ErrorReply], None]) -> None:
        """Load a library of functions; ``ended`` gets what it has, or an ErrorReply, later."""

    def kill(self, error: RedanError) -> None:
        """End what runs now; it is answered with this error."""

    @property
    def ended_count(self) -> int:
        """How many of the tasks have ended."""

    @property
    def is_ready(self) -> bool:
        """Whether it has started: until then no script takes long."""

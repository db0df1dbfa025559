"""What running scripts needs of the node. dispatch/scripts/host provides it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from kvservice.commands.scripting.scripts import Work
from kvservice.errors import OutOfMemory, RedanError
from kvservice.node.acl.prefixes import PrefixesBySpec
from kvservice.node.memory_budget import MemoryBudget
from kvservice.protocol.reply import Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.scripting.engine import Engine
from kvservice.scripting.task import Task
from kvservice.settings.config import Config


class Host(Protocol):
    """What the commands of scripts need of the node."""

    config: Config
    disk_refusal: OutOfMemory | None
    """The error for writes that add data, if what the running batch is short of is disk space."""

    def observer_for(self, session: Session) -> Callable[[int, CommandSpec, Args], None] | None:
        """Return what must learn the database and each command of a session's script; None if nothing must."""

    def prefixes_for(self, session: Session) -> PrefixesBySpec:
        """Return the keys that a restricted session may access with each command."""

    @property
    def string_bytes_max(self) -> int:
        """The length to which a command may grow a string."""

    def refusal_of_growth(
        self, added_bytes: int, largest_bytes: int, string_bytes: int, stored_bytes: int
    ) -> RedanError | None:
        """Return why the writes of one entry may not add so much memory, of which some is in the databases now."""

    def run_node_command(self, db: int, spec: CommandSpec, args: Args) -> Reply:
        """Run a command about the node, such as INFO."""


class ScriptsHost(Host, Protocol):
    """What scripts need of the node."""

    budget: MemoryBudget

    @property
    def engine(self) -> Engine:
        """The Lua engine."""

    @property
    def run_lua(self) -> Callable[[Task, Callable[[list[bytes], int], Reply]], Reply]:
        """Runs a script or function."""

    def check_flags(self, work: Work, *, is_short_of_memory: bool) -> None:
        """Raise RedanError if the flags of a script or function do not let it run here and now."""

    def report_too_much_written(self, refusal: RedanError) -> None:
        """Warn the operator of a refused script, because some programs retry it for ever without a message."""

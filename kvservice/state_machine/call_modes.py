"""The options of ``Machine.call``: who runs a command, and how the command is counted.

Reference: the ``CMD_CALL_*`` flags of Redis's ``call``.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final, Protocol

from kvservice.errors import RedanError
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec

Specs = CommandSpec | list[CommandSpec]
"""One spec per command, or a single spec if all commands have the same name and number of arguments."""
Timing = tuple[Session, int, int]
"""The client, when its commands arrived, and when they started to run, in ns."""


class Mode(Enum):
    """Selects the function of the spec that runs, and what happens to its reply or exception."""

    TOP_LEVEL = auto()
    """A command of a client or of the log. Its reply is charged to the reply budget and, for a write, added to the
    digest. Blocked clients are served after it."""
    SLICED = auto()
    """A top-level read or transaction that runs ``spec.start``, and so may return a ``LongReply``."""
    NESTED = auto()
    """A command inside another one. An error is counted and becomes the reply, which the outer command accounts for."""
    DRAFT = auto()
    """One command of a draft (state_machine/draft). An error becomes the reply and is not counted."""
    NODE = auto()
    """A command about this node or the connection. It never affects the digest, and its reply may be a ``Pending``."""
    DELEGATED = auto()
    """The caller handles the reply and every exception itself."""
    WALK = auto()
    """Like DELEGATED, but runs ``spec.begin``, which returns a ``Walk`` or None."""


# A global is faster to look up than a member of an enum.
TOP_LEVEL: Final = Mode.TOP_LEVEL
SLICED: Final = Mode.SLICED
NESTED: Final = Mode.NESTED
DRAFT: Final = Mode.DRAFT
WALK: Final = Mode.WALK


class Meter(Protocol):
    """Keeps statistics and the slow log (dispatch/execution/command_meter); the state machine may not read a clock."""

    def record(self, specs: Specs, commands: list[Args], count: int, timing: Timing) -> None:
        """Record that the first ``count`` of the commands have just run."""

    def failed(self, spec: CommandSpec, error: RedanError) -> None:
        """Count the error reply of a node command."""

"""What a session knows of the part of its pipeline that is in flight. dispatch/limits/pipeline_parts has the rule."""

from __future__ import annotations

from msgspec import Struct

from kvservice.protocol.table import CommandSpec


class PipelinePart(Struct):
    """The state of a session that has sent a command without waiting for the previous reply."""

    shares: dict[CommandSpec, float] = {}
    """The fraction of a part that one command takes, for the commands that were measured."""
    submitted: list[float] = []
    """The fractions of the latest submissions, oldest first. The last ``Session.pending`` of them are in flight."""
    counts: dict[CommandSpec, int] | None = None
    """The commands since the session last had all its replies; None if there are none."""
    work_before_ns: int = 0
    """``Session.work_ns`` before these commands."""
    is_full: bool = False
    """Whether further commands have had to wait for them."""
    overdue_commands: int = 0
    """How many of the next commands have already waited behind a part that timed out. They are not divided."""

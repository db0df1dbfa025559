"""Runs a plain SET with a new request id."""

from collections.abc import Callable

from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context

def in_front_of(general: Callable[[Context, Args], Reply]) -> Callable[[Context, Args], Reply]:
    """Return a function for REDAN.ONCE that leaves to ``general`` whatever it does not handle."""

"""The common cases of XREADGROUP and XACK."""

from collections.abc import Callable

from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context

def take_xreadgroup(general: Callable[[Context, Args], Reply], /) -> None:
    """Register the function that handles all other cases of XREADGROUP."""

def take_xack(general: Callable[[Context, Args], Reply], /) -> None:
    """Register the function that handles all other cases of XACK."""

def xreadgroup(ctx: Context, args: Args) -> Reply:
    """Deliver entries to a consumer of a group."""

def xack(ctx: Context, args: Args) -> Reply:
    """Acknowledge entries; return how many were pending."""

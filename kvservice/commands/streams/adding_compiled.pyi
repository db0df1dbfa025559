"""The common cases of XADD."""

from collections.abc import Callable

from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.context import Context

def take_xadd(xadd: Callable[[Context, Args], Reply]) -> None:
    """Register the function that handles all other cases."""

def xadd(ctx: Context, args: Args) -> Reply:
    """Add an entry to a stream, and trim it if that is asked for; return the entry's id."""

"""Commands of a pipeline that are completed when the replies before them have been delivered, such as SUBSCRIBE.

Such a command travels in a call like any other, so the commands after it do not wait for it.

Leaves to the caller: counting it in ``Session.deferred``. dispatch/slicing/long_replies completes it.
"""

from __future__ import annotations

from collections.abc import Callable

from kvservice.dispatch.admission.rules import answered
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args


class Deferred(list[bytes]):
    """The arguments of such a command."""

    __slots__ = ("complete",)

    def __init__(self, args: Args, complete: Callable[[Reply], bool]) -> None:
        super().__init__(args)
        self.complete = complete
        """Takes the reply that the call has got, and answers the client. Returns False to be called again later."""


def answered_instead(args: Args, reply: Reply) -> Args:
    """Return the arguments with which ANSWERED replaces an admitted command. A deferred command stays deferred."""
    return Deferred(answered(reply), args.complete) if type(args) is Deferred else answered(reply)

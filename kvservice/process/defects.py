"""Handles unexpected exceptions that reach the event loop.

Guarantees: each is logged with its traceback. One that passed through the Raft driver stops the node at once: the
sequence of persist, send, apply and answer was interrupted, so the node's next action could be wrong. The node also
stops if the exception left a long entry half applied, or interrupted the code that holds the calls of many clients.
Those clients would otherwise wait for ever, and are disconnected instead.
A connection that ends with a network error is not a bug, and goes to the event loop's default handler.
Leaves to the caller: stopping (process/server). Exceptions in commands never get here; they become error replies.
Reference: asyncio, ``loop.set_exception_handler``, for the keys of a context.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from traceback import walk_tb
from typing import Any, Final

from kvservice.observability.logs import Event, Log

CORE: Final = (
    "replication.",
    "kvservice.dispatch.slicing.long_entries",
    "kvservice.dispatch.router",
    "kvservice.dispatch.forwarding.forwarder",
    "kvservice.dispatch.scripts.scheduler",
)
"""Modules whose calls must not be interrupted."""

log = Log("server")


def watch_loop(loop: asyncio.AbstractEventLoop, on_broken: Callable[[], None]) -> None:
    """Log whatever reaches the loop, and call ``on_broken`` if the node cannot be trusted any more."""

    def handle(_loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error = context.get("exception")
        if isinstance(error, OSError) and "transport" in context:
            loop.default_exception_handler(context)
            return
        is_broken = error is not None and "future" not in context and is_of_core(error)
        # An exception that was never retrieved from a future is only logged: no code was waiting for that result.
        log.error(Event.DEFECT_FOUND, text=context.get("message", ""), error=repr(error), exc_info=error)
        if is_broken:
            on_broken()

    loop.set_exception_handler(handle)


def is_of_core(error: BaseException) -> bool:
    """Return whether an exception passed through a module whose calls must not be interrupted."""
    return any(str(frame.f_globals.get("__name__", "")).startswith(CORE) for frame, _ in walk_tb(error.__traceback__))

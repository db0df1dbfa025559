"""Handles unexpected exceptions that reach the event loop, or that a periodic duty raises (node/duties).

Guarantees: each is logged with its traceback, and leaves no client waiting. The first row that applies decides how:

    it passed through CORE                  the node stops at once, which disconnects all clients
    its session has been ended already      nothing more happens (dispatch/clients/defects)
    it passed through SERVING               the node stops: it is not known whose commands were left unfinished
    a duty outside ANSWERING raised it      nothing more happens: the duty runs again
    it passed through NODE_COMMANDS         the clients that await a node command, such as SAVE, are disconnected

A connection that ends with a network error is not a bug, and goes to the event loop's default handler.
Leaves to the caller: stopping (process/server). Exceptions in commands become error replies (``command_failed``).
Reference: asyncio, ``loop.set_exception_handler``, for the keys of a context.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from traceback import walk_tb
from typing import Any, Final

from kvservice.dispatch.clients.defects import SessionFailedError
from kvservice.observability.logs import Event, Log
from kvservice.protocol.table import CommandSpec
from kvservice.state_machine.machine import Machine

CORE: Final = (
    "replication.",
    "kvservice.dispatch.slicing.long_entries",
    "kvservice.dispatch.router",
    "kvservice.dispatch.forwarding.forwarder",
    "kvservice.dispatch.scripts.scheduler",
    "kvservice.dispatch.holds",
    "kvservice.protocol.collecting_session",
)
"""Modules whose calls must not be interrupted. The Raft driver's next action could be wrong, an entry would stay half
applied, or the calls of other clients would be lost."""
SERVING: Final = (
    "kvservice.dispatch.",
    "kvservice.gateway.front",
    "kvservice.gateway.gate",
    "kvservice.gateway.outbox",
    "kvservice.grpc.call_batches",
    "kvservice.grpc.fast_path",
    "kvservice.shards.keyless",
    "kvservice.shards.relay",
    "kvservice.shards.routing",
    "kvservice.shards.unrouted",
    "kvservice.snapshots.taking",
)
"""Modules whose callbacks carry the commands and replies of clients, including those that come later."""
NODE_COMMANDS: Final = (
    "kvservice.cluster.",
    "kvservice.node.",
    "kvservice.process.rdb_sender",
    "kvservice.process.server",
    "kvservice.process.user_files",
    "kvservice.shards.",
    "kvservice.snapshots.",
)
"""Modules with timers and tasks that finish node commands."""
ANSWERING: Final = ("shard_links",)
"""The duties that finish node commands outside CORE and SERVING. Closing a silent link fails the calls on it."""
LISTENERS: Final = ("kvservice.dispatch.clients.",)
"""Modules that a command calls on one node only, to answer that node's blocked clients and subscribers."""

log = Log("server")


def watch_loop(
    loop: asyncio.AbstractEventLoop, on_broken: Callable[[], None], fail_node_commands: Callable[[], None]
) -> None:
    """Log whatever reaches the loop, and call ``on_broken`` if the node cannot be trusted any more."""

    def handle(_loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error = context.get("exception")
        if isinstance(error, OSError) and "transport" in context:
            loop.default_exception_handler(context)
            return
        # A transport that reports an exception of its protocol also closes the connection.
        has_ended_session = "protocol" in context
        if isinstance(error, SessionFailedError):
            error, has_ended_session = error.__cause__, True
        log.error(Event.DEFECT_FOUND, text=context.get("message", ""), error=repr(error), exc_info=error)
        if error is None:
            return
        duty = context.get("duty")
        finishes_commands = duty in ANSWERING if duty else passed_through(NODE_COMMANDS, error)
        # An exception that was never retrieved from a future has interrupted only the task that raised it.
        if "future" not in context and passed_through(CORE if has_ended_session else CORE + SERVING, error):
            on_broken()
        elif not has_ended_session and finishes_commands and not loop.is_closed():
            # A future reports its exception when it is freed, which can be in the middle of other work, on any thread.
            loop.call_soon_threadsafe(fail_node_commands)

    loop.set_exception_handler(handle)


def command_failed(machine: Machine, spec: CommandSpec, error: BaseException) -> bool:
    """Log the exception of a command, and return whether it has interrupted a write on this node only."""
    log.error(Event.COMMAND_DEFECT, command=spec.name, error=repr(error), exc_info=error)
    # The listener's client would never be answered, and the other nodes have completed the command.
    return machine.context.applying and passed_through(LISTENERS, error)


def passed_through(modules: tuple[str, ...], error: BaseException) -> bool:
    """Return whether an exception passed through a module whose name begins with one of the given ones."""
    frames = walk_tb(error.__traceback__)
    return any(str(frame.f_globals.get("__name__", "")).startswith(modules) for frame, _line in frames)

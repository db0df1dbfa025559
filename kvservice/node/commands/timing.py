"""Times node commands for SLOWLOG and LATENCY. Data commands are timed by the runner.

Guarantees: a command that blocks all clients in Redis (SAVE, DEBUG SLEEP) is timed until its reply, and a late error is
counted. A command that waits for other nodes (WAIT) is timed only while it runs.
"""

from __future__ import annotations

from time import perf_counter_ns
from typing import Any

from kvservice.node.ports import ServerCall
from kvservice.protocol.reply import ErrorReply, Pending, Reply
from kvservice.protocol.table import Args, CommandSpec


def watch(spec: CommandSpec) -> None:
    """Make a node command, or the node commands among its subcommands, record how long they take."""
    for subcommand in spec.subcommands.values():
        watch(subcommand)
    if spec.is_data:
        return
    run: Any = spec.run
    event = "fast-command" if "fast" in spec.flags else "command"

    def watched(call: ServerCall, args: Args) -> Reply | Pending:
        started_ns = perf_counter_ns()

        def note() -> None:
            microseconds = (perf_counter_ns() - started_ns) // 1000
            call.node.stats.slowlog.note(args, microseconds, call.session)
            call.node.stats.latency.note(event, microseconds / 1000)

        def answered(reply: Reply) -> None:
            note()
            if isinstance(reply, ErrorReply):
                call.node.stats.failed(spec, reply.cause)
            late.resolve(reply)

        try:
            reply: Reply | Pending = run(call, args)
        except BaseException:
            note()
            raise
        if not isinstance(reply, Pending) or "blocking" in spec.flags:
            note()
            return reply
        late = Pending(reply.is_timed)
        reply.then(answered)
        return late

    object.__setattr__(spec, "run", watched)

"""Commands about the node in SLOWLOG and LATENCY: each notes how long it took. Those on data are timed by the runner.

Guarantees: a command that holds up everybody in Redis (SAVE, DEBUG SLEEP) has taken the time until its answer, and an
    error that comes so late is counted. One that waits for others (WAIT) has only taken the time that it ran.
"""

from __future__ import annotations

from time import perf_counter_ns
from typing import Any

from kvservice.node.ports import ServerCall
from kvservice.protocol.reply import ErrorReply, Pending, Reply
from kvservice.protocol.table import Args, CommandSpec


def watch(spec: CommandSpec) -> None:
    """Let a row of the server plane note how long its commands take, and those among its subcommands."""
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

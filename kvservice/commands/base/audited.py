"""Wraps the function of a command that declares ``audit``, so that no other command pays for the audit trail.

Guarantees: a data command is reported where its function has run without an error, on whichever route. So one that was
refused, skipped by its transaction or answered from its request id is not. What it calls in turn is not reported.
Leaves to the caller: deciding which node writes the event (node/audit).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import wraps
from typing import Any

from kvservice.errors import RedanError
from kvservice.protocol.reply import ErrorReply, Pending, Reply
from kvservice.protocol.table import Args, CommandSpec, Handler
from kvservice.state_machine.context import Context
from kvservice.state_machine.tables.registry import unaudited


def audited(spec: CommandSpec) -> CommandSpec:
    """Return a spec whose function reports to the audit trail, if it is declared to."""
    if spec.audit is None or spec.audit.only_many_keys:
        return spec
    wrap: Callable[[Handler, CommandSpec], Handler] = (
        _of_script if spec.is_script else _of_write if spec.is_data else _of_node_command
    )
    function = spec.run
    return replace(spec, run=wraps(function)(wrap(function, spec)))


def _of_write(function: Handler, _spec: CommandSpec) -> Handler:
    def run(ctx: Context, args: Args) -> Reply:
        tables, db = ctx.tables, ctx.db.index
        report, tables.on_audited = tables.on_audited, unaudited
        try:
            reply = function(ctx, args)
        finally:
            tables.on_audited = report
        report(args, reply, db, [args])
        return reply

    return run


def _of_script(function: Handler, _spec: CommandSpec) -> Handler:
    """Such a function returns a ``Work`` (commands/scripting/scripts), and its ``settle`` returns the writes."""

    def run(ctx: Context, args: Args) -> Any:
        work: Any = function(ctx, args)
        settle = work.settle

        def settle_and_report(answer: object) -> tuple[Reply, list[Args]]:
            reply, writes = settle(answer)
            if writes:
                ctx.tables.on_audited(args, reply, ctx.db.index, writes)
            return reply, writes

        work.settle = settle_and_report
        return work

    return run


def _of_node_command(function: Callable[[Any, Args], Reply | Pending], spec: CommandSpec) -> Handler:
    def run(call: Any, args: Args) -> Any:
        if not spec.is_audited(args):
            return function(call, args)
        change = call.node.audit.begin_command(call.session, spec, args)
        try:
            reply = function(call, args)
        except Exception as error:
            change.end(error)
            raise

        def end(found: Reply) -> None:
            cause: RedanError | None = found.cause if isinstance(found, ErrorReply) else None
            change.end(cause)

        if not isinstance(reply, Pending):
            end(reply)
            return reply
        # A Pending has only one listener.
        passed_on = Pending()

        def end_and_answer(found: Reply) -> None:
            end(found)
            passed_on.resolve(found)

        reply.then(end_and_answer)
        return passed_on

    return run

"""Runs commands that are about this node or the connection, and those that may wait.

Guarantees: a command whose reply comes later holds back what its session sends behind it.
Leaves to the caller: admission, and running them only when nothing of the session is pending.
"""

from __future__ import annotations

from collections.abc import Callable
from time import perf_counter_ns
from typing import TYPE_CHECKING, cast

from kvservice.dispatch.server_call import ServerCall
from kvservice.errors import RedanError
from kvservice.protocol.reply import ErrorReply, Pending, Reply
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.defects import InternalError

if TYPE_CHECKING:
    from kvservice.dispatch.service import Service


class ServerPlane:
    """That of one node."""

    def __init__(self, service: Service, call_soon: Callable[[Callable[[], None]], object]) -> None:
        self._service = service
        self._call_soon = call_soon

    def serve(self, session: Session, spec: CommandSpec, args: Args, arrived_ns: int) -> bool:
        """Run a command of a session; False if its next ones wait or it ends."""
        service = self._service
        call = ServerCall(service, session)
        reply = service.blocked.wait(session, spec, args) if spec.is_data else self.run(call, spec, args, arrived_ns)
        if isinstance(reply, Pending):
            session.held = True
            session.awaited = reply
            reply.then(lambda late: self._resolved(call, late))
            return False
        return self._answer(call, reply)

    def run(self, call: ServerCall, spec: CommandSpec, args: Args, arrived_ns: int) -> Reply | Pending:
        """Run a command and count it; an error is its reply."""
        started_ns = perf_counter_ns()
        stats = self._service.stats
        reply: Reply | Pending
        try:
            reply = cast("Reply | Pending", spec.run(call, args))
        except RedanError as error:
            stats.failed(spec, error)
            reply = ErrorReply(error)
        except Exception as error:
            self._service.machine.on_defect(spec, error)
            reply = ErrorReply(InternalError(f"internal error in '{spec.name}': {type(error).__name__}"))
        ended_ns = perf_counter_ns()
        stats.executed(spec, 1, ended_ns - started_ns)
        stats.answered(spec, 1, (ended_ns - arrived_ns) // 1000)
        return reply

    def _answer(self, call: ServerCall, reply: Reply) -> bool:
        call.session.deliver([reply])
        if call.ends_session:
            call.session.close(after_replies=True)
            return False
        return True

    def _resolved(self, call: ServerCall, reply: Reply) -> None:
        session = call.session
        session.awaited = None
        if not session.is_closed and self._answer(call, reply):
            self._call_soon(lambda: self._service.release(session))

"""Runs a pipeline with scripts in several entries of the log, because it writes or answers too much for one.

The router must take a call as applied or as not applied, but this one is applied in parts. So the parts run under a
session of their own, one after the other, and the real caller counts the call as pending until the last is answered.

Guarantees: replies come in order, and no part runs twice. When the leadership ends, the remaining commands of this
node's client go to the next leader. Those of another node's client are refused as not applied: giving the call back
would make that node send all of it again.
"""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from kvservice.dispatch.batch import Call
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.router import Router
from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.errors import NoLeader, OutcomeUnknownError
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.session import LEADER_ONLY, REMOTE, RoutedCall, Session
from kvservice.protocol.table import Args


class CallInParts(Session):
    """The session under which the parts of one call run."""

    kind = REMOTE
    """The router calls ``give_back`` of such a session, instead of forwarding a part."""

    def __init__(
        self, status: ReplicaStatus, timers: Timers, runner: Runner, router: Router, call: Call, later: list[Call]
    ) -> None:
        # later: the calls that the same session has queued after this one.
        caller = self.caller = call.session
        super().__init__(caller.id, caller.address, caller.local_address, caller.created_s)
        self.user = caller.user
        self.forbids = caller.forbids
        self.protocol = caller.protocol
        self.due_s = caller.due_s
        self.is_ordered = caller.is_ordered
        self.on_script_reads = caller.on_script_reads
        self.add_pending()
        self._status = status
        self._timers = timers
        self._runner = runner
        self._router = router
        self._term = status.node.term
        self._unanswered = call
        self._later = later

    def sent_as_of(self, call: RoutedCall, /) -> tuple[bytes, int] | None:
        """Return what the log is to say of a part: the same as of the whole call."""
        return self.caller.sent_as_of(call)

    def author_of(self, args: Args | None, /) -> Session:
        """Return the client that has sent a command."""
        return self.caller.author_of(args)

    def deliver(self, replies: list[Reply]) -> None:
        """Take the replies of a part. They are passed on later, because an entry may be half applied now."""
        self._timers.after(0, partial(self._pass_on, replies))

    def give_back(self, call: RoutedCall) -> None:
        """Learn that a part has not run and cannot run on this node."""
        self._timers.after(0, self._hand_over)

    def _pass_on(self, replies: list[Reply]) -> None:
        call = self._unanswered
        count = len(replies)
        caller = call.session
        caller.work_ns += self.take_work_ns()
        if any(type(reply) is ErrorReply and isinstance(reply.cause, OutcomeUnknownError) for reply in replies):
            caller.is_in_doubt = True
        if count == len(call.commands):
            self._runner.answer(call, replies)
            self._pass_on_later()
            return
        self._runner.deliver(caller, call.db, call.specs, call.commands, replies)
        self._unanswered = replace(call, specs=call.specs[count:], commands=call.commands[count:])
        if caller.is_closed or self._has_lost_leadership:
            self._hand_over()
        else:
            self.forbids = caller.forbids
            self.stopped_ns = caller.stopped_ns
            self._router.enqueue_scripts(replace(self._unanswered, session=self))

    def _hand_over(self) -> None:
        """Let the remaining commands run wherever the leader is, or refuse them."""
        call = self._unanswered
        if call.session.kind not in LEADER_ONLY and not call.session.is_closed:
            self._later.insert(0, call)
        else:
            self._runner.answer(call, call.refused(NoLeader()).with_refusals([]))
        self._pass_on_later()

    def _pass_on_later(self) -> None:
        """Queue the session's later calls again. Forwarded ones may run only in the term that they were meant for."""
        caller = self.caller
        for call in self._later:
            if caller.kind in LEADER_ONLY and self._has_lost_leadership:
                self._runner.answer(call, call.refused(NoLeader()).with_refusals([]))
            else:
                caller.remove_pending()
                self._router.enqueue_scripts(call)

    @property
    def _has_lost_leadership(self) -> bool:
        return self._router.is_forwarding or self._status.node.term != self._term

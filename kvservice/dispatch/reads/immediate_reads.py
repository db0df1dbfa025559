"""Runs reads on the applied state, without a ReadIndex round.

Leaves to the caller: deciding that no round is needed (dispatch/dispatcher, dispatch/reads/local_reads).
Reference: Raft thesis, section 6.4 (linearizable reads; a single voter needs no round).
"""

from __future__ import annotations

from msgspec.structs import replace

from kvservice.dispatch.batch import Call
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.router import Router
from kvservice.protocol.reply import Reply


class ImmediateReads:
    """The reads of one node that wait for nothing."""

    def __init__(self, runner: Runner, router: Router) -> None:
        self._runner = runner
        self._router = router

    def run(self, call: Call, now_ms: int = 0) -> int:
        """Run the only call of a session on the applied state; return how many of its reads need no entry first."""
        # A long read answers in a later turn, and so must count as pending before it begins.
        call.session.add_pending()
        if self._runner.begin_long(call, now_ms):
            return 1
        call.session.remove_pending()
        return self.run_short(call, now_ms)

    def run_short(self, call: Call, now_ms: int = 0) -> int:
        """Do the same for a call that is not a long read."""
        replies = self._runner.read_call(call, now_ms)
        answered = len(replies)
        self.finish(call, replies)
        return answered

    def finish(self, call: Call, replies: list[Reply]) -> None:
        """Deliver the replies that reads have got. Reads without one run again after an entry has advanced time."""
        answered = len(replies)
        if answered:
            self._runner.deliver(call.session, call.db, call.specs, call.commands, replies)
        if answered < len(call.commands):
            rest = replace(call, specs=call.specs[answered:], commands=call.commands[answered:])
            self._router.enqueue_for_time(rest)

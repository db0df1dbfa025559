"""Chooses the way of admitted data commands: into the log, into a ReadIndex round, or straight to the applied state.

Guarantees: one write path; no task, future or lock per command.
Leaves to the caller: admission and the order of a session's commands (dispatch/connections).
"""

from __future__ import annotations

from collections.abc import Callable
from time import perf_counter_ns

from kvservice.commands.internal.transactions import uses_leader_watch
from kvservice.dispatch.batch import Call
from kvservice.dispatch.reads.immediate_reads import ImmediateReads
from kvservice.dispatch.reads.local_reads import LocalReads
from kvservice.dispatch.reads.read_modes import ReadModes
from kvservice.dispatch.router import Router
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec, CommandTable
from replication.wiring import unconnected


class Dispatcher:
    """Runs or proposes commands that have been admitted."""

    def __init__(
        self,
        table: CommandTable,
        router: Router,
        read_modes: ReadModes,
        immediate_reads: ImmediateReads,
        local_reads: LocalReads | None,
    ) -> None:
        self._table = table
        self._router = router
        self._read_modes = read_modes
        self._immediate_reads = immediate_reads
        self._local_reads = local_reads
        self.read = (local_reads or router).read
        """Takes a call of reads that the node may not run at once; returns False if the session must be held."""
        self.on_watch_used: Callable[[Session, CommandSpec, bytes], None] = unconnected()
        """Is told of each dispatched command about a watch on the leader, with the name of that watch."""

    def dispatch(
        self,
        session: Session,
        specs: list[CommandSpec],
        commands: list[Args],
        arrived_ns: int,
        payload: bytes = b"",
        *,
        is_alone: bool = False,
    ) -> None:
        """Run or propose admitted data commands as one call. Refused commands stand among them as ``ANSWERED``.

        ``payload`` is the RESP of the writes, if the caller has it. ``is_alone``: the caller holds the session until
        the call is answered, so it may run as a long read, which later calls could overtake.
        """
        if not commands:
            return
        session.last_command = specs[-1].name
        has_one_spec = len(specs) == 1 and (is_alone or not specs[0].may_be_long(commands[0]))
        call = Call(session, session.db, specs, commands, arrived_ns, specs[0] if has_one_spec else None)
        if specs[-1].group == "transactions" and uses_leader_watch(specs[-1], commands[-1]):
            self._dispatch_to_watch(call)
        elif payload:
            self._router.enqueue(call, payload)
        elif (call.spec is None and call.has_scripts) or (call.spec is not None and call.spec.is_script):
            self._router.enqueue_scripts(call)
        elif self._router.has_only_scripts(session):
            # These are scripts that were refused. Their errors must follow the replies to the earlier ones.
            self._router.enqueue_scripts(call)
        elif call.has_writes:
            if self._local_reads is not None:
                self._local_reads.count_fallbacks(call)
            self._router.enqueue(call, encode_commands(call.writes()))
        elif session.pending or not (self._read_modes.skips_round(session) or call.runs_anywhere):
            # The reads must run after the session's earlier calls, or leadership must be confirmed first.
            is_taken = self.read(call)
            assert is_taken, "reads were dispatched that must wait for the session's pending calls"
        else:
            self._immediate_reads.run(call)

    def _dispatch_to_watch(self, call: Call) -> None:
        """Run the only call of a session on the leader, which has its watch. Hot path."""
        router, session, spec = self._router, call.session, call.specs[-1]
        assert not session.pending, "a command about a watch could overtake earlier calls"
        if spec.is_script:
            router.enqueue_scripts(call)
        elif router.is_forwarding:
            router.ask_leader(call)
        elif spec.is_write:
            router.enqueue_watched(call)
        elif self._read_modes.skips_round_on_leader(session) or (spec.inside is None and router.has_applied_commits):
            # WATCH tells the client nothing, so it needs no proof of leadership: only the leader can commit its EXEC.
            self._immediate_reads.run_short(call)
        else:
            router.read(call)
        self.on_watch_used(session, spec, call.commands[-1][1])

    def propose(self, session: Session, commands: list[Args]) -> None:
        """Add writes of the node itself to the open batch without admission, ahead of all that is submitted later.

        They are answered as not applied if this node is not the leader.
        """
        specs = [self._table.spec_for(args) for args in commands]
        call = Call(session, session.db, specs, commands, perf_counter_ns(), None)
        self._router.enqueue(call, encode_commands(commands))

    def runs_here(self, session: Session, spec: CommandSpec) -> bool:
        """Return whether a command would run on this node's keys, as opposed to being forwarded."""
        return not self._router.is_forwarding or (not spec.is_write and self._read_modes.skips_round(session))

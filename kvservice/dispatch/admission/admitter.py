"""Admits single commands: applies admission/rules, then those that depend on the node's current state.

A rule that is added here must also close dispatch/admission/shortcuts for the commands that it can refuse.

Guarantees: a command that is refused here was not applied. Only the leader decides about memory and value sizes.
Leaves to the caller: the order of a session's commands (dispatch/connections).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from kvservice.commands.internal.transactions import Whole
from kvservice.dispatch.admission.entry_sizes import too_long
from kvservice.dispatch.admission.plain_commands import contains
from kvservice.dispatch.admission.plain_port import refusal_on_plain_port
from kvservice.dispatch.admission.replica_redirects import redirect_to_master
from kvservice.dispatch.admission.rules import (
    ANSWERED,
    answered,
    lengths_for,
    missing_database,
    ping_of_subscriber,
    refusal,
)
from kvservice.dispatch.admission.shortcuts import Shortcuts
from kvservice.dispatch.batch import Call
from kvservice.dispatch.clients.deferred import answered_instead
from kvservice.dispatch.clients.monitors import Monitors
from kvservice.dispatch.clients.multi import Transactions
from kvservice.dispatch.clients.subscriber_counts import reply_of_follower
from kvservice.dispatch.clients.watch import ClientWatches
from kvservice.dispatch.execution.divergence import Divergence
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.internal_client import InternalSession
from kvservice.dispatch.limits.growth import needs_length
from kvservice.dispatch.limits.reserved_memory import LARGE_BYTES, NO_GROWTH, ReservedMemory, bytes_of
from kvservice.dispatch.limits.room import Room
from kvservice.dispatch.limits.write_limits import Growth
from kvservice.dispatch.reads.read_modes import ReadModes
from kvservice.dispatch.router import Router
from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.errors import (
    CutOff,
    EarlierCommandFailed,
    OutOfMemory,
    Overloaded,
    RedanError,
    RequestError,
    TransactionAborted,
    WritesStalled,
)
from kvservice.node.this_node import ThisNode
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.session import CONNECTION, REMOTE, Kind, Routing, Session
from kvservice.protocol.table import Args, CommandSpec, leaf, unknown_command
from kvservice.state_machine.defects import InternalError
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.slot_check import refusal_of_slots
from replication.wiring import unconnected

OWN_SIZE_FACTOR: Final = 64
"""The estimate for a small collection includes the objects that exist only while it is built."""


class Admitter:
    """Decides whether each command may run, and replaces a refused one by its error reply."""

    def __init__(
        self,
        machine: Machine,
        this_node: ThisNode,
        status: ReplicaStatus,
        timers: Timers,
        runner: Runner,
        router: Router,
        read_modes: ReadModes,
        shortcuts: Shortcuts,
        room: Room,
        reserved_memory: ReservedMemory,
        divergence: Divergence,
        watches: ClientWatches,
        monitors: Monitors,
        has_other_shards: Callable[[], bool],
    ) -> None:
        self._config = this_node.config
        self._table = this_node.table
        self._machine = machine
        self._stats = this_node.stats
        self._this_node = this_node
        self._timers = timers
        self._runner = runner
        self._router = router
        self._read_modes = read_modes
        self._room = room
        self._reserved_memory = reserved_memory
        self._divergence = divergence
        self.watches = watches
        self._has_other_shards = has_other_shards
        self._status = status
        self.shortcuts = shortcuts
        self.transactions = Transactions(
            this_node.table,
            machine,
            this_node.stats,
            this_node.permissions,
            watches,
            monitors,
            self.refusal_of,
            shortcuts.needs_draft,
        )
        self.refusal_of_redirected: Callable[[CommandSpec, Args], RedanError | None] = unconnected()
        """Returns Moved for a command of the cluster port whose slot is on another shard."""

    def needs_leader(self, session: Session, spec: CommandSpec) -> bool:
        """Return whether a client's command is of no use on a node without a leader."""
        if spec.is_write or spec.is_script or spec.blocking is not None or spec.group == "pubsub":
            return True
        return spec.needs_leader and not self._read_modes.is_stale(session)

    def admit(self, session: Session, args: Args) -> tuple[CommandSpec, Args]:
        """Return the spec and the arguments to run: the command's own, or ``ANSWERED`` if its reply is known now."""
        spec = self._table.find_any(args[0]) if session.is_trusted else self._table.find(args[0])
        error: RedanError | None = None
        if session.is_stopped:
            error = EarlierCommandFailed()
        elif spec is None:
            error = unknown_command(args)
        else:
            if spec.runs_as:
                spec, args = self._table.by_name[spec.runs_as], [spec.runs_as, *args[1:]]
            try:
                # A subcommand is counted, and checked, by its own spec.
                if spec.subcommands and len(args) > 1:
                    container, spec = spec, spec.subcommands.get(args[1].upper())
                    spec = leaf(container, args)
                error = self.refusal_of(session, spec, args)
                if error is None and session.forbids is not None:
                    args = self._this_node.permissions.scoped(session, spec, args)
            except RequestError as refused:
                error = refused
            except Exception as defect:
                assert spec is not None
                error = self._defect(spec, defect)
        # Refused commands go there too: inside MULTI, an error makes the later EXEC fail.
        if session.transaction is not None or session.watch or (spec is not None and spec.group == "transactions"):
            spec, args, error = self.transactions.admit(session, spec, args, error)
        if error is None:
            assert spec is not None
            if spec.may_be_audited and any(self._this_node.audit.audited_in(spec, args)):
                session.sends_audited = True
            if session.is_in_subscriber_mode and spec.name == "ping" and len(args) <= 2:
                reply = ping_of_subscriber(args)
            elif spec.group != "pubsub" or (reply := self._reply_to_pubsub(session, spec, args)) is None:
                return spec, args
            self._stats.ran(spec, 1, 0, 0)
            return ANSWERED, answered(reply)
        self._stats.rejected(spec, error)
        session.note_failure(error)
        if error.closes_connection and session.kind is CONNECTION:
            self._timers.soon(session.close)
        return ANSWERED, answered(ErrorReply(error))

    def _reply_to_pubsub(self, session: Session, spec: CommandSpec, args: Args) -> Reply:
        node = self._status.node
        is_follower = node.leader_id is not None and not node.is_leader
        return reply_of_follower(spec.name, args) if is_follower and session.routing is Routing.REDIRECTED else None

    def refusal_of(self, session: Session, spec: CommandSpec, args: Args) -> RedanError | None:
        """Return why a known command may not run now, or None."""
        status = self._status
        error = refusal(
            self._table, spec, args, session, status.refusal, self._config.key_bytes_max, self._machine.level
        )
        if error is None and spec.group == "pubsub":
            # Redis allows these while it loads. But a diverged node might publish changes that did not happen,
            # and a removed node would publish nothing.
            is_removed = status.refusal is not None and status.refusal.closes_connection
            error = status.refusal if is_removed else self._divergence.refusal
        if error is None and self._machine.shards.owned is not None:
            error = refusal_of_slots(spec, args)
            if error is None and session.routing is Routing.RELAYED:
                error = refusal_on_plain_port(self._machine, session, spec, args)
            if error is None and session.routing is Routing.REDIRECTED:
                error = self.refusal_of_redirected(spec, args)
            elif session.routing is Routing.RELAYED and self._has_other_shards():
                # The owner of the slot admits the command again, and makes the other checks by its own state.
                return error
        if session.is_on_replica and error is None:
            error = redirect_to_master(self._this_node, session, spec, args)
        if error is None and status.is_cut_off and _is_sent_away(session, spec):
            error = CutOff() if self.needs_leader(session, spec) else None
        if error is None and spec.needs_leader:
            error = too_long(spec, args, self._config, is_alone=status.node.is_sole_voter)
        if error is None and session.is_trusted:
            error = missing_database(self._table, spec, args, len(self._machine.databases))
        if session.kind is REMOTE and not spec.is_data and not spec.asked_of_leader:
            # It would act on the leader, and not on the node that the client is connected to.
            error = RequestError(f"'{spec.name}' is a matter of the node that is asked")
        if error is None and status.node.is_stalled and (spec.is_write or spec.is_script):
            error = WritesStalled()
        if error is None and spec.is_write and status.is_log_behind():
            # Writes arrive faster than the log commits them, and reading less has not been enough.
            self._this_node.budget.note_limited()
            error = Overloaded()
        if error is None and spec.is_write and not self._router.is_forwarding:
            # A follower's keys may be out of date. The leader checks a forwarded write when it arrives there.
            error = self._refusal_of_leader(session.db, spec, args, is_queued=session.transaction is not None)
        return error

    def _refusal_of_leader(
        self, db: int, spec: CommandSpec, args: Args, *, is_queued: bool = False
    ) -> RedanError | None:
        """Return why the leader refuses a write, or None: a value would grow too large, or there is no room."""
        try:
            # A queued command runs at EXEC, when the value may have another length.
            if spec.check_growth is not None and not is_queued:
                length = lengths_for(self._machine, self._runner.wall_clock_ms(), db, spec, args)
                spec.check_growth(args, length, self._reserved_memory.string_bytes_max)
            if spec.deny_oom and self._status.is_room_limited:
                return self._room.refusal([args])
        except RequestError as refused:
            return refused
        except Exception as defect:
            return self._defect(spec, defect)
        return None

    def growth_of(self, db: int, spec: CommandSpec, args: Args, *, follows_move: bool = False) -> Growth:
        """Estimate how an admitted command will change the sizes of keys.

        ``follows_move``: an unapplied write of the same client moves or copies data, which this one may extend.
        """
        if not spec.is_write or spec.is_script:
            return NO_GROWTH
        try:
            growth = self._reserved_memory.growth_of(db, spec, args)
            must_wait = follows_move and contains(self._table, spec, args, needs_length)
        except Exception as defect:
            self._defect(spec, defect)
            return NO_GROWTH
        return growth._replace(needs_applied_keys=True) if must_wait else growth

    def refuse_if_too_large(self, spec: CommandSpec, args: Args, growth: Growth) -> tuple[CommandSpec, Args]:
        """Return a write that need not wait for room, or its refusal in its place."""
        admitted = self._reserved_memory
        is_forwarding = self._router.is_forwarding
        # A blocking command reaches the leader as an internal one, so its own node has to judge it.
        if not growth.added_bytes or (is_forwarding and spec.blocking is None):
            return spec, args
        error = admitted.refusal(growth)
        if error is None and not is_forwarding and admitted.is_full and not _is_about_own_size(args, growth):
            # It should have waited for room but could not, being in the middle of a call.
            error = OutOfMemory()
        return (spec, args) if error is None else self._refused(spec, args, error)

    def admit_as_leader(self, call: Call) -> Call:
        """Apply the leader's checks to a call that was admitted while another node was the leader."""
        specs, commands = [*call.specs], [*call.commands]
        for at, (spec, args) in enumerate(zip(call.specs, call.commands, strict=True)):
            if self._status.node.is_stalled and (spec.is_write or spec.is_script):
                specs[at], commands[at] = self._refused(spec, args, WritesStalled())
            elif not spec.is_write:
                continue
            elif (error := self._refusal_of_leader(call.db, spec, args)) is not None:
                specs[at], commands[at] = self._refused(spec, args, error)
            else:
                growth = self.growth_of(call.db, spec, args)
                specs[at], commands[at] = self.refuse_if_too_large(spec, args, growth)
                if specs[at] is not ANSWERED:
                    self._reserved_memory.reserve_command(spec, args, growth)
        if specs == call.specs:
            return call
        return replace(call, specs=specs, commands=commands, spec=specs[0] if len(specs) == 1 else None)

    def _refused(self, spec: CommandSpec, args: Args, error: RedanError) -> tuple[CommandSpec, Args]:
        """Return the error reply that replaces a write which had passed ``admit``."""
        if spec.inside is not None and spec.group == "transactions":
            error = TransactionAborted.because_of(error)
            if type(args) is Whole:
                self.watches.forget(args.watch)
        self._stats.rejected(spec, error)
        return ANSWERED, answered_instead(args, ErrorReply(error))

    def _defect(self, spec: CommandSpec, error: Exception) -> InternalError:
        """Log a bug that occurred before a command ran, and return the error for its client."""
        self._machine.on_defect(spec, error)
        return InternalError.not_applied(spec, error)


def _is_about_own_size(args: Args, growth: Growth) -> bool:
    """Return whether a write adds so little that it may go on wherever a SET would, as a short RESTORE does."""
    return growth.added_bytes < min(LARGE_BYTES, OWN_SIZE_FACTOR * bytes_of([args]))


def _is_sent_away(session: Session, spec: CommandSpec) -> bool:
    """Return whether this node, which is cut off, rejects a command that needs the leader instead of queueing it."""
    if session.kind is Kind.PROXY:
        # A node of another shard has relayed the command, and will switch to another member by itself. Only blocking
        # commands are rejected, because they could wait here for ever.
        return spec.blocking is not None
    # The node's internal commands are not rejected: they put back what was popped for clients that it has disconnected.
    return session.kind is CONNECTION or (
        session.routing is not Routing.LOCAL and not isinstance(session, InternalSession)
    )

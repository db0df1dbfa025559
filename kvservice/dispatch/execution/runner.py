"""Runs calls on the state machine and delivers their replies: reads directly, committed entries through ``apply``.

Guarantees: replies are delivered in the order of the calls. Statistics are updated once per group of commands.
Leaves to the caller: admission (dispatch/admission/rules), the order of a session's calls (dispatch/router) and the
order of the log (replication/node).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from time import perf_counter_ns, time_ns
from typing import Final, Protocol

from msgspec.structs import replace

from kvservice.dispatch.admission.rules import ANSWERED
from kvservice.dispatch.batch import Batch, Call
from kvservice.dispatch.execution.command_batches import CommandBatchRunner
from kvservice.dispatch.execution.command_meter import CommandMeter
from kvservice.dispatch.holds import Holds
from kvservice.dispatch.limits.write_costs import WriteCosts
from kvservice.dispatch.reads.read_modes import ReadModes
from kvservice.dispatch.slicing.jobs import Jobs
from kvservice.dispatch.slicing.long_entries import LongEntries
from kvservice.dispatch.slicing.long_reads import LongReads
from kvservice.dispatch.slicing.long_replies import LongReplies, encode_ahead
from kvservice.dispatch.slicing.scheduler import SliceScheduler
from kvservice.dispatch.slicing.turn_budget import TurnBudget
from kvservice.errors import NoLeader, OutcomeUnknownError, ReplyTooLarge
from kvservice.keyspace.database import TimestampNeeded
from kvservice.keyspace.pausing import pause
from kvservice.node.ports import ServerCall
from kvservice.observability.stats import Stats
from kvservice.protocol.reply import ErrorReply, Pending, Reply
from kvservice.protocol.session import REMOTE, Hold, Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.call_modes import SLICED, TOP_LEVEL, Mode, Specs, Timing
from kvservice.state_machine.machine import Machine
from replication.core.membership import Configuration, encode
from replication.core.messages import COMMANDS, CONFIGURATION, Entry, InstallSnapshot
from replication.errors import ReplicationError
from replication.wiring import unconnected

NOT_COUNTED_BY_LEADER: Final = (NoLeader, OutcomeUnknownError)
"""The errors of forwarding itself, as opposed to those of a command."""


class BatchListener(Protocol):
    """What the runner reports back to the router (dispatch/router), which made the batches."""

    def committed(self, batch: Batch) -> None:
        """Note that the entry of a batch is about to be applied."""

    def applied(self, batch: Batch) -> None:
        """Note that the entry of a batch was applied."""

    def round_ended(self, batch: Batch) -> None:
        """Note that a batch of reads was answered."""

    def refused(self, batch: Batch, error: ReplicationError) -> None:
        """Handle a batch that has failed, or whose outcome is unknown."""

    @property
    def expects_entries(self) -> bool:
        """Whether an entry that is asked for now is likely to be committed."""

    def wait_for_time(self, call: Call) -> None:
        """Attach the remaining reads of a call to the next entry, which advances the log's time."""

    def switch(self, leader: str | None, is_leader: bool, term: int) -> None:
        """Note a new leader or term."""


class Runner:
    """The state machine as the Raft node sees it. It also delivers replies and keeps statistics."""

    def __init__(
        self,
        machine: Machine,
        stats: Stats,
        holds: Holds,
        read_modes: ReadModes,
        call_soon: Callable[[Callable[[], None]], object],
        call_later: Callable[[float, Callable[[], None]], object],
    ) -> None:
        self.machine = machine
        self.stats = stats
        self.meter = CommandMeter(machine, stats)
        self._holds = holds
        self._is_stale = read_modes.is_stale
        self.turn = TurnBudget(call_soon, self._release_for_turn)
        self.scheduler = SliceScheduler(call_later, is_turn_used_up=lambda: self.turn.is_used_up)
        machine.claim_time_to_read = self._claim_time_to_read
        self.jobs = Jobs(self.scheduler)
        self.long_replies = LongReplies(machine, stats, holds, self._count_long, self.scheduler, self.jobs)
        self.long_entries = LongEntries(machine, self.scheduler, self.turn)
        self.applying: object | None = None
        """The batch of the entry that is being applied."""
        self.command_batches = CommandBatchRunner(
            machine, stats, self._read_time_ms, self.meter, self.long_entries, self.turn, self.deliver
        )
        """Runs the command batches of the compiled front end."""
        self.long_reads = LongReads(
            machine, self.answer_long, self._note_use, self.wait_for_time, self.scheduler, self.jobs
        )
        self.touch: Callable[[Call], None] | None = None
        """Called with every call that ran, if the eviction policy tracks key usage."""
        self.write_costs: WriteCosts | None = None
        """Takes the time of each call, while writes are slowed."""
        self.running: Call | None = None
        """The running call, if it is from a client of this node. For reads, reliable only with ``needs_author``."""
        self.needs_author = False
        """Whether client tracking needs to know which client changes a key."""
        self.wall_clock_ms: Callable[[], int] = unconnected(lambda: time_ns() // 1_000_000)
        """The current time for reads; replaced by the log's clock once the log is open (replication/log_time)."""
        self._leader_ms = 0
        """While a follower runs a batch of reads, the leader's time. Otherwise 0."""
        self._router: BatchListener
        self._apply_other: Callable[[Entry], None]
        self.before_entry: list[Callable[[Entry], None]] = []
        """Called before each entry is applied."""
        self.on_answered: list[Callable[[], None]] = []
        """Called when the replies of an entry or a ReadIndex round have been delivered."""
        self.before_admin_command: Callable[[], None] = unconnected()
        """Called before a node command that may list, unblock or close other clients."""
        self.on_configuration: list[Callable[[Configuration], None]] = []
        self.on_restore: list[Callable[[InstallSnapshot], None]] = []
        self.on_write_answered: list[Callable[[Call | None], None]] = []
        self.on_unknown: Callable[[Call], None] = unconnected()
        """Called with a forwarded call that is answered with an unknown outcome."""
        self.intercept: Callable[[Session, int, list[CommandSpec], list[Args], list[Reply]], bool] | None = None
        """With shards, is offered the arguments of ``deliver``, and returns True if it takes them (shards/unrouted)."""

    def subscribe(self, router: BatchListener, apply_other: Callable[[Entry], None]) -> None:
        """Accept the collaborators that are built after the runner, because they need it.

        ``apply_other`` applies and ends an entry that this node did not propose (dispatch/forwarding/outcomes).
        """
        self._router = router
        self._apply_other = apply_other

    @property
    def is_timing_each(self) -> bool:
        """Whether every command must run alone: for a low slow log threshold, or for key miss notifications."""
        return self.meter.times_each or self.machine.context.on_miss is not None

    @property
    def _is_observed(self) -> bool:
        """Whether calls must run separately, for eviction, client tracking or ``is_timing_each``. Hot path."""
        on_miss = self.machine.context.on_miss
        return self.touch is not None or self.needs_author or self.meter.times_each or on_miss is not None

    @property
    def stamp_ms(self) -> int:
        """Timestamp of the last applied entry in ms."""
        return self.machine.clock.stamp_ms

    # -- reading ------------------------------------------------------------------------------------------------------

    def read_call(self, call: Call, now_ms: int = 0) -> list[Reply]:
        """Run a call of reads on the applied state; it stops at a read that has to wait for a log entry.

        ``now_ms`` is the time of the reads, if a read lease decides it.
        """
        self.machine.begin_read(now_ms or self._time_for(call.session))
        call.session.read_at_index = self.machine.finished_index
        # A read without keys, such as PING, may run while an entry has paused in the middle of another call.
        interrupted = self.running
        replies = self._run(call)
        self.running = interrupted
        return replies

    def _claim_time_to_read(self) -> bool:
        """Return whether a read that may be slow runs now. Otherwise it waits for an entry, which can pause."""
        return self.turn.claim_time() or not self._router.expects_entries

    def _release_for_turn(self) -> None:
        """Let held node commands run, oldest first. A session with more of them goes to the end of the queue."""
        for session in [*self._holds.sessions(Hold.TURN)]:
            if self.turn.is_used_up:
                return
            self._holds.release(session, Hold.TURN)

    def _time_for(self, session: Session) -> int:
        """Return the earliest time that a client's reads see; 0 for stale reads, which use the last entry's time."""
        return 0 if self._is_stale(session) else self._read_time_ms()

    def _read_time_ms(self) -> int:
        """Return the time for reads. Only the leader's clock counts, so that a key has one TTL on all nodes."""
        return self._leader_ms or self.wall_clock_ms()

    def read_alike(self, session: Session, spec: CommandSpec, commands: list[Args], arrived_ns: int) -> list[Reply]:
        """Like ``read_call``, without creating a ``Call``, for commands of one name and length. Hot path."""
        count = len(commands)
        if self._is_observed or (count > 1 and not _is_timed_together(session, spec)):
            return self.read_call(Call(session, session.db, [spec] * count, commands, arrived_ns, spec))
        self.machine.begin_read(0 if self._is_stale(session) else self.wall_clock_ms())
        session.read_at_index = self.machine.finished_index
        return self._execute(session.db, spec, commands, (session, arrived_ns, arrived_ns))

    def read(self, batch: object) -> None:
        """Run and answer a batch of reads whose ReadIndex round has ended."""
        assert isinstance(batch, Batch)
        if batch.done is not None:
            # Scripts that wrote nothing have their replies already, and only waited for the round.
            for call, replies in zip(batch.calls, batch.done, strict=True):
                call.session.read_at_index = batch.read_at_index
                self.answer(call, replies)
        else:
            self._leader_ms = batch.stamp_ms
        for call in batch.calls if batch.done is None else ():
            # Anything but a Call is a CommandBatch, which writes its replies to the connections itself.
            if type(call) is not Call:
                self.command_batches.read(call)  # type: ignore[arg-type]
                continue
            session = call.session
            if not session.lane.is_closed and self.begin_long(call):
                continue
            # In a closed lane, an earlier read of the session may wait for an entry. This one must not overtake it.
            replies = [] if session.lane.is_closed else self.read_call(call)
            answered = len(replies)
            if answered == len(call.commands):
                self.answer(call, replies)
                del replies  # if they have got the client evicted, their memory is needed for the next ones
                continue
            # A read met a key whose expiry is not in the log yet, or is long, or the turn's time is used up. The rest
            # runs with the next entry.
            if answered:
                self.deliver(session, call.db, call.specs, call.commands, replies)
                call = replace(call, specs=call.specs[answered:], commands=call.commands[answered:])
            self._router.wait_for_time(call)
        self._leader_ms = 0
        self.answered()
        self._router.round_ended(batch)

    def wait_for_time(self, call: Call) -> None:
        """Let a pending read begin again with the next entry."""
        self._router.wait_for_time(call)

    def begin_long(self, call: Call, now_ms: int = 0) -> bool:
        """Start a pending call in slices if it is a long read; return whether it is one."""
        try:
            is_long = self.long_reads.begin(call, now_ms or self._time_for(call.session))
        except TimestampNeeded:
            self._router.wait_for_time(call)
            return True
        if is_long:
            # Many such reads may each end within their first slice.
            self.turn.claim_time()
        return is_long

    # -- applying -----------------------------------------------------------------------------------------------------

    def apply(self, entry: Entry, batch: object | None) -> bool:
        """Apply a committed entry and answer its clients; return whether that continues in later turns."""
        for listener in self.before_entry:
            listener(entry)
        if isinstance(batch, Batch):
            self._router.committed(batch)
        # The Raft node announces a new configuration right after this call, and goes on with the next entry.
        return self.long_entries.apply(partial(self._apply, entry, batch), entry.kind != CONFIGURATION)

    def _apply(self, entry: Entry, batch: object | None) -> None:
        machine = self.machine
        machine.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        if entry.kind == COMMANDS:
            # Other entries only advance time, start a term or change the members, which is no reason for a snapshot.
            machine.changes += 1
        self.running = None
        # Without a batch, another node or an earlier process proposed the entry, and only its payload is known.
        if batch is None:
            self._apply_other(entry)
            return
        assert isinstance(batch, Batch)
        self.run_batch(batch)
        for forwarded in batch.forwarded:
            machine.replay(forwarded.payload)
        self.end_entry((batch,))

    def run_batch(self, batch: Batch) -> None:
        """Run and answer a batch in its place in the current entry. Hot path."""
        machine = self.machine
        assert not batch.has_run, "a batch is applied twice"
        self.applying = batch
        batch.has_run = True
        calls = batch.checked or batch.calls
        if batch.draft is not None:
            # Scripts have run and have their replies. Only their writes, which make up the entry, are applied.
            self.running = calls[0] if len(calls) == 1 else None
            batch.draft.apply(machine)
            batch.draft = None
            for report in batch.reports:
                report()
        for position, call in enumerate(calls):
            if position:
                pause()
            # A CommandBatch runs here, in its place among the calls, and writes its replies itself.
            if type(call) is not Call:
                self.running = None
                self.command_batches.apply(call)  # type: ignore[arg-type]
                continue
            # A long read that has waited for this entry's timestamp must not delay the entries after it.
            if call.session.lane.is_closed and call.session.pending == 1 and self.long_reads.begin(call, 0):
                continue
            if batch.done is not None:
                replies = batch.done[position]
            else:
                replies = self._run(call) if self.write_costs is None else self._run_timed(call, self.write_costs)
            session = call.session
            # Encoding a huge reply would block the event loop later, whereas here it can pause.
            if self.long_entries.is_long:
                encode_ahead(session, replies)
            session.remove_pending()
            # The client's last write had an unknown outcome, which WAIT cannot vouch for. A new write ends that state.
            if session.is_in_doubt:
                session.is_in_doubt = not call.has_writes
            # An EXEC is delivered with its watch, so that it aborts if a redirection makes it run again.
            self.deliver(session, call.db, call.specs, batch.calls[position].commands, replies)
            del replies  # as in ``read``
        # The rest of the entry may pause. Command batches that have run must not be unfolded then.
        batch.groups = 0
        self.applying = self.running = None

    def end_entry(self, batches: Sequence[Batch]) -> None:
        """End an entry in which batches of this node have run."""
        self.machine.end_entry()
        self.answered()
        for batch in batches:
            # Free the commands now, while the clients read their replies, so that it does not delay their next ones.
            batch.calls.clear()
            self._router.applied(batch)

    def replay(self, entry: Entry) -> None:
        """Apply the payload of an entry after ``Machine.begin_entry``, and end the entry."""
        if entry.kind == COMMANDS:
            self.machine.replay(entry.payload)
        self.machine.end_entry()

    # -- other events of the Raft node --------------------------------------------------------------------------------

    def refused(self, batch: object, error: ReplicationError) -> None:
        """Handle a batch that the Raft node will not run."""
        assert isinstance(batch, Batch)
        self._router.refused(batch, error)

    def on_leadership(self, leader: str | None, is_leader: bool, term: int) -> None:
        """Handle a change of leader."""
        self._router.switch(leader, is_leader, term)

    def configuration_changed(self, configuration: Configuration) -> None:
        """Handle a change of membership."""
        self.machine.configuration = encode(configuration)
        for listener in self.on_configuration:
            listener(configuration)

    def restore(self, snapshot: InstallSnapshot) -> None:
        """Replace the state by the leader's snapshot."""
        for listener in self.on_restore:
            listener(snapshot)

    # -- answering ----------------------------------------------------------------------------------------------------

    def deliver(
        self, session: Session, db: int, specs: list[CommandSpec], commands: list[Args], replies: list[Reply]
    ) -> None:
        """Deliver the replies to the first of some data commands. Hot path.

        ``db`` is their database. A SELECT later in their pipeline may have changed that of the session already.
        """
        if self.intercept is None or not self.intercept(session, db, specs, commands, replies):
            self.long_replies.deliver(session, specs, commands, replies)

    def answer(self, call: Call, replies: list[Reply]) -> None:
        """Answer a call that is counted as pending."""
        assert len(replies) == len(call.commands), "a call must get one reply for each command"
        call.session.remove_pending()
        self.deliver(call.session, call.db, call.specs, call.commands, replies)

    def answer_long(self, call: Call, reply: Reply, spent_ns: int) -> None:
        """Answer a long read, and count it."""
        self.stats.ran(call.specs[0], 1, spent_ns, (perf_counter_ns() - call.arrived_ns) // 1000)
        if spent_ns >= self.meter.watched_ns:
            self.meter.note_slow(call.specs[0], call.commands[0], spent_ns // 1000, call.session)
        self.meter.count_failures()
        self.answer(call, [reply])

    def _count_long(self, spec: CommandSpec, args: Args, spent_ns: int, session: Session) -> None:
        """Add the time spent producing a long reply; its command is counted already."""
        self.stats.ran(spec, 0, spent_ns, 0)
        if spent_ns >= self.meter.watched_ns:
            self.meter.note_slow(spec, args, spent_ns // 1000, session)
        self.meter.count_failures()

    def answer_forwarded(self, call: Call, replies: list[Reply]) -> None:
        """Answer a call that another node ran. That node has counted it."""
        if call.may_change_data:
            self.write_answered(call)
        latency_us = (perf_counter_ns() - call.arrived_ns) // 1000
        if call.spec is not None:
            self.stats.time_forwarded(call.spec, len(replies), latency_us)
        else:
            for spec in call.specs:
                self.stats.time_forwarded(spec, 1, latency_us)
        session = call.session
        was_in_doubt = session.is_in_doubt
        for spec, reply in zip(call.specs, replies, strict=True):
            if type(reply) is ErrorReply:
                if spec is not ANSWERED and isinstance(reply.cause, NOT_COUNTED_BY_LEADER):
                    self.stats.rejected(None, reply.cause)
                if isinstance(reply.cause, OutcomeUnknownError):
                    session.is_in_doubt = True
                    if reply.cause.reason != ReplyTooLarge.reason:
                        self.on_unknown(call)
            elif was_in_doubt and spec.is_write:
                # Only a successful write ends the doubt: one that the leader refused never reached its log.
                session.is_in_doubt = False
        self.answer(call, replies)

    def answered(self) -> None:
        """Tell the listeners that replies have been delivered, so that they are sent. Hot path."""
        for listener in self.on_answered:
            listener()

    def write_answered(self, call: Call | None) -> None:
        """Note that this node answers a write that another node proposed, perhaps from its own state.

        ``call`` is the forwarded call, or None for a batch or a blocked client (cluster/containment).
        """
        for listener in self.on_write_answered:
            listener(call)

    # -- running ------------------------------------------------------------------------------------------------------

    def _run(self, call: Call) -> list[Reply]:
        spec = call.spec
        self.running = call
        self.machine.replies.renew(call.has_writes)
        if len(call.commands) > 1 and (
            spec is None or not _is_timed_together(call.session, spec) or self.meter.times_each
        ):
            replies = self._run_one_by_one(call)
        else:
            timing = (call.session, call.arrived_ns, perf_counter_ns())
            replies = self._execute(call.db, call.specs[0], call.commands, timing)
        if self.touch is not None:
            self.touch(call)
        return replies

    def _run_timed(self, call: Call, costs: WriteCosts) -> list[Reply]:
        started_s = costs.now()
        replies = self._run(call)
        costs.ran(call, costs.now() - started_s)
        return replies

    def _run_one_by_one(self, call: Call) -> list[Reply]:
        """Run a call whose commands differ or may be slow. Only consecutive quick commands are timed together."""
        replies: list[Reply] = []
        specs, commands = call.specs, call.commands
        position = 0
        count = len(commands)
        while position < count:
            spec = specs[position]
            end = position + 1
            if spec is ANSWERED:
                replies.append(commands[position][0])
            else:
                if spec.is_quick and not self.is_timing_each:
                    while end < count and specs[end].is_quick and specs[end] is not ANSWERED:
                        end += 1
                if position and self.machine.context.applying:
                    pause()
                timing = (call.session, call.arrived_ns, perf_counter_ns())
                together = spec if end == position + 1 else specs[position:end]
                replies += self._execute(call.db, together, commands[position:end], timing)
                # A read has to wait for an entry. The commands after it must not overtake it.
                if len(replies) < end:
                    break
            position = end
        return replies

    def _execute(self, db: int, specs: Specs, commands: list[Args], timing: Timing) -> list[Reply]:
        """Run and count data commands of a client. Hot path."""
        machine = self.machine
        machine.context.db = machine.databases[db]
        if isinstance(specs, list):
            mode = TOP_LEVEL
        elif specs.is_quick or machine.context.applying or not specs.needs_leader or self._claim_time_to_read():
            mode = TOP_LEVEL if specs.start is None else SLICED
        else:
            return []
        return machine.call(machine.context, specs, commands, mode, self.meter, timing)

    def run_node_command(self, call: ServerCall, spec: CommandSpec, args: Args, arrived_ns: int) -> Reply | Pending:
        """Run and count a command about this node or the connection."""
        if "admin" in spec.flags:
            self.before_admin_command()
        timing = (call.session, arrived_ns, perf_counter_ns())
        # An EXEC is counted with its data commands (dispatch/clients/multi), and a WAIT by the follower that asks.
        meter = None if spec.name == "exec" or call.session.kind is REMOTE else self.meter
        return self.machine.call(call, spec, [args], Mode.NODE, meter, timing)[0]

    def _note_use(self, call: Call) -> None:
        if self.touch is not None:
            self.touch(call)


def _is_timed_together(session: Session, spec: CommandSpec) -> bool:
    """Return whether several calls of a command run as one. In a batch, a read such as HMGET has few arguments."""
    return spec.is_quick or (session.is_batch and not spec.is_write and "fast" in spec.flags)

"""Runs calls on the machine and answers them: reads at once, committed entries through ``apply``.

Guarantees: what comes in an order is answered in that order; what the calls cost is counted once a group.
Leaves to the caller: admission (dispatch/admission), the order of a session's calls (dispatch/router) and that of the
log (replication/node).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from itertools import chain
from time import perf_counter_ns, time_ns

from kvservice.dispatch.admission import ANSWERED
from kvservice.dispatch.batch import Batch, Call, Found, shared_out
from kvservice.dispatch.command_batches import CommandBatchRunner
from kvservice.dispatch.slicing.long_entries import LongEntries
from kvservice.dispatch.slicing.long_reads import LongReads
from kvservice.dispatch.slicing.long_replies import LongReplies, encode_ahead
from kvservice.errors import OutcomeUnknownError
from kvservice.observability.stats import Stats
from kvservice.protocol.long_reply import LongReply
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.session import NO_LANE, Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.state_machine.machine import Machine
from replication.core.membership import Configuration, encode
from replication.core.messages import Entry, EntryKind, InstallSnapshot
from replication.errors import ReplicationError

ONE_BY_ONE_BELOW_US = 1000
"""Below this slow-log threshold every command is timed alone; else only those that are not quick."""
NEVER_US = 1 << 60


class Runner:
    """The replicated state machine as the node sees it, with measuring and answering."""

    def __init__(
        self,
        machine: Machine,
        stats: Stats,
        release: Callable[[Session], None],
        call_later: Callable[[float, Callable[[], None]], object],
    ) -> None:
        self.machine, self.stats = machine, stats
        self._release = release
        """Told a session that was held until its pending writes were answered."""
        self._slow_us = self.watched_ns = 0
        self._long = LongReplies(machine, self.settle, self._count_long, call_later)
        self.long_entries = LongEntries(machine, call_later)
        self.applying: object | None = None
        """The batch of the entry that is being applied."""
        self.groups = CommandBatchRunner(
            machine, stats, lambda: self.wall_clock_ms(), self._count_failures, self._long, self.long_entries
        )
        """Runs what the front gathered of many callers."""
        self.long_reads = LongReads(machine, self.answer_long, self._note_use, call_later)
        self.touch: Callable[[Call], None] | None = None
        """Told every call that ran, when an eviction policy needs to know what was used."""
        self.running: Call | None = None
        """What changes keys now, where it is of one of this node's callers and ``needs_author``."""
        self.needs_author = False
        """Whether somebody wants to know who changes a key."""
        self.is_stale = False
        """Whether reads at once see the time of the last entry, and so wait for nothing: read_mode = stale."""
        self.wall_clock_ms: Callable[[], int] = lambda: time_ns() // 1_000_000
        """What time it is for reads: the log's time, once there is a log (replication/log_time)."""
        self.wait_for_time: Callable[[Call], None] = _unexpected
        """Lets the rest of a call of reads wait for an entry that moves time."""
        self.on_refused: Callable[[Batch, ReplicationError], None] = _unexpected
        self.on_answered: Callable[[], None] = lambda: None
        """Told when the callers of an entry or a round have their replies."""
        self.on_applied: Callable[[Batch], None] = lambda _batch: None
        self.on_read: Callable[[Batch], None] = lambda _batch: None
        self.on_leader: Callable[[str | None, bool, int], None] = lambda _leader, _is_leader, _term: None
        self.on_configuration: list[Callable[[Configuration], None]] = []
        self.on_restore: Callable[[InstallSnapshot], None] = _unexpected
        self.apply_other: Callable[[Entry], None] = self.replay
        """Does the rest for an entry that this node did not propose (dispatch/forwarding/outcomes)."""
        self.on_write_answered: Callable[[Call | None], None] = lambda _call: None
        """Told when a write that another node proposed is answered here, perhaps from this node's own state: a
        forwarded call, or with None a wait that has ended (cluster/containment)."""
        self.on_skipped: Callable[[], None] = lambda: None
        self.follow: Callable[[Entry], None] | None = None
        """Told every entry that is about to be applied, while somebody keeps a second keyspace (snapshots/reload)."""
        self.watch(10_000, 0)

    def watch(self, slow_us: int, latency_ms: int) -> None:
        """Set from when on a command is slow: for the slow log (negative = never), the latency monitor (0 = never)."""
        self._slow_us = slow_us if slow_us >= 0 else NEVER_US
        self.watched_ns = min(self._slow_us, latency_ms * 1000 or NEVER_US) * 1000

    @property
    def is_timing_each(self) -> bool:
        """Whether every command runs alone: it is timed, or somebody is told which keys it did not find."""
        return self._slow_us < ONE_BY_ONE_BELOW_US or self.machine.context.on_miss is not None

    @property
    def _is_observed(self) -> bool:
        """Whether single commands are watched: timed one by one, or noted for eviction."""
        return self.touch is not None or self.is_timing_each or self.needs_author

    @property
    def stamp_ms(self) -> int:
        """Stamp of the last applied entry in ms."""
        return self.machine.clock.stamp_ms

    # -- reading ------------------------------------------------------------------------------------------------------

    def read_call(self, call: Call) -> list[Reply]:
        """Run a call of reads on the applied state; fewer replies than commands if time has to move first."""
        self.machine.begin_read(self._time_for(call.session))
        return self._run(call)

    def _time_for(self, session: Session) -> int:
        """Return the time that reads of a caller see at least; 0: that of the last entry, which asks for no other."""
        return 0 if (self.is_stale if session.is_stale is None else session.is_stale) else self.wall_clock_ms()

    def read_alike(self, session: Session, spec: CommandSpec, commands: list[Args], arrived_ns: int) -> list[Reply]:
        """Do what ``read`` does for commands of one row and one length; hot."""
        count = len(commands)
        if self._is_observed or (count > 1 and not spec.is_quick):
            return self.read_call(Call(session, session.db, [spec] * count, commands, arrived_ns, spec))
        machine = self.machine
        machine.begin_read(0 if self.is_stale and session.is_stale is None else self.wall_clock_ms())
        if spec.start is None:
            replies = machine.execute_alike(session.db, spec, commands)
        else:
            replies = self._long.execute(session, session.db, spec, commands)
        spent_ns = perf_counter_ns() - arrived_ns
        self.stats.ran(spec, len(replies), spent_ns, spent_ns // 1000)
        if spent_ns >= self.watched_ns:
            self.note_slow(spec, commands[0], spent_ns // count // 1000, session)
        if machine.failures:
            self._count_failures()
        return replies

    def read(self, batch: object) -> None:
        """Run calls of reads whose round has ended, and answer them."""
        assert isinstance(batch, Batch)
        for call in [] if self._answer_together(batch) else batch.calls:
            if type(call) is not Call:
                for held in self.groups.read(call):  # type: ignore[arg-type]
                    self._release(held)
                continue
            session = call.session
            if session.lane != NO_LANE and self.begin_long(call):
                continue
            # Without a lane, an earlier read of the session waits for time, and this one stays behind it.
            replies = self.read_call(call) if session.lane != NO_LANE else []
            answered = len(replies)
            if answered == len(call.commands):
                self.answer(call, replies)
                continue
            if answered:
                session.deliver(replies)
                call = call._replace(specs=call.specs[answered:], commands=call.commands[answered:])
            self.wait_for_time(call)
        self.on_answered()
        self.on_read(batch)

    def read_ahead(self, batch: Batch) -> None:
        """Run reads whose round is under way, if they can run as one; ``read`` answers and counts them.

        Requires ``Node.may_read_ahead``. None of them runs if a caller waits for anything else as well: what it asked
        before must not run after them.
        """
        calls = batch.calls
        if batch.groups or not self._are_one_group(calls):
            return
        for call in calls:
            if call.session.pending != 1:
                return
        # Hits and misses are put back: the reads count when their round has ended, or run a second time if it fails.
        context = self.machine.context
        hits, misses = context.hits, context.misses
        found = self._read_together(calls)
        if found is not None:
            batch.ahead = found._replace(hits=context.hits - hits, misses=context.misses - misses)
            context.hits, context.misses = hits, misses

    def _answer_together(self, batch: Batch) -> bool:
        """Answer reads that have run as one, or can; tell whether it was done. Hot."""
        if batch.groups:
            return False
        calls = batch.calls
        if batch.done is not None:
            for call, replies in zip(calls, batch.done, strict=True):
                self.answer(call, replies)
            return True
        found = batch.ahead
        if found is None:
            if not self._are_one_group(calls) or any(call.session.lane == NO_LANE for call in calls):
                return False
            found = self._read_together(calls)
            if found is None:
                return False
        self._count_together(calls, found)
        answer = self.answer
        for call, replies in zip(calls, found.replies, strict=True):
            answer(call, replies)
        return True

    def _read_together(self, calls: list[Call]) -> Found | None:
        """Run reads of a round that are one group; None, and nothing has happened, if one is not plain. Hot."""
        machine = self.machine
        started_ns = perf_counter_ns()
        machine.begin_read(self.wall_clock_ms())
        commands = list(chain.from_iterable([call.commands for call in calls]))
        replies = machine.read_group(calls[0].db, calls[0].specs[0], commands)
        if replies is None:
            return None
        return Found(shared_out(calls, replies), len(replies), perf_counter_ns() - started_ns)

    def begin_long(self, call: Call) -> bool:
        """Begin a read, counted as pending, that would take long; tell whether it is one."""
        return self.long_reads.begin(call, self._time_for(call.session))

    # -- applying -----------------------------------------------------------------------------------------------------

    def apply(self, entry: Entry, batch: object | None) -> bool:
        """Apply a committed entry and answer those who wait for it; tell whether that goes on in later turns."""
        if self.follow is not None:
            self.follow(entry)
        return self.long_entries.apply(partial(self._apply, entry, batch))

    def _apply(self, entry: Entry, batch: object | None) -> None:
        machine = self.machine
        machine.begin_entry(entry.index, entry.term, entry.stamp_ms, entry.payload)
        if entry.kind == EntryKind.COMMANDS:
            # Any other only moves time, begins a term or names the members: no reason for a snapshot.
            machine.changes += 1
        self.running = None
        if batch is None:
            self.apply_other(entry)
            return
        assert isinstance(batch, Batch)
        self.applying = batch
        released: list[Session] = []
        calls = batch.calls
        if batch.done is not None:
            # They ran on a fork; what they wrote is the entry.
            self.running = calls[0] if len(calls) == 1 else None
            machine.execute_all(batch.written)
        for call, replies in zip(calls, batch.done or self._run_all(batch), strict=True):
            if type(call) is not Call:
                self.running = None
                released += self.groups.apply(call)  # type: ignore[arg-type]
                continue
            session = call.session
            if self.long_entries.is_long:
                encode_ahead(session, replies)
            session.pending -= 1
            if session.is_in_doubt:
                session.is_in_doubt = not call.has_writes
            session.deliver(replies)
            if session.held and not session.pending:
                released.append(session)
        machine.end_entry()
        self.applying = None
        self.on_answered()
        # Hundreds of commands are freed while the callers read their replies, and not when the first of them is back.
        calls.clear()
        self.on_applied(batch)
        for session in released:
            self._release(session)

    def replay(self, entry: Entry) -> None:
        """Do what an entry says that has begun, and end it."""
        if entry.kind == EntryKind.COMMANDS:
            self.machine.replay(entry.payload)
        self.machine.end_entry()

    # -- what else the node has to say --------------------------------------------------------------------------------

    def refused(self, batch: object, error: ReplicationError) -> None:
        """Learn that a batch will not be run."""
        assert isinstance(batch, Batch)
        self.on_refused(batch, error)

    def on_leadership(self, leader: str | None, is_leader: bool, term: int) -> None:
        """Learn who leads."""
        self.on_leader(leader, is_leader, term)

    def configuration_changed(self, configuration: Configuration) -> None:
        """Learn who the members are."""
        self.machine.configuration = encode(configuration)
        for listener in self.on_configuration:
            listener(configuration)

    def restore(self, snapshot: InstallSnapshot) -> None:
        """Let the state be replaced by that of a snapshot."""
        self.on_skipped()
        self.on_restore(snapshot)

    # -- answering ----------------------------------------------------------------------------------------------------

    def answer(self, call: Call, replies: list[Reply]) -> None:
        """Answer a call that is counted as pending."""
        session = call.session
        session.pending -= 1
        session.deliver(replies)
        self.settle(session)

    def answer_long(self, call: Call, reply: Reply, spent_ns: int) -> None:
        """Answer a long read, and count it."""
        self.stats.ran(call.specs[0], 1, spent_ns, (perf_counter_ns() - call.arrived_ns) // 1000)
        if spent_ns >= self.watched_ns:
            self.note_slow(call.specs[0], call.commands[0], spent_ns // 1000, call.session)
        self.answer(call, [reply])

    def _count_long(self, spec: CommandSpec, args: Args, spent_ns: int, session: Session) -> None:
        """Count the slices of a long reply."""
        self.stats.ran(spec, 0, spent_ns, 0)
        if spent_ns >= self.watched_ns:
            self.note_slow(spec, args, spent_ns // 1000, session)
        self._count_failures()

    def answer_forwarded(self, call: Call, replies: list[Reply]) -> None:
        """Answer a call that another node ran, and count it as answered here."""
        if call.has_writes or (call.has_scripts if call.spec is None else call.spec.is_script):
            self.on_write_answered(call)
        latency_us = (perf_counter_ns() - call.arrived_ns) // 1000
        stats = self.stats
        for spec, args in zip(call.specs, call.commands, strict=True):
            for one in spec.inside(args) if spec.inside is not None else ():
                stats.ran_elsewhere(self.machine.table.spec_for(one), 1, latency_us)
        if call.spec is not None:
            if call.spec is not ANSWERED:
                stats.ran_elsewhere(call.spec, len(replies), latency_us)
        else:
            for spec in call.specs:
                if spec is not ANSWERED:
                    stats.ran_elsewhere(spec, 1, latency_us)
        session = call.session
        was_in_doubt = session.is_in_doubt
        for spec, reply in zip(call.specs, replies, strict=True):
            if type(reply) is ErrorReply:
                if spec is not ANSWERED:
                    stats.failed(spec, reply.cause)
                if isinstance(reply.cause, OutcomeUnknownError):
                    session.is_in_doubt = True
            elif type(reply) is LongReply:
                self._long.expect(session, spec, None, reply)
            elif was_in_doubt and spec.is_write:
                # What the leader refused is no write of its log.
                session.is_in_doubt = False
        self.answer(call, replies)

    def settle(self, session: Session) -> None:
        """Let a held session go on if nothing of it is pending."""
        if session.held and not session.pending:
            self._release(session)

    # -- running ------------------------------------------------------------------------------------------------------

    def _run_all(self, batch: Batch) -> Iterable[list[Reply]]:
        """Run the calls of an entry and return the replies of each; all together if they are of one kind. Hot."""
        calls = batch.calls
        if batch.groups:
            return (self._run(call) if type(call) is Call else [] for call in calls)
        if not self._are_one_group(calls) or not (spec := calls[0].specs[0]).is_write:
            return map(self._run, calls)
        started_ns = perf_counter_ns()
        commands = list(chain.from_iterable([call.commands for call in calls]))
        replies = shared_out(calls, self.machine.execute_alike(calls[0].db, spec, commands))
        self._count_together(calls, Found(replies, len(commands), perf_counter_ns() - started_ns))
        if self.machine.failures:
            self._count_failures()
        return replies

    def _count_together(self, calls: list[Call], found: Found) -> None:
        """Count calls that ran as one; hot."""
        _, count, spent_ns, hits, misses = found
        spec = calls[0].specs[0]
        if spent_ns >= self.watched_ns:
            self.note_slow(spec, calls[0].commands[0], spent_ns // count // 1000, calls[0].session)
        now_ns = perf_counter_ns()
        waits = [(len(call.commands), (now_ns - call.arrived_ns) // 1000) for call in calls]
        self.stats.ran_together(spec, count, spent_ns, waits)
        self.machine.context.hits += hits
        self.machine.context.misses += misses

    def _are_one_group(self, calls: list[Call]) -> bool:
        """Tell whether several calls may run as one: they are of one row, one length and one database."""
        if len(calls) < 2 or self._is_observed:
            return False
        _, db, _, commands, _, spec = calls[0]
        if spec is None or spec.run_group is None or not spec.is_quick:
            return False
        length = len(commands[0])
        for _, of_db, _, commands, _, of_spec in calls:
            if of_spec is not spec or of_db != db or len(commands[0]) != length:
                return False
        return True

    def _run(self, call: Call) -> list[Reply]:
        spec = call.spec
        self.running = call
        self.machine.replies.renew()
        count = len(call.commands)
        started_ns = perf_counter_ns()
        if count > 1 and (spec is None or not spec.is_quick or self._slow_us < ONE_BY_ONE_BELOW_US):
            return self._run_one_by_one(call)
        spec = call.specs[0]
        if spec.start is None:
            replies = self.machine.execute_alike(call.db, spec, call.commands)
        else:
            replies = self._long.execute(call.session, call.db, spec, call.commands)
        ended_ns = perf_counter_ns()
        spent_ns = ended_ns - started_ns
        if spec is not ANSWERED:
            self.stats.ran(spec, len(replies), spent_ns, (ended_ns - call.arrived_ns) // 1000)
        if self.machine.called:
            self.stats.ran_inside(self.machine.called, spent_ns, (ended_ns - call.arrived_ns) // 1000)
        if spent_ns >= self.watched_ns:
            self.note_slow(spec, call.commands[0], spent_ns // count // 1000, call.session)
        self._after(call)
        return replies

    def _run_one_by_one(self, call: Call) -> list[Reply]:
        """Run a group whose commands differ, or may be slow, and time those that are not quick alone."""
        stats = self.stats
        machine = self.machine
        replies: list[Reply] = []
        specs, commands = call.specs, call.commands
        position, count = 0, len(commands)
        while position < count:
            spec = specs[position]
            if spec is ANSWERED:
                replies.append(commands[position][0])
                position += 1
                continue
            end = position + 1
            if specs[position].is_quick and not self.is_timing_each:
                while end < count and specs[end].is_quick and specs[end] is not ANSWERED:
                    end += 1
            started_ns = perf_counter_ns()
            if spec.start is not None:
                got = self._long.execute(call.session, call.db, spec, [commands[position]])
            elif end - position == 1:
                got = machine.execute_alike(call.db, spec, [commands[position]])
            else:
                got = machine.execute(call.db, specs[position:end], commands[position:end])
            spent_ns = perf_counter_ns() - started_ns
            replies += got
            share_ns = spent_ns // (end - position)
            latency_us = (started_ns + spent_ns - call.arrived_ns) // 1000
            for at in range(position, position + len(got)):
                stats.ran(specs[at], 1, share_ns, latency_us)
            if machine.called:
                stats.ran_inside(machine.called, spent_ns, latency_us)
            if spent_ns >= self.watched_ns:
                self.note_slow(specs[position], commands[position], share_ns // 1000, call.session)
            if len(got) < end - position:
                break
            position = end
        self._after(call)
        return replies

    def note_slow(self, spec: CommandSpec, args: Args, microseconds: int, session: Session) -> None:
        """Take a command that took long enough for the slow log or the latency monitor."""
        if spec is ANSWERED:
            return
        if microseconds >= self._slow_us:
            # Of a transaction, the words of all commands.
            args = args if spec.inside is None else [b"EXEC", *chain.from_iterable(spec.inside(args))]
            self.stats.slowlog.note(args, microseconds, session)
        self.stats.latency.note("fast-command" if "fast" in spec.flags else "command", microseconds / 1000)

    def _after(self, call: Call) -> None:
        if self.machine.failures:
            self._count_failures()
        self._note_use(call)

    def _note_use(self, call: Call) -> None:
        if self.touch is not None:
            self.touch(call)

    def _count_failures(self) -> None:
        for spec, error in self.machine.failures:
            self.stats.failed(spec, error)
        self.machine.failures.clear()


def _unexpected(*_arguments: object) -> None:
    """Stand in for a listener that is not there yet."""
    raise AssertionError("the runner has no service")

# cython: nonecheck=True, annotation_typing=False
"""Runs the commands of a batch that need Lua, and counts them. dispatch/scripts/runs adds all other commands.

Guarantees: a script that is killed or runs out of memory leaves no write in the draft.
Leaves to the caller: the bounds of a batch, and undoing a command that has raised NoRoom.
"""

from __future__ import annotations

from typing import Final

import cython

from kvservice.commands.scripting.scripts import FailedAfterWrites, Job, Work
from kvservice.dispatch.batch import Call
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.scripts.commands import ScriptCommands
from kvservice.dispatch.scripts.libraries import CalledLibraries
from kvservice.dispatch.scripts.ports import ScriptsHost
from kvservice.dispatch.scripts.refusals import NoRoom, TooMuchAnswered
from kvservice.errors import (
    ReadOnly,
    RedanError,
    forget_frames,
)
from kvservice.keyspace.database import Database
from kvservice.keyspace.pausing import pause
from kvservice.keyspace.slots import NO_SLOT
from kvservice.protocol.auditing import MANY_KEYS
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.reply_size import size_of
from kvservice.protocol.table import Args, CommandSpec
from kvservice.scripting.engine import is_stopped
from kvservice.scripting.task import Task
from kvservice.state_machine.bulk_deletions import bulk_deletions
from kvservice.state_machine.draft import Draft, logged_bytes
from kvservice.state_machine.slot_check import checked_slot

if not cython.compiled:
    from time import perf_counter_ns as now_ns

PREFETCHED: Final = 16
"""For so many scripts at a time, the tables of their first keys are loaded into the processor's cache."""
BULK_BYTES: Final = logged_bytes([b""] * MANY_KEYS)
"""Writes that add no more than this to a draft have too few arguments to delete in bulk."""
RUN: Final = Job.RUN
"""A global is faster to look up than a member of an enum."""


class LuaRuns:
    """The scripts of one node, which run one at a time."""

    def __init__(self, runner: Runner, draft: Draft, host: ScriptsHost) -> None:
        self._machine = runner.machine
        self._stats = runner.stats
        self._meter = runner.meter
        self._runner = runner
        self._shards = runner.machine.shards
        self._draft = draft
        self._host = host
        self.commands = ScriptCommands(draft, runner.machine.table, runner.stats, host)
        self.libraries = CalledLibraries(runner.machine, host)
        self.running: Args | None = None
        """The command whose Lua code is running."""
        self.started_count = 0
        """How many such commands have started so far. FUNCTION LOAD counts again when its library is compiled."""
        self.is_loading = False
        """Whether FUNCTION LOAD is running the top level of its library."""
        self.prepared: Work | None = None
        """The script for which ``commands`` is set up. The scheduler resets it after a pause."""
        self.until_ns = 0
        """No slice ends before this time. The scheduler sets it."""
        self._quick_count = self._quick_ns = 0
        """The scripts of the running call that are not counted yet, and their time."""
        self._replies_bytes_left = 0
        self._undo_writes = self._undo_replies_bytes = 0
        """The number of writes, and ``_replies_bytes_left``, before the client's command that is running."""

    def _run_scripts(
        self,
        call: Call,
        db: int,
        spec: CommandSpec,
        scripts: list[Args],
        replies: list[Reply],
        outer_slot: int | None = None,
    ) -> None:
        """Run commands of one name that need Lua, and append their replies. Raise NoRoom. Hot path.

        Those that neither fail nor are slow are counted together, like the commands of a ``CommandBatch``.
        """
        self._quick_count = self._quick_ns = 0
        try:
            self._run_each(call, db, spec, scripts, replies, outer_slot)
        finally:
            if self._quick_count:
                call.session.work_ns += self._quick_ns
                self._stats.ran(spec, self._quick_count, self._quick_ns, (now_ns() - call.arrived_ns) // 1000)

    def _run_each(  # noqa: C901 - the loop around each script
        self, call: Call, db: int, spec: CommandSpec, scripts: list[Args], replies: list[Reply], outer_slot: int | None
    ) -> None:
        """Run the scripts. Each is looked up, and its flags are checked, only the first time."""
        draft = self._draft
        commands = self.commands
        run_lua, call_from_lua = self._host.run_lua, commands.call
        context, database = draft.context, draft.context.databases[db]
        watched_ns = self._meter.watched_ns
        has_shards = self._shards.owned is not None
        seed = self._machine.index << 20
        known: dict[tuple[bytes, bytes], Work] = {}
        work, previous = None, scripts[0]
        ended_ns = now_ns()
        for at in range(len(scripts)):
            args = scripts[at]
            if at % PREFETCHED == 0 and at + 1 < len(scripts):
                _prefetch(database, scripts[at : at + PREFETCHED])
            written, written_bytes, selected = len(draft.writes), draft.size_bytes, draft.selected
            if at:
                if ended_ns >= self.until_ns:
                    pause()
                    ended_ns = now_ns()
                self._undo_writes, self._undo_replies_bytes = written, self._replies_bytes_left
            slot = self._slot_of(spec, args, outer_slot) if has_shards else None
            if slot is not None and isinstance(slot, ErrorReply):
                replies.append(slot)
                continue
            # The previous script may have selected another database.
            context.db = database
            commands.has_written = False
            commands.last_error = None
            try:
                # Comparing the source of an EVAL costs less than hashing it.
                if work is None or args[1] != previous[1] or args[2] != previous[2]:
                    work = known.get((args[1], args[2]))
                previous = args
                if work is None or len(args) < 3 + work.key_count:
                    work = known[args[1], args[2]] = self._work_of(call, spec, args)
                self.running = args
                self.started_count += 1
                if work.job is RUN:
                    if work is not self.prepared or has_shards:
                        commands.begin_script(call.session, work, slot)
                        self.prepared = work
                    end = 3 + work.key_count
                    its_seed = seed + self.started_count % (1 << 20)
                    words = args if isinstance(args, list) else list(args)
                    task = Task(work.source, work.function, words[3:end], words[end:], 0, its_seed)
                    reply = run_lua(task, call_from_lua)
                    if type(reply) is ErrorReply:
                        reply = self._failed(reply, written)
                    if draft.size_bytes - written_bytes > BULK_BYTES:
                        self._report_deletions(written, selected)
                else:
                    reply = self._examine(work)
                if work.settle is not None:
                    # It changes which scripts and functions there are.
                    known.clear()
                    settle, sources, work = work.settle, work.libraries, None
                    reply, writes = settle(reply)
                    self._defer(writes)
                    if writes and sources:
                        self._host.engine.end_libraries(sources)
            except RedanError as error:
                forget_frames(error)
                reply = ErrorReply(error)
            finally:
                self.running = None
                self.is_loading = False
            replies.append(self._within_bound(reply))
            started_ns, ended_ns = ended_ns, now_ns()
            if ended_ns - started_ns >= watched_ns or type(reply) is ErrorReply:
                self._count(call, spec, args, reply, started_ns)
            else:
                self._quick_count += 1
                self._quick_ns += ended_ns - started_ns

    def _work_of(self, call: Call, spec: CommandSpec, args: Args) -> Work:
        """Find the script or function of a command, and check its flags. Raise RedanError."""
        self._draft.catch_up()
        if self._draft.is_refused(spec):
            raise ReadOnly
        work: Work | ErrorReply = self._draft.read(spec, args)  # type: ignore[assignment]  # see CommandSpec.is_script
        if isinstance(work, ErrorReply):
            raise work.cause
        if work.flags is not None:
            self._host.check_flags(work, is_short_of_memory=self.commands.is_short_of_memory)
            if work.function:
                self.libraries.note_caller(work.source, call)
        return work

    def _failed(self, reply: ErrorReply, written: int) -> ErrorReply:
        """Undo a script that was stopped, and return its error. ``written``: the number of writes before it."""
        if is_stopped(reply):
            self._draft.rewind(written)
        elif self.commands.has_written:
            return ErrorReply(FailedAfterWrites.of(reply.cause))
        return reply

    def _report_deletions(self, written: int, selected: Database) -> None:
        """Tell the audit trail of deletions in bulk after the first ``written`` writes, which end in ``selected``."""
        draft = self._draft
        for deletion in bulk_deletions(draft.writes[written:], selected.index):
            draft.context.tables.on_audited(deletion.as_one, None, deletion.db, [deletion.first])

    def _count(self, call: Call, spec: CommandSpec, args: Args, reply: Reply, started_ns: int) -> None:
        """Add a command that has run to the statistics and the slow log. Hot path."""
        ended_ns = now_ns()
        spent_ns = ended_ns - started_ns
        call.session.work_ns += spent_ns
        self._stats.ran(spec, 1, spent_ns, (ended_ns - call.arrived_ns) // 1000)
        if spent_ns >= self._meter.watched_ns:
            self._meter.note_slow(spec, args, spent_ns // 1000, call.session.author_of(args))
        if type(reply) is ErrorReply:
            self._count_failure(spec, reply.cause)

    def _count_failure(self, spec: CommandSpec, error: RedanError) -> None:
        """Count a failed script. An error that it passes on from a command is in the error statistics already."""
        passed_on = self.commands.last_error
        if passed_on is not None and error.text.startswith(passed_on.cause.text):
            self._stats.of(spec).failed += 1
        else:
            self._stats.failed(spec, error)

    def _within_bound(self, reply: Reply) -> Reply:
        self._replies_bytes_left -= size_of(reply)
        if self._replies_bytes_left < 0:
            raise NoRoom(TooMuchAnswered())
        return reply

    def _slot_of(self, spec: CommandSpec, args: Args, outer: int | None) -> int | ErrorReply:
        """With shards, return the slot of a command or of the one around it, or why this shard refuses the command."""
        # The log would refuse these writes too, but only after the client has been told that they were done.
        try:
            slot = checked_slot(self._shards, spec, args, self._machine.tables.level)
        except RedanError as error:
            self._stats.rejected(spec, error)
            return ErrorReply(error)
        return max(slot, NO_SLOT if outer is None else outer)

    def _defer(self, writes: list[Args]) -> None:
        for args in writes:
            self._draft.defer(args)
        self.commands.check_written()

    def _examine(self, work: Work) -> Reply:
        """Compile a script, or load libraries; return what ``Work.settle`` takes."""
        engine = self._host.engine
        try:
            if work.job is Job.COMPILE:
                engine.check(work.source)
                return None
            if work.job is Job.LOAD:
                # The time limit does not apply to compiling.
                engine.check(work.libraries[0], is_library=True)
                self.started_count += 1
                self.is_loading = True
            libraries = [engine.load_library(source, is_strict=self.is_loading) for source in work.libraries]
        except RedanError as error:
            return ErrorReply(error)
        return libraries  # type: ignore[return-value]  # not a reply yet


def _prefetch(database: Database, scripts: list[Args]) -> None:
    """Overlap the cache misses of several scripts. An argument that is no key is short, or else skipped."""
    database.prefetch([args[3] for args in scripts if len(args) > 3 and len(args[3]) < 256], 0, 1)

"""The replicated state machine: the databases and tables, and the one place that runs commands on them.

Guarantees: the same entries give the same state and the same replies on every node. A failing command changes nothing
and does not stop the commands after it. While a snapshot is being taken, a slot is saved before a command changes it.
Leaves to the caller: delivering replies, and reading clocks.
Reference: Raft thesis, section 3.8 (state machines).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from itertools import repeat
from typing import Any, Final

from kvservice.documents.spelling import SpellingError
from kvservice.errors import NoMemoryForReply, RedanError, RequestError
from kvservice.keyspace.database import Clock, Database, TimestampNeeded, TooFewDatabases
from kvservice.keyspace.listeners import NO_CHANGES, KeyWatches, Savers, SlotSaver, Watchers
from kvservice.keyspace.memory import MemoryMeter
from kvservice.keyspace.pausing import each, paced, pause, pieces
from kvservice.protocol.auditing import MANY_KEYS
from kvservice.protocol.long_reply import LongReply, RepliesInside, of_transaction
from kvservice.protocol.origins import end_of_origin_header
from kvservice.protocol.payload import groups_of, logged_database
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.protocol.reply_size import SHARED_BYTES_MIN, size_of
from kvservice.protocol.table import Args, CommandSpec, CommandTable, are_alike, leaf
from kvservice.state_machine.behaviour_levels import DEFECT_SAYS_PARTLY_APPLIED, MISSING_DATABASE_STOPS_NODE
from kvservice.state_machine.bulk_deletions import bulk_deletions
from kvservice.state_machine.call_modes import DRAFT, NESTED, SLICED, TOP_LEVEL, WALK, Meter, Mode, Specs, Timing
from kvservice.state_machine.context import Context, RandomSource
from kvservice.state_machine.defects import InternalError, PartlyApplied
from kvservice.state_machine.digest import ChainState, StateDigests
from kvservice.state_machine.fast_path import Replayer
from kvservice.state_machine.large_replies import discard
from kvservice.state_machine.read_only import check_read_only
from kvservice.state_machine.ready_keys import ReadyKeys
from kvservice.state_machine.reply_budget import DROPPED, NO_CLIENT, NOT_RUN, SHORT_TYPES
from kvservice.state_machine.same_keys import have_same
from kvservice.state_machine.slot_check import checked_slot
from kvservice.state_machine.snapshot import SnapshotLoader, SnapshotWalk
from kvservice.state_machine.speculation import Speculations
from kvservice.state_machine.tables.held_replies import HeldReplies
from kvservice.state_machine.tables.imports import ImportTable
from kvservice.state_machine.tables.notifications import Notifications
from kvservice.state_machine.tables.registry import StateTables
from kvservice.state_machine.tables.shards import ShardTable
from kvservice.state_machine.tables.versions import VersionTable
from kvservice.state_machine.tables.watched_keys import WatchTable
from replication.feature_level import OLDEST_LEVEL
from replication.wiring import unconnected

UNCHECKED: Final = (Mode.NODE, Mode.DELEGATED)
"""The modes in which the caller has checked the slot, or the command uses no key."""
FEW_COMMANDS: Final = 10
"""For more commands of a transaction, it pays to add up those of one name before they enter the statistics."""


class Machine:
    """The replicated state of one node."""

    def __init__(self, table: CommandTable, databases: int, random_source_for: Callable[[int], RandomSource]) -> None:
        self.table = table
        self.clock = Clock()
        self.databases = [Database(index, self.clock) for index in range(databases)]
        self.memory = MemoryMeter(self.databases)
        self._random_source_for = random_source_for
        self.context = Context(self.clock, self.databases, random_source_for)
        self.context.call = self._call_nested
        self.context.delegate = partial(self.delegate, self.context)
        self.context.call_all = self._call_all
        self.context.start_all = self._start_all
        self.context.call_alike = partial(self.call, self.context, mode=NESTED)
        self.request_ids = self.context.request_ids
        self.replies = self.context.replies
        self.tables = self.context.tables
        self.shards = self.tables.of(ShardTable)
        self.imports = self.tables.of(ImportTable)
        self.imports.on_change = self._follow_import
        self._watches = self.tables.of(WatchTable)
        self.leader_watches = self.context.leader_watches
        self.leader_watches.on_use = self._join_savers
        self._versions = self.tables.of(VersionTable)
        self._held_replies = self.tables.of(HeldReplies)
        self.notifications = Notifications(self.context)
        self._watches.on_use = self._versions.on_use = self.notifications.table.on_use = self._join_savers
        self.digests = StateDigests(self.databases, self.request_ids, self.tables, table.find_any)
        self.failures: list[tuple[CommandSpec, RedanError]] = []
        """Failed commands that are not counted in the statistics yet; whoever counts them clears the list."""
        self.ready_keys = ReadyKeys(self.context, table, self.digests, self.failures, lambda: self.term)
        self._followers: list[KeyWatches[Database]] = []
        """Node-local listeners for key changes."""
        self.on_replaced: Callable[[], None] = unconnected()
        """Called after a snapshot has replaced the keys, which listeners are not notified of key by key."""
        self._readers: list[SlotSaver] = []
        """Long reads in progress."""
        self.speculations = Speculations(partial(self.follow, is_on=False))
        self.is_paused = False
        """Whether the entry at ``index`` is half applied (dispatch/slicing/long_entries)."""
        self.slice_until_ns = 1 << 62
        """When the entry that is being applied should pause. Compiled code calls ``pause`` only from then on."""
        self._after_entry: list[Callable[[], None]] = []
        self.index = 0
        """Index of the last applied entry."""
        self.term = 0
        """Term of the last applied entry."""
        self.reported_level = OLDEST_LEVEL
        """The feature level that other members have reported; this node may not have applied that entry yet."""
        self.changes = 0
        """Entries with writes applied so far; the caller of ``begin_entry`` counts them."""
        self.write_ns = 0
        """The time that this process has spent running writes, which is about what replaying them would take.

        dispatch adds that of entries, and of the writes that run ahead of their entry: speculatively, or in scripts.
        """
        self.configuration = b""
        """Members as of the last applied entry, encoded (replication/core/membership); empty before any is known."""
        self._payload = b""
        """Payload of the entry that is being applied."""
        self._saver: SlotSaver | None = None
        """What the databases call before a change, while no entry is paused."""
        self._snapshot: SlotSaver | None = None
        self._digesting: SnapshotWalk | None = None
        self.called: list[tuple[CommandSpec, int]] = []
        """Likewise the commands that ran inside EXEC or TXN, with the number of calls."""
        self.on_defect: Callable[[CommandSpec, BaseException], None] = unconnected()
        self.claim_time_to_read: Callable[[], bool] = unconnected(lambda: True)
        """Returns whether a read-only transaction outside the log has time for another command that may be slow."""
        self._replayer = Replayer(self, self._replay_mixed)

    @property
    def level(self) -> int:
        """The cluster's feature level (replication/feature_level). Commands of a higher level are refused."""
        level = self.tables.feature_level.value
        return level if level > self.reported_level else self.reported_level

    @property
    def key_changes(self) -> int:
        """Changes of keys so far, as Redis counts them."""
        return sum(database.changes for database in self.databases)

    @property
    def payload(self) -> bytes:
        """The payload of the entry that is being applied."""
        return self._payload

    @property
    def finished_index(self) -> int:
        """The index of the last entry that has been applied to its end."""
        return self.index - (self.context.applying or self.is_paused)

    def begin_entry(self, index: int, term: int, stamp_ms: int, payload: bytes) -> None:
        """Advance the clock and the log position to an entry that is about to be applied."""
        clock = self.clock
        if stamp_ms > clock.stamp_ms:
            clock.stamp_ms = stamp_ms
        clock.now_ms = clock.stamp_ms
        self.context.begin_entry(index)
        self.replies.renew()
        self.ready_keys.begin_entry(clock.stamp_ms)
        if clock.stamp_ms >= self._versions.due_ms:
            self._versions.forget_old(clock.stamp_ms)
        if clock.stamp_ms >= self._held_replies.due_ms:
            self._held_replies.release(clock.stamp_ms)
        self.index = index
        self.term = term
        self._payload = payload

    def end_entry(self) -> None:
        """Finish the entry and add it to the digest. Until the next entry begins, only reads run."""
        self.ready_keys.end_entry()
        self.context.applying = False
        self.digests.add(self.index, self.term, self.clock.stamp_ms, self._payload)

    @property
    def snapshot(self) -> SlotSaver | None:
        """The walk of the snapshot that is being taken."""
        return self._snapshot

    @snapshot.setter
    def snapshot(self, walk: SlotSaver | None) -> None:
        self._snapshot = walk
        self._join_savers()

    @property
    def digesting(self) -> SnapshotWalk | None:
        """The walk of the DEBUG DIGEST in progress; set it to None when the walk has ended."""
        return self._digesting

    @digesting.setter
    def digesting(self, walk: SnapshotWalk | None) -> None:
        self._digesting = walk
        self._join_savers()

    def _join_savers(self) -> None:
        """Give each database the current listeners, or None, so that a write without listeners costs one check."""
        self.notifications.follow()
        notifications = self.notifications if self.notifications.table.is_needed else None
        # Databases send keyspace notifications only on the code path for watched keys, so they need a watcher too.
        watchers = ([self._watches] if self._watches.is_needed or notifications is not None else []) + self._followers
        if self._versions.is_needed:
            watchers.append(self._versions)
        if self.leader_watches.is_needed:
            watchers.append(self.leader_watches)
        watches = None if not watchers else watchers[0] if len(watchers) == 1 else Watchers(*watchers)
        savers = [each for each in (self._snapshot, self._digesting, watches, *self._readers) if each is not None]
        self._saver = Savers(*savers) if len(savers) > 1 else savers[0] if savers else None
        for database in self.databases:
            database.saver = NO_CHANGES if self.is_paused else self._saver
            database.watches, database.notifications = watches, notifications

    def _follow_import(self) -> None:
        self.clock.holds_expiry = self.imports.running is not None

    def set_paused(self, is_paused: bool) -> None:
        """Mark the current entry as half applied, or as running again. In between, any change of a key is a bug."""
        self.is_paused, self.context.applying = is_paused, not is_paused
        for database in self.databases:
            database.saver = NO_CHANGES if is_paused else self._saver

    def between_entries(self, act: Callable[[], None]) -> None:
        """Call ``act`` now, or if an entry is paused, once when that has ended and before the next one begins.

        Polling ``is_paused`` is no substitute: under a load of long writes, nearly every turn finds an entry paused.
        """
        if not self.is_paused:
            act()
        elif act not in self._after_entry:
            self._after_entry.append(act)

    def run_postponed(self) -> None:
        """Call what ``between_entries`` has postponed during the entry that has just ended."""
        while self._after_entry:
            self._after_entry.pop(0)()

    def follow(self, watcher: KeyWatches[Database], *, is_on: bool) -> None:
        """Add or remove a node-local listener for key changes."""
        if is_on != (watcher in self._followers):
            self._followers = [each for each in self._followers if each is not watcher]
            if is_on:
                self._followers.append(watcher)
            self._join_savers()

    def add_reader(self, reader: SlotSaver) -> None:
        """Register a long read, which is then called before a key changes."""
        self._readers.append(reader)
        self._join_savers()

    @property
    def has_readers(self) -> bool:
        """Whether long reads are in progress."""
        return bool(self._readers)

    def remove_reader(self, reader: SlotSaver) -> None:
        """Unregister a long read."""
        self._readers.remove(reader)
        self._join_savers()

    def begin_digest(self) -> SnapshotWalk:
        """Begin a walk over the keys as they are now, for their digest."""
        self.digesting = walk = SnapshotWalk(self.databases)
        return walk

    def begin_walk(self) -> SnapshotWalk:
        """Begin a snapshot of the state as it is now; set ``snapshot`` to None when it has ended."""
        tables = self.tables
        walk = SnapshotWalk(
            self.databases, self.request_ids.answers(), self.digests.state(), tables.records(), tables.level
        )
        self.snapshot = walk
        return walk

    def loader(self) -> SnapshotLoader:
        """Return a loader that reads a snapshot into this machine, which must be empty. Call ``stand_at`` after it."""
        return SnapshotLoader(self.databases, self.request_ids, self.tables)

    def stand_at(self, index: int, term: int, stamp_ms: int, chain: ChainState | None) -> None:
        """Resume at the log position of a loaded snapshot; ``chain`` is the digest state stored in the snapshot."""
        self._go_on_from(self.tables, index, term, stamp_ms, chain)

    def _go_on_from(self, tables: StateTables, index: int, term: int, stamp_ms: int, chain: ChainState | None) -> None:
        # Taking tables, even our own, calls their listeners, which rebuild derived state, such as whether databases
        # report changes to WATCH and to blocked clients. Without that, the next entry would have another effect here
        # than on a node that kept running.
        self.tables.take(tables)
        self.index = self.context.index = index
        self.term = term
        self.clock.stamp_ms = self.clock.now_ms = stamp_ms
        self.digests.stand_at(stamp_ms, chain)
        self.notifications.history.restart(index)

    def replace_by(self, fresh: Machine) -> None:
        """Take over the state of ``fresh``, into which a snapshot was loaded; the old state is freed lazily.

        A walk in progress continues on the old state.
        """
        for ours, theirs in zip(self.databases, fresh.databases, strict=True):
            access = ours.access
            ours.clear()
            ours.swap(theirs)
            ours.access = access
        self.request_ids.take(fresh.request_ids)
        self._go_on_from(fresh.tables, fresh.index, fresh.term, fresh.clock.stamp_ms, fresh.digests.state())
        self.configuration = fresh.configuration
        self.leader_watches.forget_others(b"", b"")
        self.on_replaced()

    def is_equal(self, other: Machine) -> bool:
        """Return whether both machines are at the same entry with the same digests. Keys are not compared."""
        ours, theirs = self.digests.state(), other.digests.state()
        has_same_keys = self.index == other.index and ours == theirs
        return (
            has_same_keys
            and self.request_ids.digest == other.request_ids.digest
            and self.tables.digest == other.tables.digest
        )

    def has_same_keys(self, other: Machine, first: int, end: int) -> bool:
        """Return whether the live keys of a span of places have the same values, encodings and expiry times in both."""
        pairs = zip(self.databases, other.databases, strict=True)
        return all(have_same(ours, theirs, first, end, self.clock.expired_ms) for ours, theirs in pairs)

    def adopt(self, copy: Machine) -> None:
        """Replace our keys by those of a machine with the same state (DEBUG RELOAD); ours are freed lazily.

        The LRU and LFU data stays. A walk in progress continues on the old tables, which no longer change.
        """
        for ours, theirs in zip(self.databases, copy.databases, strict=True):
            access, ours.access = ours.access, None
            ours.clear()
            ours.swap(theirs)
            ours.access = access

    def begin_read(self, wall_clock_ms: int) -> None:
        """Set the time that reads see to ``wall_clock_ms``, or to the last entry's timestamp if that is later."""
        clock = self.clock
        clock.now_ms = wall_clock_ms if wall_clock_ms > clock.stamp_ms else clock.stamp_ms
        self.replies.renew()

    # -- running commands ---------------------------------------------------------------------------------------------

    def call(  # noqa: C901 - splitting it would add a function call per command
        self,
        context: Any,
        specs: Specs,
        commands: list[Args],
        mode: Mode,
        meter: Meter | None = None,
        timing: Timing | None = None,
    ) -> list[Reply]:
        """Run commands in order and return their replies. Hot path.

        Only ``_call_nested``, ``SpecTable.call`` and, for scripts, ``Draft._run`` call a command's function too.
        ``context`` is the first argument of the functions. With a ``meter``, the commands are counted and timed.
        Fewer replies than commands mean that the next command has to run with a log entry (``TimestampNeeded``).
        """
        waits, budget = self.ready_keys.waits, self.replies
        each_spec = each(specs) if isinstance(specs, list) else repeat(specs)
        replies: list[Reply] = []
        # The digest covers only the replies of writes, because a read runs on one node.
        written: list[Reply] = []
        is_top_level = mode is TOP_LEVEL or mode is SLICED
        speculations = self.speculations if mode is TOP_LEVEL or mode is NESTED else None
        shards, imports = self.shards, self.imports
        for spec, args in zip(each_spec, commands, strict=False):
            is_read = is_top_level and not spec.is_write
            # Without room for replies, reads are refused. Writes are in the log and must run.
            if is_read and budget.left < 0 and spec.needs_leader and not budget.extend():
                replies.append(NOT_RUN)
                continue
            # A caller with a meter pauses before it starts the clock.
            if meter is None and is_top_level and not spec.is_quick and context.applying:
                pause()
            function: Any = spec.start if mode is SLICED else spec.begin if mode is WALK else spec.run
            if is_read:
                budget.may_refuse = not budget.is_replicated
            try:
                # Any command may have changed the table. A wrapper is checked as a whole before it runs anything.
                if shards.owned is not None and mode not in UNCHECKED:
                    checked_slot(shards, spec, args, self.tables.level)
                if imports.is_read_only and imports.refuses_writes:
                    check_read_only(self.table, self._watches, spec, args)
                # A long write may have run speculatively before it was proposed.
                if speculations and (result := speculations.commit(spec, context, args)):
                    [reply] = result
                    if spec.is_audited(args) and type(reply) is not ErrorReply:
                        self.tables.on_audited(args, reply, context.db.index, [args])
                else:
                    reply = function(context, args)
            except Exception as error:
                if is_top_level and isinstance(error, TimestampNeeded):
                    break
                reply = self.error_reply(spec, error, mode, meter)
            finally:
                if is_read:
                    budget.may_refuse = False
            # The commands inside EXEC or TXN have passed through here already, so the outer reply is skipped.
            if is_top_level and spec.inside is None:
                if type(reply) in SHORT_TYPES:
                    if spec.is_write:
                        written.append(reply)
                elif type(reply) is bytes and not spec.is_write and (size := size_of(reply)) < SHARED_BYTES_MIN:
                    budget.left -= size
                # A LongReply is charged to the client piece by piece, as it is produced.
                elif mode is TOP_LEVEL or type(reply) is not LongReply:
                    reply = self._within_budget(spec, args, reply)
            replies.append(reply)
            if waits.ready and (mode is TOP_LEVEL or (mode is SLICED and spec.is_write)):
                self.ready_keys.serve()
        if written:
            self.digests.answered(written)
        if meter is not None and timing is not None:
            meter.record(specs, commands, len(replies), timing)
        return replies

    def error_reply(
        self, spec: CommandSpec, error: Exception, mode: Mode = TOP_LEVEL, meter: Meter | None = None
    ) -> ErrorReply:
        """Turn an exception from a command's function into its reply, or raise it again if ``mode`` demands that."""
        if mode in (Mode.DELEGATED, WALK) or (mode is NESTED and isinstance(error, TimestampNeeded)):
            try:
                raise error
            finally:
                del error  # it would form a cycle with its traceback, which holds the command's arguments
        if isinstance(error, TooFewDatabases) and spec.is_write and self.tables.level >= MISSING_DATABASE_STOPS_NODE:
            # Members with more databases apply the write, so this node must not continue without it. Released
            # versions do continue, and their logs may hold a transaction whose database no member has.
            raise error
        if isinstance(error, SpellingError) and spec.is_write and mode is not DRAFT:
            raise error  # The other members apply this write too.
        if isinstance(error, RedanError):
            cause = error
        elif isinstance(error, MemoryError) and mode is not Mode.NODE:
            # A write may be half done while it succeeded on other nodes, so this node must not continue.
            # A read has changed nothing.
            if spec.is_write or mode is DRAFT:
                raise error
            cause = NoMemoryForReply()
        else:
            self.on_defect(spec, error)
            cause = InternalError.of(spec, error)
            if mode is Mode.NODE:
                # Some node commands write, such as CONFIG SET, and EXEC with a node command inside.
                cause = PartlyApplied(f"{cause.text}; the command may have been applied")
            elif spec.is_write and mode is not DRAFT:
                self.context.write_defect_ms = self.clock.stamp_ms
                if self.tables.level >= DEFECT_SAYS_PARTLY_APPLIED:
                    cause = PartlyApplied(f"{cause.text}; the write may be partly applied")
        if mode is Mode.NODE:
            # Counted at once: ``failures`` may belong to an entry that is half applied.
            if meter is not None and cause is error:
                meter.failed(spec, cause)
        elif mode is not DRAFT:
            self.failures.append((spec, cause))
            # A read that is attached to an entry runs on one node only, so the digest leaves it out.
            self.digests.failures += spec.is_write
        return ErrorReply(cause)

    def _within_budget(self, spec: CommandSpec, args: Args, reply: Reply) -> Reply:
        """Charge a reply that may be large to the budget; return it, or an error if it cannot be kept."""
        if spec.is_write:
            self.digests.answered((reply,))
            if self.replies.left < 0 and not self.replies.extend():
                if self.replies.expects_long:
                    self.discard_long_reply(spec, reply)
                return DROPPED
        self.replies.spend(self.context.db, args, reply)
        return reply

    def discard_long_reply(self, spec: CommandSpec, reply: Reply) -> None:
        """Free the reply of a long write with pauses, because no client will get it."""
        self.replies.expects_long = False
        # An internal command may have passed its reply on, as REDAN.WAIT does to a blocked client.
        if not self.table.is_internal(spec.name.upper().encode()):
            discard(reply)

    def select(self, db: int) -> Context:
        """Return the context, with database ``db`` selected."""
        self.context.db = self.databases[db]
        return self.context

    def execute(self, db: int, specs: Specs, commands: list[Args]) -> list[Reply]:
        """Run top-level commands in database ``db`` without counting them. Hot path."""
        self.context.db = self.databases[db]
        return self.call(self.context, specs, commands, TOP_LEVEL)

    def delegate(self, context: Any, spec: CommandSpec, args: Args) -> Reply:
        """Implement ``Context.delegate``."""
        return self.call(context, spec, [args], Mode.DELEGATED)[0]

    def _call_nested(self, args: Args) -> Reply:
        """Implement ``Context.call``. Hot path, for every write with a request id."""
        spec = self.table.by_name.get(args[0])
        if spec is None or spec.subcommands or not spec.arity_min <= len(args) <= spec.arity_max:
            try:
                spec = self.table.spec_for(args)
            except RequestError as error:
                return ErrorReply(error)
        if self.shards.owned is not None or self.imports.is_read_only or self.speculations:
            return self.call(self.context, spec, [args], NESTED)[0]
        # No step of ``call`` applies.
        try:
            return spec.run(self.context, args)
        except Exception as error:
            return self.error_reply(spec, error, NESTED)

    def _start_all(self, commands: list[Args]) -> Reply:
        """Implement ``Context.start_all``."""
        long_reads: dict[int, CommandSpec] = {}
        replies = self._call_all(commands, long_reads)
        return of_transaction(RepliesInside(replies, long_reads, self.replies.allowed_bytes)) if long_reads else replies

    def _call_all(self, commands: list[Args], long_reads: dict[int, CommandSpec] | None = None) -> list[Reply]:
        """Implement ``Context.call_all``. Blocked clients are not served until the outer command has ended.

        With ``long_reads``, reads may return a ``LongReply``, and are then noted there by position.
        """
        db = self.context.db.index
        self.ready_keys.depth += 1
        try:
            replies = self._run_inside(commands, long_reads)
        finally:
            self.ready_keys.depth -= 1
        if sum(map(len, commands)) > MANY_KEYS:
            for deletion in bulk_deletions(commands, db):
                self.tables.on_audited(deletion.as_one, None, deletion.db, [deletion.first])
        return replies

    def _run_inside(self, commands: list[Args], long_reads: dict[int, CommandSpec] | None) -> list[Reply]:
        first = self.context.db
        db = first.index
        replies: list[Reply] = []
        copied_bytes = 0
        self.context.expect(len(commands))
        for specs, group in self._groups_of(commands):
            spec = specs[0]
            if spec.name == "select":
                db = self._selected_by(group[0])
                replies.append(OK)
                continue
            if not (spec.is_quick or self.context.applying or self.claim_time_to_read()):
                answered = []
            elif long_reads is None or spec.start is None or copied_bytes > self.replies.bytes_max:
                answered = self.execute(db, specs, group)
            else:
                # A copy keeps alive what later writes replace, so the copies are bounded like the replies.
                answered = self.call(self.select(db), spec, group, SLICED)
                if answered and type(reply := answered[0]) is LongReply:
                    long_reads[len(replies)] = spec
                    copied_bytes += reply.copied_bytes
            if len(answered) < len(group):
                # Only a read-only transaction outside the log gets here. It runs again, whole, with an entry.
                raise TimestampNeeded
            replies += answered
            self.called += Counter(specs).items() if len(specs) > FEW_COMMANDS else zip(specs, repeat(1))
        self.context.db = first
        return replies

    def _groups_of(self, commands: list[Args]) -> Iterator[tuple[list[CommandSpec], list[Args]]]:
        """Yield the commands of a transaction with their specs, in groups that can run in one ``call``.

        A command is a group of its own if it may select a database or return a ``LongReply``, or must first ask for
        time. So is an invalid one, which raises its error only after those before it have run.
        """
        find, is_in_entry = self.table.by_name.get, self.context.applying
        for piece in pieces(commands):
            specs: list[CommandSpec] = []
            group: list[Args] = []
            for args in piece:
                spec = find(args[0])
                if (
                    spec is not None
                    and spec.takes_fast_path
                    and spec.start is None
                    and spec.arity_min <= len(args) <= spec.arity_max
                    and (is_in_entry or spec.is_quick)
                ):
                    specs.append(spec)
                    group.append(args)
                    continue
                if group:
                    yield specs, group
                    specs, group = [], []
                yield [leaf(self._spec_of(args), args)], [args]
            if group:
                yield specs, group

    def new_context(self) -> Context:
        """Return a second context on this machine's clock and databases, for drafts (state_machine/draft)."""
        context = Context(self.clock, self.databases, self._random_source_for)
        context.leader_watches = self.leader_watches
        return context

    def replay(self, payload: bytes, db: int = 0) -> int:
        """Apply the commands of an entry that this process did not propose; return the database selected last.

        ``payload`` may also be a part of an entry that starts in database ``db``.
        """
        start = end_of_origin_header(payload)
        start, db = self._replayer.run(payload, start, db)
        if start < len(payload):
            db = self._replay_in_python(payload[start:], db)
        # Statistics count only the commands of this node's clients.
        self.failures.clear()
        self.called.clear()
        return db

    def _replay_in_python(self, payload: bytes, db: int) -> int:
        """Apply what ``Replayer`` has left: all from a very long command on, and most of an entry below level 3."""
        # No client waits for these replies: with this budget, reads are skipped and no large reply is kept.
        with self.replies.replaced(NO_CLIENT):
            for commands in paced(groups_of(payload)):
                if not commands:
                    continue
                spec = self._spec_of(commands[0]) if are_alike(commands) else None
                # One spec serves the whole group, unless the arguments select a database or a subcommand.
                if spec is not None and spec.name != "select" and not spec.subcommands:
                    self.execute(db, spec, commands)
                else:
                    db = self._replay_mixed(db, commands)
        return db

    def _replay_mixed(self, db: int, stored: list[Args]) -> int:
        """Apply commands of any kind, starting in ``db``; return the database selected last."""
        specs: list[CommandSpec] = []
        commands: list[Args] = []
        for args in stored:
            spec = self._spec_of(args)
            if spec.name == "select":
                self.execute(db, specs, commands)
                specs, commands = [], []
                db = self._selected_by(args)
                continue
            specs.append(leaf(spec, args) if spec.subcommands else spec)
            commands.append(args)
        self.execute(db, specs, commands)
        return db

    def _selected_by(self, select: Args) -> int:
        """Return the database of a SELECT in the log, which may come from a node configured with more databases."""
        db = logged_database(select)
        if db >= len(self.databases):
            raise TooFewDatabases(db, len(self.databases))
        return db

    def _spec_of(self, args: Args) -> CommandSpec:
        spec = self.table.find_any(args[0])
        assert spec is not None, f"the log holds the unknown command {args[0]!r}"
        return spec

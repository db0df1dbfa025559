"""The replicated state machine: databases, and the only door through which commands reach them.

Guarantees: the same entries give the same state and the same replies on every node. A failing command changes nothing
and does not stop those after it. While a snapshot walks, a slot is saved before a command changes it.
Leaves to the caller: who is answered, measuring, and the wall clock.
Reference: Raft thesis, section 3.8 (state machines).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from itertools import repeat
from typing import Final, cast

from kvservice.errors import OutOfMemory, RedanError, RequestError
from kvservice.keyspace.database import Clock, Database, TimestampNeeded, TooFewDatabases
from kvservice.keyspace.listeners import KeyWatches, Savers, SlotSaver, Watchers
from kvservice.keyspace.memory import MemoryMeter
from kvservice.keyspace.overflow import Overflow
from kvservice.keyspace.pausing import each, paced, pieces
from kvservice.protocol.origins import end_of_origin_header
from kvservice.protocol.payload import groups_of
from kvservice.protocol.reply import OK, ErrorReply, Reply
from kvservice.protocol.table import Args, CommandSpec, CommandTable, are_alike, leaf
from kvservice.state_machine.context import Context, RandomSource
from kvservice.state_machine.defects import InternalError
from kvservice.state_machine.digest import ChainState, StateDigests
from kvservice.state_machine.fork import ForkedDatabase
from kvservice.state_machine.machine_fork import fork_of
from kvservice.state_machine.noting_fork import NotingDatabase
from kvservice.state_machine.ready_keys import ReadyKeys
from kvservice.state_machine.reply_budget import DROPPED, NOT_RUN, SHORT_TYPES
from kvservice.state_machine.same_slots import have_same
from kvservice.state_machine.snapshot import SnapshotLoader, SnapshotWalk
from kvservice.state_machine.speculation import Speculations
from kvservice.state_machine.tables.notifications import Notifications
from kvservice.state_machine.tables.registry import StateTables
from kvservice.state_machine.tables.versions import VersionTable
from kvservice.state_machine.tables.watched_keys import WatchTable
from persistence.compiled import load
from replication.feature_level import OLDEST_LEVEL

plain: Final = load("kvservice.state_machine.fast_path")
"""Applies the plain SETs that an entry begins with; None where Python does it."""


class Machine:
    """Databases, context and the loop that runs commands."""

    def __init__(self, table: CommandTable, databases: int, random_source_for: Callable[[int], RandomSource]) -> None:
        self.table = table
        self.clock = Clock()
        self.databases = [Database(index, self.clock) for index in range(databases)]
        self.memory = MemoryMeter(self.databases)
        self.overflow = Overflow(self.databases)
        self._random_source_for = random_source_for
        self.context = Context(self.clock, self.databases, random_source_for)
        self.context.call = self._call
        self.context.call_all = self._call_all
        self.once = self.context.once
        self.replies = self.context.replies
        self.tables = self.context.tables
        self._watches = self.tables.of(WatchTable)
        self._versions = self.tables.of(VersionTable)
        self.notifications = Notifications(self.context)
        self._watches.on_use = self._versions.on_use = self.notifications.table.on_use = self._join_savers
        self.digests = StateDigests(self.databases, self.once, self.tables, table.find_any)
        self.serving = ReadyKeys(self.context, table, self.digests)
        self._followers: list[KeyWatches[Database]] = []
        """Parts of this node that want to hear of changes."""
        self.on_replaced: Callable[[], None] = lambda: None
        """Told when the keys were replaced by others: changes were not heard of."""
        self._readers: list[SlotSaver] = []
        """Long reads that are under way."""
        self.speculations = Speculations(partial(self.follow, is_on=False))
        self.is_paused = False
        """Whether the entry at ``index`` is half applied (dispatch/slicing/long_entries)."""
        self.index = 0
        """Index of the last applied entry."""
        self.term = 0
        """Term of the last applied entry."""
        self.level_told = OLDEST_LEVEL
        """The feature level that other members have named: this one may still be on its way there."""
        self.changes = 0
        """Entries with writes applied so far; the caller of ``begin_entry`` counts them."""
        self.configuration = b""
        """Members as of the last applied entry, encoded (replication/core/membership); empty before any is known."""
        self._payload = b""
        """Payload of the entry that is being applied."""
        self._snapshot: SlotSaver | None = None
        self._digesting: SnapshotWalk | None = None
        self.failures: list[tuple[CommandSpec, RedanError]] = []
        """Commands that failed since the caller last looked; it clears the list."""
        self.called: list[tuple[CommandSpec, int]] = []
        """Commands that ran inside others since then, and how many of each; the caller clears it too."""
        self.on_defect: Callable[[CommandSpec, BaseException], None] = lambda _spec, _error: None

    @property
    def level(self) -> int:
        """What every member can read (replication/feature_level): rows above it are not run."""
        return max(self.tables.level, self.level_told)

    @property
    def key_changes(self) -> int:
        """Changes of keys so far, as Redis counts them."""
        return sum(database.changes for database in self.databases)

    def begin_entry(self, index: int, term: int, stamp_ms: int, payload: bytes) -> None:
        """Move time and position to an entry that is about to be applied."""
        clock = self.clock
        if stamp_ms > clock.stamp_ms:
            clock.stamp_ms = stamp_ms
        clock.now_ms = clock.stamp_ms
        self.context.begin_entry(index)
        self.replies.renew()
        self.serving.begin_entry(clock.stamp_ms)
        if clock.stamp_ms >= self._versions.due_ms:
            self._versions.forget_old(clock.stamp_ms)
        self.index = index
        self.term = term
        self._payload = payload

    def end_entry(self) -> None:
        """Leave the entry, all of whose commands ran: what runs next is a read."""
        self.serving.end_entry()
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
        """The walk of the digest that is being computed; put None into it when it has ended."""
        return self._digesting

    @digesting.setter
    def digesting(self, walk: SnapshotWalk | None) -> None:
        self._digesting = walk
        self._join_savers()

    def _join_savers(self) -> None:
        self.notifications.follow()
        notifications = self.notifications if self.notifications.table.is_needed else None
        # Who listens to events is told by way of those who watch: all changes take the way that tells.
        watchers = ([self._watches] if self._watches.is_needed or notifications is not None else []) + self._followers
        if self._versions.is_needed:
            watchers.append(self._versions)
        watches = None if not watchers else watchers[0] if len(watchers) == 1 else Watchers(*watchers)
        savers = [each for each in (self._snapshot, self._digesting, watches, *self._readers) if each is not None]
        saver = Savers(*savers) if len(savers) > 1 else savers[0] if savers else None
        for database in self.databases:
            database.saver = saver
            database.watches, database.notifications = watches, notifications

    def follow(self, watcher: KeyWatches[Database], *, is_on: bool) -> None:
        """Tell a part of this node what commands do to keys from now on, or no more."""
        if is_on != (watcher in self._followers):
            self._followers = [each for each in self._followers if each is not watcher] + [watcher] * is_on
            self._join_savers()

    def add_reader(self, reader: SlotSaver) -> None:
        """Tell a long read of slots that are about to change."""
        self._readers.append(reader)
        self._join_savers()

    @property
    def has_readers(self) -> bool:
        """Whether long reads are under way."""
        return bool(self._readers)

    def remove_reader(self, reader: SlotSaver) -> None:
        """Tell it no more."""
        self._readers.remove(reader)
        self._join_savers()

    def begin_digest(self) -> SnapshotWalk:
        """Begin a walk over the keys as they are now, for their digest."""
        self.digesting = walk = SnapshotWalk(self.databases)
        return walk

    def begin_walk(self) -> SnapshotWalk:
        """Begin a snapshot of the state as it is now; put None into ``snapshot`` when it has ended."""
        walk = SnapshotWalk(self.databases, self.once.answers(), self.digests.state(), self.tables.records())
        self.snapshot = walk
        return walk

    def loader(self) -> SnapshotLoader:
        """Return what reads a snapshot into this machine, which must be empty; ``stand_at`` comes after it."""
        return SnapshotLoader(self.databases, self.once, self.tables, self.overflow)

    def stand_at(self, index: int, term: int, stamp_ms: int, chain: ChainState | None) -> None:
        """Go on from a snapshot that was loaded; ``chain`` is what it carries of the digest."""
        self._go_on_from(self.tables, index, term, stamp_ms, chain)

    def _go_on_from(self, tables: StateTables, index: int, term: int, stamp_ms: int, chain: ChainState | None) -> None:
        # Taking tables, even our own, tells their listeners. These rebuild what is derived from them, such as whether
        # databases report changes to watches and waits. Without that, the next entry would do something else here than
        # on a node that kept running.
        self.tables.take(tables)
        self.index = self.context.index = index
        self.term = term
        self.clock.stamp_ms = self.clock.now_ms = stamp_ms
        self.digests.stand_at(stamp_ms, chain)
        self.notifications.history.restart(index)

    def replace_by(self, fresh: Machine) -> None:
        """Take over the state of ``fresh``, into which a snapshot was loaded; the old one is freed by the reaper.

        A walk that is under way goes on with the old state.
        """
        for ours, theirs in zip(self.databases, fresh.databases, strict=True):
            access = ours.access
            ours.clear()
            ours.swap(theirs)
            ours.access = access
        self.once.take(fresh.once)
        self._go_on_from(fresh.tables, fresh.index, fresh.term, fresh.clock.stamp_ms, fresh.digests.state())
        self.configuration = fresh.configuration
        self.on_replaced()

    def is_equal(self, other: Machine) -> bool:
        """Tell whether both stand at the same entry of the same history; the keys are not looked at."""
        ours, theirs = self.digests.state(), other.digests.state()
        has_same_keys = self.index == other.index and ours == theirs
        return has_same_keys and self.once.digest == other.once.digest and self.tables.digest == other.tables.digest

    def has_same_slot(self, other: Machine, slot: int) -> bool:
        """Tell whether the live keys of a slot have the same values, inner forms and deadlines in both."""
        pairs = zip(self.databases, other.databases, strict=True)
        return all(have_same(ours, theirs, slot, self.clock.stamp_ms) for ours, theirs in pairs)

    def adopt(self, twin: Machine) -> None:
        """Take the keys of a machine that holds the same state in place of ours, which the reaper frees.

        What is known of the use of keys stays. A walk that is under way goes on with the old dicts, which change no
        more.
        """
        for ours, theirs in zip(self.databases, twin.databases, strict=True):
            access, ours.access = ours.access, None
            ours.clear()
            ours.swap(theirs)
            ours.access = access

    def begin_read(self, wall_clock_ms: int) -> None:
        """Let reads see ``wall_clock_ms``, but never a time before the last stamp."""
        clock = self.clock
        clock.now_ms = max(wall_clock_ms, clock.stamp_ms)
        self.replies.renew()

    def execute_alike(self, db: int, spec: CommandSpec, commands: list[Args]) -> list[Reply]:
        """Do what ``execute`` does for commands of one row and one length; hot."""
        # Those who wait have their turn behind each command that may fill a key; strings are of the oldest level.
        if (
            spec.run_group is not None
            and len(commands) > 1
            and (spec.level == OLDEST_LEVEL or not len(self.serving.waits))
            and (spec.is_write or self.replies.left >= 0)
        ):
            self.context.db = self.databases[db]
            together = spec.run_group(self.context, commands)
            if together is not None:
                return together
        return self._run_each(db, repeat(spec), commands)

    def read_group(self, db: int, spec: CommandSpec, commands: list[Args]) -> list[Reply] | None:
        """Run reads of one row and one length together; None, and nothing has happened, if one is not plain. Hot."""
        assert spec.run_group is not None
        context = self.context
        context.db = self.databases[db]
        return spec.run_group(context, commands)

    def execute(self, db: int, specs: list[CommandSpec], commands: list[Args]) -> list[Reply]:
        """Run commands in order and return their replies.

        Fewer replies than commands mean that the command after the last reply needs an entry that moves time.
        """
        return self._run_each(db, each(specs), commands)

    def _run_each(self, db: int, specs: Iterable[CommandSpec], commands: list[Args]) -> list[Reply]:
        context, waits, budget = self.context, self.serving.waits, self.replies
        context.db = self.databases[db]
        replies: list[Reply] = []
        # Only what writes answer is in the digest, since reads run on one node.
        written: list[Reply] = []
        for spec, args in zip(specs, commands, strict=False):
            if budget.left < 0 and spec.needs_leader and not spec.is_write:
                replies.append(NOT_RUN)
                continue
            try:
                reply = self.speculations.run(spec, context, args) if self.speculations else spec.run(context, args)
            except RedanError as error:
                reply = self.failed(spec, error)
            except TimestampNeeded:
                break
            except Exception as error:
                reply = self.defect(spec, error)
            # The replies of the commands inside another one have been here already.
            if spec.inside is None:
                if not spec.takes_fast_path and spec.deny_oom and self.overflow.is_reached:
                    self.overflow.shrink(context.db, spec.keys_of(args))
                if type(reply) in SHORT_TYPES:
                    if spec.is_write:
                        written.append(reply)
                else:
                    reply = self._within_budget(spec, args, reply)
            replies.append(reply)
            if waits.ready:
                self.serving.serve()
        if written:
            self.digests.answered(written)
        return replies

    def _within_budget(self, spec: CommandSpec, args: Args, reply: Reply) -> Reply:
        """Count a reply that may be long; return it, or what stands for it if there is no room to keep it."""
        if spec.is_write:
            self.digests.answered((reply,))
            if self.replies.left < 0:
                return DROPPED
        self.replies.spend(self.context.db, args, reply)
        return reply

    def execute_all(self, written: list[tuple[int, list[CommandSpec], list[Args]]]) -> None:
        """Run the commands of an entry, each group in its database, whose replies nobody waits for."""
        with self.replies.replaced(-1):
            for db, specs, commands in written:
                self.execute(db, specs, commands)
        self.failures.clear()

    def _call(self, args: Args) -> Reply:
        """Do what ``Context.call`` says."""
        try:
            spec = self.table.spec_for(args)
        except RequestError as error:
            return ErrorReply(error)
        try:
            return self.speculations.run(spec, self.context, args)
        except RedanError as error:
            return self.failed(spec, error)
        except TimestampNeeded:
            raise
        except Exception as error:
            return self.defect(spec, error)

    def _call_all(self, commands: list[Args]) -> list[Reply]:
        """Do what ``Context.call_all`` says."""
        self.serving.depth += 1
        try:
            return self._run_inside(commands)
        finally:
            self.serving.depth -= 1

    def _run_inside(self, commands: list[Args]) -> list[Reply]:
        first = self.context.db
        db = first.index
        replies: list[Reply] = []
        self.context.expect(len(commands))
        if len(commands) > 1 and are_alike(commands) and (spec := self._spec_of(commands[0])).run_group is not None:
            for piece in pieces(commands):
                replies += self.execute_alike(db, spec, cast("list[Args]", piece))
            if len(replies) < len(commands):
                raise TimestampNeeded
            self.called.append((spec, len(commands)))
            return replies
        for args in each(commands):
            spec = leaf(self._spec_of(args), args)
            if spec.name == "select":
                db = int(args[1])
                if db >= len(self.databases):
                    raise TooFewDatabases(db, len(self.databases))
                replies.append(OK)
                continue
            answered = self.execute_alike(db, spec, [args])
            if not answered:
                raise TimestampNeeded
            replies += answered
            self.called.append((spec, 1))
        self.context.db = first
        return replies

    def fork(self, stamp_ms: int) -> Context:
        """Return a world in which commands are tried: what they change there changes nothing here."""
        return fork_of(self, stamp_ms, self._random_source_for)

    def fork_database(self, index: int, clock: Clock) -> ForkedDatabase:
        """Return one database for a fork. While keys have versions, it notes which keys change on it."""
        return (NotingDatabase if self._versions.is_needed else ForkedDatabase)(self.databases[index], clock)

    def try_on(self, context: Context, spec: CommandSpec, args: Args) -> Reply:
        """Run a command on a fork; hot for scripts."""
        try:
            return spec.run(context, args)
        except RedanError as error:
            return ErrorReply(error)
        except Exception as error:
            if isinstance(error, MemoryError):
                raise
            self.on_defect(spec, error)
            return ErrorReply(InternalError.of(spec, error))

    def replay(self, payload: bytes, db: int = 0) -> int:
        """Apply what an entry has that this node did not propose in this run; return the database selected last.

        A part of the payload is applied by itself if it begins in ``db``.
        """
        start = end_of_origin_header(payload)
        if plain is not None and not db:
            start = plain.store(self.databases[0], payload, start)
        if start == len(payload):
            return db
        payload = payload[start:]
        with self.replies.replaced(-1):
            for commands, alike in paced(groups_of(payload)):
                if not commands:
                    continue
                spec = self._spec_of(commands[0]) if alike or are_alike(commands) else None
                if spec is not None and spec.name != "select" and not spec.subcommands:
                    self.execute_alike(db, spec, commands)
                else:
                    db = self._replay_mixed(db, commands)
        self.failures.clear()
        self.called.clear()
        return db

    def _replay_mixed(self, db: int, stored: list[Args]) -> int:
        """Apply commands, the first of them in ``db``; return the database of what comes behind them."""
        specs: list[CommandSpec] = []
        commands: list[Args] = []
        for args in stored:
            spec = self._spec_of(args)
            if spec.name == "select":
                self.execute(db, specs, commands)
                specs, commands = [], []
                db = int(args[1])
                if db >= len(self.databases):
                    raise TooFewDatabases(db, len(self.databases))
                continue
            specs.append(leaf(spec, args) if spec.subcommands else spec)
            commands.append(args)
        self.execute(db, specs, commands)
        return db

    def _spec_of(self, args: Args) -> CommandSpec:
        spec = self.table.find_any(args[0])
        assert spec is not None, f"the log holds the unknown command {args[0]!r}"
        return spec

    def failed(self, spec: CommandSpec, error: RedanError) -> ErrorReply:
        """Note that a command has failed, and return its reply."""
        self.failures.append((spec, error))
        if spec.is_write:
            # Reads that ride with an entry run on one node only.
            self.digests.failures += 1
        return ErrorReply(error)

    def defect(self, spec: CommandSpec, error: Exception) -> ErrorReply:
        """Note that a command's function has a defect, and return its reply."""
        if isinstance(error, MemoryError):
            # A write may be half done, and other nodes may have had the memory. A read has changed nothing.
            if spec.is_write:
                raise error
            return self.failed(spec, OutOfMemory("there is not enough memory for the reply"))
        self.on_defect(spec, error)
        return self.failed(spec, InternalError.of(spec, error))

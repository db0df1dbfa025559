"""Builds this node's indexes and keeps them up to date, in slices (search/updates).

The *lag* of an index is the estimated time for the keys that wait for it:

    above                  consequence                                                  carried out by
    SLOW_MS                its writers are slowed, and it gets half of a busy node      limits/index_writers
                           the node releases its read lease                             dispatch/reads/local_reads
    2 STOP_MS, rising      the slices grow further, for the writes that are not held    here
    FAR_BEHIND_MS          its queries wait, and the node says that it lacks indexes    indexes/queries, execution/lag

A first build only lets its queries wait.

Guarantees: no entry waits for an index. One that was given up is tried again once it may fit, and holds up neither
queries nor readiness.
Leaves to the caller: calling ``tick`` ten times a second, between entries.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from operator import attrgetter
from time import thread_time_ns
from typing import Final

from kvservice.commands.search import reading
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.slicing.scheduler import BUDGET_NS, POLL_SECONDS, Task
from kvservice.dispatch.status import Timers
from kvservice.node.memory_budget import MemoryBudget
from kvservice.search.definitions import Definition
from kvservice.search.indexes import NO_MEMORY, GivenUp, Indexes
from kvservice.search.updates import Updater
from kvservice.state_machine.tables.indexes import IndexTable
from replication.wiring import unconnected

SLOW_MS: Final = 50
STOP_MS: Final = 300
FAR_BEHIND_MS: Final = 2000
FACTOR_MAX: Final = 8
"""While writes outrun the indexes, a turn spends up to so many budgets on them."""
SLICE_SECONDS: Final = 0.0
"""In the simulator a slice takes no time, so an index would never fall behind. It sleeps so long instead."""
RECENT_SECONDS: Final = 0.05
"""For so long after an entry, more writes are expected."""
CHANGED_INDEXES: Final = 8
"""How many indexes one step creates."""
DROPPED_INDEXES: Final = 100
"""How many indexes one tick drops."""
RETRY_SECONDS: Final = 60.0
WORDS_RETRY_SECONDS: Final = 600.0
RETRY_ROOM: Final = 9 / 8
"""What was given up is built again at once if there is room for so many times the size that it had reached."""
_INDEXES_OF: Final = attrgetter("indexes")


def is_far_behind(updater: Updater) -> bool:
    """Return whether an index lacks so many changes that its queries wait before they take a view."""
    return updater.waiting_keys > reading.BACKLOG_MAX or updater.backlog_ms > FAR_BEHIND_MS


class Indexing:
    """The background work on the indexes of one node."""

    def __init__(self, runner: Runner, timers: Timers, budget: MemoryBudget) -> None:
        self.on_backlog: Callable[[], None] = unconnected()
        """Called whenever the backlog of an index may exceed SLOW_MS."""
        self.is_running = False
        self._machine = machine = runner.machine
        self._scheduler = runner.scheduler
        self._now = timers.now
        self._db = machine.databases[0]
        self._table = machine.tables.of(IndexTable)
        self._limits = limits = machine.context.index_limits
        limits.now_s = timers.now
        limits.room_bytes = lambda: budget.indexed_bytes_max - machine.memory.used_bytes
        limits.extra_bytes_max = lambda: budget.index_extra_bytes_max
        limits.on_defect = lambda error: machine.on_defect(machine.table.by_name[b"FT.CREATE"], error)
        self._missing: list[Definition] = []
        """The definitions whose indexes are yet to be created."""
        self._backlogs_at_tick_ms: dict[Updater, int] = {}
        self._stepped_ns = self._applied_index = 0
        self._applied_s = 0.0
        self._is_urgent = False
        """Whether the index of the last step was behind."""

    def busy(self) -> Collection[Updater]:
        """Return the indexes that may have work."""
        return () if self._db.indexes is None else Indexes.of(self._db).busy

    def is_behind(self) -> bool:
        """Return whether an index has yet to be built, or is far behind."""
        if not self._table.definitions:
            return False
        indexes = Indexes.of(self._db)
        if indexes.scan.ends or (indexes.compared_at != self._table.changes and self._find_missing(indexes)):
            return True
        return any(not updater.is_built or is_far_behind(updater) for updater in indexes.busy)

    @property
    def lengthens_slices(self) -> bool:
        """Whether an index that is behind takes more than the usual part of each turn."""
        return self.is_running and self._is_urgent

    def given_up(self) -> list[bytes]:
        """Return the names of the indexes that this node does without."""
        given_up = {} if self._db.indexes is None else Indexes.of(self._db).given_up
        if not given_up:
            return []
        return [name for name, definition in self._table.definitions.items() if definition in given_up]

    # -- following the definitions ------------------------------------------------------------------------------------

    def project(self) -> None:
        """Reserve the room of the indexes that have yet to be built, before a write can take it. Hot path."""
        if not self._table.definitions:
            return
        indexes = Indexes.of(self._db)
        if indexes.projected_at != self._table.changes:
            indexes.project(self._db, self._table.definitions.values())
            indexes.projected_at = self._table.changes

    def tick(self) -> None:
        """Follow the definitions, and start the work that is due."""
        if not (self._table.definitions or any(map(_INDEXES_OF, self._machine.databases))):
            return
        indexes = Indexes.of(self._db)
        indexes.on_backlog = self.start
        self._try_again(indexes)
        if indexes.compared_at != self._table.changes:
            self._compare(indexes)
        self.project()
        for db in self._machine.databases:
            is_needed = db is self._db and (self._table.definitions or indexes.by_definition)
            if db.indexes is not None and not is_needed and not Indexes.of(db).is_in_query:
                db.drop_indexes()
        self._backlogs_at_tick_ms = {updater: updater.backlog_ms for updater in indexes.busy}
        if self._has_work():
            self.on_backlog()
            self.start()

    def _compare(self, indexes: Indexes) -> None:
        wanted = set(self._table.definitions.values())
        unwanted = [updater for definition, updater in indexes.by_definition.items() if definition not in wanted]
        for updater in unwanted[:DROPPED_INDEXES]:
            # A script that has paused in a query may have a definition that is not in the table yet.
            if not updater.is_in_query:
                indexes.drop(self._db, updater)
        indexes.given_up = {definition: why for definition, why in indexes.given_up.items() if definition in wanted}
        self._missing = self._find_missing(indexes)
        self._create_some(indexes)
        if not (unwanted or self._missing):
            indexes.compared_at = self._table.changes

    def _find_missing(self, indexes: Indexes) -> list[Definition]:
        definitions = self._table.definitions.values()
        return [each for each in definitions if each not in indexes.by_definition and each not in indexes.given_up]

    def _create_some(self, indexes: Indexes) -> None:
        for definition in self._missing[:CHANGED_INDEXES]:
            indexes.updater(definition)
        del self._missing[:CHANGED_INDEXES]

    def _try_again(self, indexes: Indexes) -> None:
        for definition, given_up in [*indexes.given_up.items()]:
            if self._may_work_now(given_up, self._limits.room_bytes(), RETRY_SECONDS):
                del indexes.given_up[definition]
                indexes.compared_at = indexes.projected_at = None
        for updater, given_up in [*indexes.without_words.items()]:
            if self._may_work_now(given_up, indexes.room_for_words(self._limits), WORDS_RETRY_SECONDS):
                indexes.restore_words(updater)

    def _may_work_now(self, given_up: GivenUp, room_bytes: int, after_seconds: float) -> bool:
        has_waited = self._now() >= given_up.at_s + after_seconds
        if given_up.reason != NO_MEMORY:
            return has_waited
        has_fewer_keys = self._db.bytes_used < given_up.key_bytes
        return (has_waited and has_fewer_keys) or room_bytes > given_up.size_bytes * RETRY_ROOM

    # -- background work ----------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Do the work that is due, in the next turns."""
        if not self.is_running:
            self.is_running = True
            self._stepped_ns = thread_time_ns()
            self._scheduler.add(self, self._run())

    def _has_work(self) -> bool:
        return self._db.indexes is not None and bool(self._missing or self.busy() or Indexes.of(self._db).scan.ends)

    def _run(self) -> Task:
        try:
            while self._has_work():
                indexes = Indexes.of(self._db)
                if self._missing:
                    self._create_some(indexes)
                    yield self._rest_seconds()
                elif indexes.scan.ends:
                    indexes.scan_some(self._db)
                    yield self._rest_seconds()
                if self.busy():
                    self._step(Indexes.of(self._db))
                    yield self._rest_seconds()
        finally:
            self.is_running = False

    def _rest_seconds(self) -> float:
        """Return how long to sleep after a step. Unless writes outrun an index, they go first.

        Sleeping leaves the processor to the thread that writes the log, and to other nodes on the same machine.
        """
        now_s = self._now()
        if self._machine.index != self._applied_index:
            self._applied_index = self._machine.index
            self._applied_s = now_s
        has_writes = self._machine.is_paused or now_s - self._applied_s < RECENT_SECONDS
        if has_writes and not self._is_urgent and (self._machine.is_paused or self._scheduler.is_over()):
            return max(POLL_SECONDS, SLICE_SECONDS)
        return SLICE_SECONDS

    def _step(self, indexes: Indexes) -> None:
        """Work on the index whose turn it is. All steps take about the same time, so that is fair."""
        updater = next(iter(indexes.busy))
        backlog_ms = updater.backlog_ms if updater.is_built else 0
        if backlog_ms > SLOW_MS:
            self.on_backlog()
        # All clients wait for an entry that is half applied.
        self._is_urgent = backlog_ms > (2 * STOP_MS if self._machine.is_paused else SLOW_MS)
        if self._is_urgent:
            self._extend_slice(updater)
        del indexes.busy[updater]
        if updater.dropped_bytes is None:
            updater.capture_some(self._db)
            indexes.step(self._db, updater, self._limits)
        if updater.dropped_bytes is None and updater.has_work:
            indexes.busy[updater] = None
        self._stepped_ns = thread_time_ns()

    def _extend_slice(self, updater: Updater) -> None:
        # As long as the node has just spent on everything else, which at most doubles the time of a command.
        factor = (thread_time_ns() - self._stepped_ns) // BUDGET_NS
        if updater.backlog_ms > self._backlogs_at_tick_ms.get(updater, 0):
            factor = max(factor, updater.backlog_ms // STOP_MS)
        self._scheduler.extend(min(FACTOR_MAX, factor))

    def abandon(self) -> None:
        """End the work. The machine must not be used again."""
        for db in self._machine.databases:
            for updater in () if db.indexes is None else Indexes.of(db).by_definition.values():
                updater.abandon()

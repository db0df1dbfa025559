"""Builds this node's indexes and keeps them up to date in slices (search/content), and lets queries wait for that.

A query catches up by itself, but blocks other clients meanwhile. So one that finds its index far behind is held before
it is admitted, for WAIT_SECONDS at most. It then gets LOADING.

Guarantees: the slices grow while writes outrun them. An index that was given up for lack of memory is tried again once
it may fit, and holds up neither queries nor readiness.
Leaves to the caller: calling ``tick`` ten times a second, between entries.
"""

from __future__ import annotations

from operator import attrgetter
from typing import Final

from kvservice.commands.search.reading import BUILDING
from kvservice.dispatch.holds import Holds
from kvservice.dispatch.slicing.scheduler import POLL_SECONDS, SliceScheduler, Task
from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.errors import Loading
from kvservice.keyspace.pausing import Sliced, pause
from kvservice.keyspace.work_factor import WorkFactor
from kvservice.node.memory_budget import MemoryBudget
from kvservice.protocol.scopes import without_scope
from kvservice.protocol.session import Hold, Session
from kvservice.search.content import GivenUp, Index, Indexes
from kvservice.search.work import Work
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.indexes import IndexTable

WAIT_SECONDS: Final = 4.0
"""Less than the recommended timeout of clients."""
SHORT_BACKLOG: Final = 200
"""A query catches up with so many keys in about 10 ms."""
FACTOR_MAX: Final = 16
STEPS_EACH: Final = 50
"""The indexes take turns after so many keys, so that a build does not hold up the others."""
SPARE_DIRTY_KEYS: Final = 100_000
RETRY_SECONDS: Final = 60.0
_INDEXES_OF: Final = attrgetter("indexes")


class Indexing:
    """The background work on the indexes of one node."""

    def __init__(
        self,
        machine: Machine,
        scheduler: SliceScheduler,
        holds: Holds,
        status: ReplicaStatus,
        timers: Timers,
        budget: MemoryBudget,
    ) -> None:
        self._machine, self._scheduler, self._holds, self._status, self._now = (
            machine,
            scheduler,
            holds,
            status,
            timers.now,
        )
        self._db, self._table = machine.databases[0], machine.tables.of(IndexTable)
        self._limits = limits = machine.context.index_limits
        limits.now_s = timers.now
        limits.room_bytes = lambda: budget.indexed_bytes_max - machine.memory.used_bytes
        limits.word_bytes_max = lambda: budget.word_bytes_max
        self._slices = Sliced(scheduler.is_over)
        self._factor = WorkFactor(FACTOR_MAX)
        self._is_running = False
        self._waiting: dict[Session, tuple[bytes, float]] = {}
        """The held sessions, with the name of their index and the end of their wait."""
        self._overdue: Session | None = None

    # -- queries ------------------------------------------------------------------------------------------------------

    def refusal(self, session: Session) -> Loading | None:
        """Return the error for a query that has waited long enough."""
        if session is not self._overdue:
            return None
        self._overdue = None
        return Loading(BUILDING)

    def makes_wait(self, session: Session, argument: bytes) -> bool:
        """Return whether a query of this index has to be held, with ``Hold.INDEX``."""
        name = without_scope(argument)[0]
        if not self._is_behind(name):
            return False
        self._waiting[session] = name, self._now() + WAIT_SECONDS
        self._start()
        return True

    def _is_behind(self, name: bytes) -> bool:
        index = None if (definition := self._table.find(name)) is None else Indexes.of(self._db).index(definition)
        return index is not None and index.backlog(self._db) > SHORT_BACKLOG

    def _release(self) -> None:
        is_behind = {name: self._is_behind(name) for name in {name for name, _due_s in self._waiting.values()}}
        now_s, is_refusing = self._now(), self._status.refusal is not None or self._status.is_cut_off
        for session, (name, due_s) in [*self._waiting.items()]:
            if not is_behind[name] or now_s >= due_s or is_refusing or session.is_closed:
                del self._waiting[session]
                self._overdue = session if is_behind[name] else None
                self._holds.release(session, Hold.INDEX)
        self._overdue = None

    # -- background work ----------------------------------------------------------------------------------------------

    @property
    def is_building(self) -> bool:
        """Whether an index has yet to be built for the first time."""
        indexes = [Indexes.of(self._db).index(definition) for definition in self._table.definitions.values()]
        return any(index is not None and not index.is_built for index in indexes)

    def given_up(self) -> list[bytes]:
        """Return the names of the indexes for which this node has too little memory."""
        given_up = {} if self._db.indexes is None else Indexes.of(self._db).given_up
        return [name for name, definition in self._table.definitions.items() if definition in given_up]

    def tick(self) -> None:
        """Follow the definitions, and start the work that is due."""
        if not (self._table.definitions or any(map(_INDEXES_OF, self._machine.databases))):
            return
        indexes, wanted = Indexes.of(self._db), dict.fromkeys(self._table.definitions.values())
        if any(db.indexes is not None and db.indexes.is_in_use for db in self._machine.databases):
            return
        for db in self._machine.databases[1 if wanted else 0 :]:
            db.drop_indexes()
        for definition, index in [*indexes.by_definition.items()]:
            # Keys that come and go leave dirty keys without bound. Beyond this, a new build is also less work.
            if definition not in wanted or len(index.dirty) > self._db.key_count + len(index.rows) + SPARE_DIRTY_KEYS:
                indexes.drop(self._db, definition)
        indexes.given_up = {
            each: why for each, why in indexes.given_up.items() if each in wanted and not self._may_fit(why)
        }
        for definition in wanted:
            indexes.index(definition)
        if self._with_work():
            self._start()

    def _may_fit(self, given_up: GivenUp) -> bool:
        has_fewer_keys = self._db.bytes_used < given_up.key_bytes and self._now() >= given_up.at_s + RETRY_SECONDS
        return has_fewer_keys or self._limits.room_bytes() > given_up.index_bytes * 9 // 8

    def _with_work(self) -> list[Index]:
        indexes = () if self._db.indexes is None else Indexes.of(self._db).by_definition.values()
        return [index for index in indexes if index.backlog(self._db) or index.lacks_words or not index.is_built]

    def _start(self) -> None:
        if not self._is_running:
            self._is_running = True
            self._scheduler.add(self, self._run())

    def _run(self) -> Task:
        is_paused = False
        while (behind := self._with_work()) or is_paused or self._waiting:
            if is_idle := not (behind or is_paused) or (self._db.indexes is not None and self._db.indexes.is_in_use):
                self._factor.reset()
            else:
                self._scheduler.extend(
                    self._factor.for_backlog(sum([index.changed_keys for index in behind]) // SHORT_BACKLOG)
                )
                is_paused = self._slices.resume() if is_paused else self._slices.begin(self._catch_up)
            del behind  # an index that is dropped meanwhile is freed in slices only if nothing else refers to it
            if self._waiting:
                self._release()
            yield POLL_SECONDS if is_idle else None
        self._factor.reset()
        self._is_running = False

    def _catch_up(self) -> None:
        db, work = self._db, Work()
        indexes = Indexes.of(db)
        for definition in [index.schema.definition for index in self._with_work()]:
            for _ in range(STEPS_EACH):
                if db.indexes is not indexes or not indexes.step(db, definition, self._limits, work):
                    break
                pause()

    def abandon(self) -> None:
        """End the work. The machine must not be used again."""
        self._slices.abandon()

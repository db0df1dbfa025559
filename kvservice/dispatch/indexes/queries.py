"""Runs the queries of this node's clients beside all other commands, and bounds their number and their memory.

A query comes here once its read is confirmed. It waits, and then sees a later state, while

    its index is far behind      after WAIT_MS it gets LOADING
    a script has its index       likewise. The script has queried it, written many keys of it, and is paused
    too many queries run         after WAIT_MS it gets an error that says so

FT.INFO waits only for an index that has been built, and reports the progress instead of these errors.

Of the queries that turn out to be long, only the oldest few go on. Once the results of the running queries fill their
share of the memory, only the oldest large one does.

Guarantees: no entry waits for such a query. The queries of one index begin in the order of their arrival.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final, NamedTuple, cast

from kvservice.commands.search import information, reading
from kvservice.commands.search.reading import IndexBehindError, ViewJob
from kvservice.dispatch.batch import Call
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.indexes.indexing import Indexing, is_far_behind
from kvservice.dispatch.slicing.scheduler import Task
from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.errors import Loading, RedanError, RequestError
from kvservice.keyspace.database import TimestampNeeded
from kvservice.node.memory_budget import MemoryBudget
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.scopes import without_scope
from kvservice.protocol.table import Job
from kvservice.search.indexes import Indexes
from kvservice.search.updates import KEPT_HASH_BYTES_MAX, Updater
from kvservice.search.work import UNITS_PER_MS
from kvservice.state_machine.call_modes import WALK
from kvservice.state_machine.tables.indexes import IndexTable

RUNNING_MAX: Final = 128
RUNNING_PER_INDEX_MAX: Final = 64
LONG_UNITS: Final = 50 * UNITS_PER_MS
LONG_RUNNING_MAX: Final = 4
"""More long queries would all end late, instead of one after another."""
SMALL_QUERY_BYTES: Final = 128 * 1024
"""A query with less memory never waits for that of others."""
SHORT_SCAN: Final = 200
CAPTURED_KEYS_MAX: Final = 1000
"""So many keys are scanned or captured for a query without a pause."""
WITHDRAWN_KEYS_MAX: Final = 10
"""A query beside a paused script indexes that script's keys again, and so does the script's next query."""
STARTS_PER_STEP: Final = 4
WAIT_STEP_SECONDS: Final = 0.002


class _Confirmed(NamedTuple):
    """A query whose read is confirmed."""

    call: Call
    now_ms: int
    """The time that it has to see. If that advanced during a wait, it could need one entry after another."""
    due_s: float
    """The end of its wait."""


class Queries:
    """The waiting and the running queries of one node."""

    def __init__(
        self,
        runner: Runner,
        indexing: Indexing,
        status: ReplicaStatus,
        timers: Timers,
        budget: MemoryBudget,
        finish_reads: Callable[[Call, list[Reply]], None],
    ) -> None:
        self._runner = runner
        self._indexing = indexing
        self._status = status
        self._budget = budget
        self._now = timers.now
        self._finish_reads = finish_reads
        self._machine = machine = runner.machine
        self._db = machine.databases[0]
        self._table = machine.tables.of(IndexTable)
        self.running: dict[ViewJob, None] = {}
        """The oldest first."""
        self._waiting: dict[bytes, deque[_Confirmed]] = {}
        """By the name of their index."""
        self._is_polling = self._has_progressed = False
        runner.long_reads.begin_query = self._begin
        machine.context.index_limits.keeps_too_much = self._keeps_too_much

    def _begin(self, call: Call) -> bool:
        """Take over a query. Return False if it fails at once: the caller then runs it normally, to get the error."""
        name = without_scope(call.commands[0][1])[0]
        query = _Confirmed(call, self._machine.clock.now_ms, self._now() + reading.WAIT_MS / 1000)
        may_wait = not _is_information(call) or self._is_built(name)
        if may_wait and (name in self._waiting or self._obstacle(name)):
            self._let_wait(name, query)
            return True
        return self._start(query)

    def _start(self, query: _Confirmed) -> bool:
        machine = self._machine
        call = query.call
        try:
            [job] = cast("list[Job]", machine.call(machine.select(call.db), call.specs[0], call.commands, WALK))
        except RedanError:
            return False
        call.session.read_at_index = machine.finished_index
        if not isinstance(job, ViewJob):
            self._runner.answer_long(call, job(_ignore_progress), 0)
            return True
        job.due_s = query.due_s
        self.running[job] = None
        self._runner.long_reads.start_job(
            call, partial(_answer, job), partial(self._end_pause, job), partial(self._ended, job)
        )
        return True

    def _ended(self, job: ViewJob) -> None:
        del self.running[job]
        if job.updater.kept_bytes:
            self._indexing.start()

    # -- running queries ----------------------------------------------------------------------------------------------

    def _end_pause(self, job: ViewJob) -> bool:
        """Leave a pause out of a query's time; return whether it must wait for older ones all the same."""
        job.discount_pause()
        return (self._lacks_memory(job) or self._lacks_turn(job)) and not job.reason_to_end()

    def _lacks_memory(self, job: ViewJob) -> bool:
        if job.work.held_bytes <= SMALL_QUERY_BYTES:
            return False
        large = [each for each in self.running if each.work.held_bytes > SMALL_QUERY_BYTES]
        return job is not large[0] and sum([each.work.held_bytes for each in large]) > self._budget.result_bytes_max

    def _lacks_turn(self, job: ViewJob) -> bool:
        long_jobs = (each for each in self.running if each.own_units > LONG_UNITS)
        return job.own_units > LONG_UNITS and job not in islice(long_jobs, LONG_RUNNING_MAX)

    def _keeps_too_much(self, own_bytes: int) -> bool:
        budget = self._budget
        if budget.free_bytes < budget.evicting_free_bytes:
            # What is kept of large hashes is only estimated.
            return own_bytes >= KEPT_HASH_BYTES_MAX
        updaters = {*self._indexing.busy(), *[job.updater for job in self.running]}
        sizes = [updater.kept_bytes for updater in updaters]
        # An index that keeps little is not to blame.
        return sum(sizes) > budget.kept_bytes_max and own_bytes * len(sizes) >= sum(sizes)

    # -- waiting ------------------------------------------------------------------------------------------------------

    def _updater(self, name: bytes) -> Updater | None:
        definition = self._table.find(name)
        return None if definition is None else Indexes.of(self._db).updater(definition)

    def _is_built(self, name: bytes) -> bool:
        updater = self._updater(name)
        return updater is not None and updater.is_built

    def _obstacle(self, name: bytes) -> RedanError | None:
        """Return why a query on an index cannot begin now."""
        updater = self._updater(name)
        db = self._db
        if updater is None:
            return None
        if (
            Indexes.of(db).scan.keys_left(db, updater) > SHORT_SCAN
            or len(updater.dirty) + len(updater.unbuilt) + updater.due_hashes(db) > CAPTURED_KEYS_MAX
            or is_far_behind(updater)
            or len(updater.withdrawn) > WITHDRAWN_KEYS_MAX
        ):
            return Loading(reading.BUILDING)
        if (
            len(self.running) >= RUNNING_MAX
            or len(updater.views) >= RUNNING_PER_INDEX_MAX
            or (updater.kept_bytes and self._keeps_too_much(updater.kept_bytes))
        ):
            return RequestError(reading.TOO_MANY_QUERIES)
        return None

    def _let_wait(self, name: bytes, query: _Confirmed) -> None:
        self._waiting.setdefault(name, deque()).append(query)
        self._indexing.start()
        if not self._is_polling:
            self._is_polling = True
            self._runner.scheduler.add(self, self._poll())

    def _poll(self) -> Task:
        try:
            while self._waiting:
                self._has_progressed = False
                for _ in range(len(self._waiting)):
                    self._machine.between_entries(self._end_some_waits)
                    yield None
                if not self._has_progressed:
                    yield WAIT_STEP_SECONDS
        finally:
            self._is_polling = False

    def _end_some_waits(self) -> None:
        """Serve the first queries of the index whose turn it is."""
        if not self._waiting:
            return
        name = next(iter(self._waiting))
        self._waiting[name] = queue = self._waiting.pop(name)
        updater = self._updater(name)
        if updater is not None and updater.is_scanned and not is_far_behind(updater):
            # Under a load of writes, the dirty keys would never become few enough by themselves.
            updater.capture(self._db, CAPTURED_KEYS_MAX)
        for _ in range(min(STARTS_PER_STEP, len(queue))):
            call, now_ms, due_s = queue[0]
            self._machine.begin_read(now_ms)
            error = self._status.refusal or self._obstacle(name)
            if error is None:
                self._release(queue.popleft())
            elif self._status.refusal or call.session.is_closed or due_s <= self._now():
                queue.popleft()
                self._runner.answer_long(call, self._reply_without_view(call, error), 0)
            else:
                break
            self._has_progressed = True
        if not queue:
            del self._waiting[name]

    def _reply_without_view(self, call: Call, obstacle: RedanError) -> Reply:
        if self._status.refusal or not _is_information(call):
            return ErrorReply(obstacle)
        try:
            return information.progress(self._machine.select(call.db), call.commands[0])
        except RequestError as error:
            return ErrorReply(error)

    def _release(self, query: _Confirmed) -> None:
        call = query.call
        try:
            has_begun = self._start(query)
        except TimestampNeeded:
            self._runner.wait_for_time(call)
            return
        if not has_begun:
            call.session.remove_pending()
            self._finish_reads(call, self._runner.read_call(call))


def _ignore_progress(_units: int) -> None:
    """Stand for the function that a job tells how much it has done."""


def _is_information(call: Call) -> bool:
    return call.specs[0].name == "ft.info"


def _answer(job: ViewJob) -> Reply:
    try:
        return job(_ignore_progress)
    except IndexBehindError:
        raise Loading(reading.BUILDING) from None

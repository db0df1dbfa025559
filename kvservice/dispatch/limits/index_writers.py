"""Slows the writers of an index that is behind, and nobody else. Writes can be ten times as fast as indexing them.

Each node slows its own clients. What decides is the backlog of the index (indexes/indexing) on the leader or on a
majority, whichever is larger; the nodes report it with their condition (cluster/fitness). A minority's backlog slows
nobody.

A command waits if it writes a hash or a document of such an index, also inside a transaction. Reads, scripts and
commands for any type, such as DEL, pass, because locks and queues consist of them. Each slowed index has a token bucket
of indexing time, which fills ever more slowly as the backlog nears STOP_MS. So a pipeline goes on in small parts, and
other clients' writes never queue behind a whole one.

Guarantees: no write is refused, and none waits much longer than WAIT_SECONDS_MAX. Nothing here runs for a command
unless an index is slowed, and none is while the setting ``flow_control`` is off.
Leaves to the caller: keeping writes off the fast paths while ``ReplicaStatus.slows_indexed_writes``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final, NamedTuple

from msgspec import Struct

from kvservice.commands.internal.request_ids import COMMAND_AT
from kvservice.dispatch.holds import Holds
from kvservice.dispatch.indexes import indexing
from kvservice.dispatch.limits.write_limits import Write
from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.protocol.session import LEADER_ONLY, Hold, Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.search.indexes import Indexes
from kvservice.search.updates import Updater
from kvservice.settings.config import Config
from kvservice.state_machine.machine import Machine

TICK_SECONDS: Final = 0.004
PART_MS: Final = 4
"""What a bucket holds. That is about a hundred small documents."""
CHEAP_WAIT_SECONDS: Final = 1.0
WAIT_SECONDS_MAX: Final = 10.0
OVERDUE_RATE: Final = 0.25
"""A write goes on without tokens once it is overdue. Between the two limits, it waits for so long that such writes add
at most this much indexing per second. Otherwise a few clients with large transactions would outrun the index."""
RATE_MIN: Final = 0.02
"""In seconds of indexing per second. Scripts can keep an index behind for ever, which must not starve other writers."""
CALM_SECONDS: Final = 0.5
"""An index stays slowed for so long after its last backlog or held writer, or each pipeline would be a new burst."""
DEBT_MS_MAX: Final = 1000
IS_JSON_BY_GROUP: Final = {"hash": False, "json": True}

# Writers are slowed, and then all but stopped, before queries give up on the index.
assert PART_MS < indexing.SLOW_MS < indexing.STOP_MS < indexing.FAR_BEHIND_MS
assert TICK_SECONDS < CALM_SECONDS < CHEAP_WAIT_SECONDS < WAIT_SECONDS_MAX
# Overdue writes and the lowest rate together leave the index time to catch up.
assert 0 < RATE_MIN + OVERDUE_RATE < 1


class _Bucket(Struct, eq=False):
    """The tokens of one slowed index."""

    needed_s: float
    """When it last lagged, or held a writer."""
    tokens_ms: float = 0.0


class _Wait(NamedTuple):
    """A write that waits for an index."""

    since_s: float
    index_id: int
    indexing_seconds: float


class IndexWriters:
    """The slowed indexes of one node, and the sessions that wait for them."""

    def __init__(
        self,
        config: Config,
        machine: Machine,
        work: indexing.Indexing,
        status: ReplicaStatus,
        timers: Timers,
        holds: Holds,
    ) -> None:
        self.deciding_backlogs_ms: Callable[[], Mapping[int, int]] = self.own_backlogs_ms
        """Returns the backlogs that decide, in the same form. cluster/fitness replaces a single node's own."""
        self._machine = machine
        self._db = machine.databases[0]
        self._indexing = work
        self._status = status
        self._timers = timers
        self._holds = holds
        self._config = config
        self._buckets: dict[int, _Bucket] = {}
        self._waiting: dict[Session, _Wait] = {}
        """The oldest first."""
        self._released: Session | None = None
        self._filled_s = 0.0
        self._is_tick_due = False
        work.on_backlog = self.check

    def own_backlogs_ms(self) -> dict[int, int]:
        """Return the backlog in ms of each index that is behind on this node, by ``Updater.id``.

        The indexes share the node's time, so each also waits for as much work of every other one as it has itself.
        """
        built = sorted([(updater.backlog_ms, updater.id) for updater in self._indexing.busy() if updater.is_built])
        backlogs_ms = {}
        of_smaller_ms = 0
        for position, (work_ms, index_id) in enumerate(built):
            backlog_ms = of_smaller_ms + work_ms * (len(built) - position)
            of_smaller_ms += work_ms
            if backlog_ms > indexing.SLOW_MS:
                backlogs_ms[index_id] = backlog_ms
        return backlogs_ms

    def largest_backlog_ms(self) -> int:
        """Return the backlog of the index that is furthest behind on this node. It waits for all work of the others."""
        return sum(updater.backlog_ms for updater in self._indexing.busy() if updater.is_built)

    def check(self) -> None:
        """Begin to slow writers if an index needs that. From then on, a timer follows the backlogs."""
        if not self._is_tick_due:
            self._fill()

    def must_wait(self, write: Write) -> bool:
        """Return whether a write must wait for an index."""
        if not self._buckets or write.session is self._released:
            return False
        return any(self._buckets[updater.id].tokens_ms <= 0 for updater in self._slowed_indexes_of(write))

    def hold(self, write: Write) -> None:
        """Hold the session of a write until its turn."""
        session = write.session
        slowed = self._slowed_indexes_of(write)
        index_id = min(slowed, key=lambda updater: self._buckets[updater.id].tokens_ms).id
        self._waiting[session] = _Wait(self._timers.now(), index_id, sum(each.key_ms for each in slowed) / 1000)
        self._holds.hold(session, Hold.INDEX)
        session.is_slowed = True

    def charge(self, write: Write) -> None:
        """Take the tokens for a write that goes on."""
        if not self._buckets or not write.spec.is_write:
            return
        if write.session is self._released:
            self._released = None
        for updater in self._slowed_indexes_of(write):
            self._buckets[updater.id].tokens_ms -= updater.key_ms

    def _slowed_indexes_of(self, write: Write) -> list[Updater]:
        session = write.session
        if not write.spec.is_write or session.kind in LEADER_ONLY or session.db or self._db.indexes is None:
            return []
        return [updater for updater in self._indexes_of(write.spec, write.args) if updater.id in self._buckets]

    def _indexes_of(self, spec: CommandSpec, args: Args) -> Iterator[Updater]:
        """Yield an index for each of its keys that a write changes, unless that key is waiting for it already."""
        if spec.take_apart is not None:
            for inner in [args[COMMAND_AT:]] if spec.inside is None else spec.inside(args):
                yield from self._indexes_of(self._machine.table.spec_for(inner), inner)
        elif spec.is_write and spec.group in IS_JSON_BY_GROUP:
            for key in spec.keys_of(args):
                for updater in Indexes.of(self._db).covering(key):
                    if updater.definition.is_on_json == IS_JSON_BY_GROUP[spec.group] and key not in updater.dirty:
                        yield updater

    def _fill(self) -> None:
        backlogs_ms = self.deciding_backlogs_ms() if self._config.flow_control else {}
        now_s = self._timers.now()
        elapsed_s, self._filled_s = now_s - self._filled_s, now_s
        for index_id in [*backlogs_ms, *[wait.index_id for wait in self._waiting.values()]]:
            self._buckets.setdefault(index_id, _Bucket(now_s)).needed_s = now_s
        self._buckets = {
            each: bucket
            for each, bucket in self._buckets.items()
            if self._config.flow_control and now_s < bucket.needed_s + CALM_SECONDS
        }
        for index_id, bucket in self._buckets.items():
            backlog_ms = backlogs_ms.get(index_id, 0)
            rate = max(RATE_MIN, (indexing.STOP_MS - backlog_ms) / max(1, backlog_ms))
            tokens_ms = max(-DEBT_MS_MAX, bucket.tokens_ms) + 1000 * elapsed_s * rate
            bucket.tokens_ms = min(tokens_ms, PART_MS)
        self._is_tick_due = bool(self._buckets)
        self._status.set_slows_indexed_writes(bool(self._buckets))
        if self._buckets:
            self._timers.after(TICK_SECONDS, self._tick)

    def _tick(self) -> None:
        self._waiting = {session: self._waiting[session] for session in self._holds.sessions(Hold.INDEX)}
        self._fill()
        for session, (since_s, index_id, indexing_seconds) in [*self._waiting.items()]:
            wait_seconds = max(CHEAP_WAIT_SECONDS, len(self._waiting) * indexing_seconds / OVERDUE_RATE)
            is_overdue = self._filled_s - since_s >= min(wait_seconds, WAIT_SECONDS_MAX)
            has_ended = self._status.refusal is not None or not self._config.flow_control
            if is_overdue or has_ended or self._buckets[index_id].tokens_ms > 0:
                self._released = session
                self._holds.release(session, Hold.INDEX)
        self._released = None

"""Enforces maxmemory: evicts keys before a write that needs memory is proposed, or refuses the write.

Guarantees: the leader decides before proposing, and evicted keys go through the log by name, so every node evicts the
same keys. A write is refused only if nothing can be evicted and no eviction is in flight. The default limit, which
applies while ``maxmemory`` is not set, evicts nothing under any policy (node/memory_budget).
Leaves to the caller: calling ``make_room`` before each group of writes that may need memory
(dispatch/admission/admitter, ``Room.reserve``).
Bounds: writes that are not applied yet are counted by dispatch/limits/reserved_memory. When memory is far above the
limit, as after CONFIG SET, keys are evicted in slices of SLICE_VICTIMS. A write also evicts a slice, or twice its own
size if that is more, up to VICTIMS_MAX keys. A node that becomes the leader while it installs a snapshot admits what
its clients sent before, because its current keys say nothing about those in the snapshot.
Reference: Redis ``evict.c``, performEvictions and maxmemory-eviction-tenacity.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from time import perf_counter
from typing import Final

from kvservice.commands.generic.keys import selected_database
from kvservice.commands.internal.notifications import EVICT_IF
from kvservice.commands.internal.request_ids import COMMAND_AT
from kvservice.commands.internal.txn import TXN, compared_keys
from kvservice.dispatch.batch import Call
from kvservice.dispatch.clients.pauses import Pauses
from kvservice.dispatch.dispatcher import Dispatcher
from kvservice.dispatch.execution.runner import Runner
from kvservice.dispatch.holds import Holds
from kvservice.dispatch.indexes.indexing import Indexing
from kvservice.dispatch.limits.reserved_memory import bytes_of
from kvservice.dispatch.limits.room import Room
from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.errors import RequestError
from kvservice.keyspace.eviction import VICTIMS_MAX, Evictor, Victim
from kvservice.keyspace.pausing import pieces
from kvservice.node.this_node import ThisNode
from kvservice.observability.logs import Event, Log
from kvservice.observability.shown_commands import logged_keys
from kvservice.observability.stats import Stats
from kvservice.protocol.encoding import decode_commands
from kvservice.protocol.reply import Reply
from kvservice.protocol.session import Hold, Kind, Session
from kvservice.protocol.table import Args, CommandSpec, CommandTable
from kvservice.settings.config import Config
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.cluster_settings import ClusterSettings

SLICE_VICTIMS: Final = 128
"""Keys evicted at a time, in about 5 ms. Other clients are served between two slices."""
EVICTION_FACTOR: Final = 2
EMPTY_BYTES: Final = 8
"""What a node without keys counts: less than any key, but enough that `maxmemory 1` refuses writes, as in Redis."""
AMPLE_ROOM_BYTES: Final = 1 << 30
"""More than clients can add between two ticks. With so much room below the default limit, writes skip the check."""
TXN_NAME: Final = TXN.writing.decode().lower()
POLICY_FIELDS: Final = frozenset({"maxmemory_policy", "maxmemory_samples", "lfu_log_factor", "lfu_decay_time"})

log = Log("eviction")


class EvictionSession(Session):
    """The session in which the node proposes evictions."""

    kind = Kind.EVICTION

    def __init__(self, limit: MemoryLimit) -> None:
        super().__init__(0, "", "", 0.0)
        self._limit = limit

    def deliver(self, replies: list[Reply]) -> None:
        """Count the keys that were deleted."""
        self._limit.evicted(sum(1 for reply in replies if reply == 1))

    def close(self, after_replies: bool = True) -> None:
        """Do nothing: there is no connection."""


class MemoryLimit:
    """Chooses and evicts keys while this node is the leader."""

    def __init__(
        self,
        config: Config,
        table: CommandTable,
        machine: Machine,
        stats: Stats,
        this_node: ThisNode,
        status: ReplicaStatus,
        timers: Timers,
        runner: Runner,
        dispatcher: Dispatcher,
        holds: Holds,
        pauses: Pauses,
        room: Room,
        indexing: Indexing,
        random_source: Callable[[], float],
        now_ms: Callable[[], int],
    ) -> None:
        self._config = config
        self._table = table
        self._machine = machine
        self._stats = stats
        self._status = status
        self._timers = timers
        self._runner = runner
        self._dispatcher = dispatcher
        self._holds = holds
        self._pauses = pauses
        self._room = room
        self._indexing = indexing
        self._budget = this_node.budget
        self._now_ms = now_ms
        self._evictor = Evictor(machine.databases, random_source)
        self._session = EvictionSession(self)
        self._leaving: deque[list[Victim]] = deque()
        """The evictions in flight: one list for each proposal, in the order in which they will be answered."""
        self._overhead_bytes = 0
        self._over_since_s: float | None = None
        """When memory was first seen above the limit; None while it is below."""
        self.refresh()
        self.config_changed(POLICY_FIELDS)
        room.make_room = self.make_room
        room.note_written = self._note_written
        room.evict_and_hold = self._evict_and_hold
        this_node.on_config_changed.append(self.config_changed)

    def refresh(self) -> None:
        """Update the tables and their overhead, the statistics, and whether key accesses are recorded."""
        self._evictor.tidy(self._now_ms())
        self._machine.context.index_limits.caches.fit()
        self._overhead_bytes = self._machine.memory.overhead_bytes
        self._count_time_above()
        self._judge_room()
        self._runner.touch = self._touch if self._evictor.is_tracking else None

    def _judge_room(self) -> None:
        machine, budget = self._machine, self._budget
        indexes = machine.databases[0].indexes
        needed_bytes = machine.memory.used_bytes + (0 if indexes is None else indexes.projected_bytes)
        is_ample = budget.maxmemory - needed_bytes > AMPLE_ROOM_BYTES
        if is_ample != budget.has_ample_room:
            budget.has_ample_room = is_ample
            self._room.update_limits()

    def tick(self) -> None:
        """Refresh, and continue evicting even if no write arrives; call ten times a second."""
        self.refresh()
        self._shrink()

    def _shrink(self) -> None:
        """Evict a slice; the next follows when this one is applied."""
        may_evict = self._config.maxmemory and not self._leaving and not self._pauses.is_paused
        if may_evict and self._status.node.is_leader and self._status.refusal is None:
            self.make_room()

    def _evict_and_hold(self, session: Session) -> bool:
        self._shrink()
        if self._leaving:
            self._holds.hold(session, Hold.EVICTION)
        return bool(self._leaving)

    def _count_time_above(self) -> None:
        stats = self._stats
        limit = self._budget.maxmemory
        if limit and self._machine.memory.used_bytes > limit:
            now_s = perf_counter()
            if self._over_since_s is None:
                self._over_since_s = now_s
            stats.over_limit_now_ms = int((now_s - self._over_since_s) * 1000)
        elif self._over_since_s is not None:
            self._over_since_s = None
            stats.over_limit_ms += stats.over_limit_now_ms
            stats.over_limit_now_ms = 0

    def config_changed(self, fields: frozenset[str]) -> None:
        """Apply a new policy or limit. A lower limit evicts at once, as in Redis."""
        config = self._config
        if fields & POLICY_FIELDS:
            self._evictor.configure(
                config.maxmemory_policy,
                config.maxmemory_samples,
                self._now_ms(),
                config.lfu_log_factor,
                config.lfu_decay_time,
            )
            self._runner.touch = self._touch if self._evictor.is_tracking else None
        self._judge_room()
        if "maxmemory" in fields:
            self._shrink()

    def make_room(self, commands: Sequence[Args] = (), write_bytes: int = 0) -> bool:
        """If memory is above the limit, evict a slice before ``commands`` or ``write_bytes`` are written.

        Return False if a write that needs memory must be refused.
        """
        used = self._machine.memory.key_bytes + self._overhead_bytes or EMPTY_BYTES
        excess = used - self._evictor.leaving_bytes - self._budget.maxmemory
        if self._status.node.is_restoring:
            return True
        if excess <= 0:
            self._indexing.project()
            indexes = self._machine.databases[0].indexes
            return indexes is None or not indexes.projected_bytes or self._has_room_beside(indexes.projected_bytes)
        if self._config.maxmemory is None:
            return False
        started = perf_counter()
        victims = self._victims(excess, write_bytes or bytes_of(commands))
        self._stats.latency.note("eviction-cycle", (perf_counter() - started) * 1000)
        if not victims:
            return bool(self._leaving)
        by_database: dict[int, list[Victim]] = {}
        for victim in victims:
            by_database.setdefault(victim[0], []).append(victim)
        for database, leaving in by_database.items():
            self._leaving.append(leaving)
            self._session.db = database
            self._dispatcher.propose(self._session, self._evictions([key for _database, key in leaving]))
        return True

    def _has_room_beside(self, projected_bytes: int) -> bool:
        """Return whether writes leave room for the indexes that are being built. No key is evicted for a projection."""
        machine = self._machine
        budget = self._budget
        if machine.memory.used_bytes + projected_bytes <= budget.maxmemory:
            return True
        # Eviction can make the room once the rows exist.
        if budget.maxmemory_policy.startswith("volatile"):
            return any(database.expiry_count for database in machine.databases)
        return budget.maxmemory_policy != "noeviction"

    def _evictions(self, keys: list[bytes]) -> list[Args]:
        """Return the commands that evict keys.

        Writes that are not applied yet precede them in the log and may invalidate the choice. So each command carries
        the conditions under which its key was chosen.
        """
        machine = self._machine
        among = self._config.maxmemory_policy.partition("-")[0].encode()
        settings_digest = b"%d" % machine.tables.of(ClusterSettings).digest
        return [[EVICT_IF, key, among, settings_digest] for key in keys]

    def _victims(self, excess: int, write_bytes: int) -> list[Victim]:
        """Choose a slice of victims unless one is in flight, plus enough to free twice the size of the write.

        So memory above the limit shrinks however fast clients write, and a small write waits for few evictions.
        """
        evictor = self._evictor
        now_ms = self._now_ms()
        before = evictor.leaving_bytes
        victims = [] if self._leaving else evictor.victims(excess, now_ms, SLICE_VICTIMS)
        wanted = min(excess, EVICTION_FACTOR * write_bytes) - (evictor.leaving_bytes - before)
        if wanted > 0:
            victims += evictor.victims(wanted, now_ms, VICTIMS_MAX - len(victims))
        return victims

    def evicted(self, count: int) -> None:
        """Note that the victims of the oldest proposal were deleted."""
        self._stats.evicted_keys += count
        self._evictor.settled(victims := self._leaving.popleft())
        if count:
            self._free_rows(victims)
            if self._config.log_level == "debug":
                chosen = logged_keys(key for _database, key in victims)
                log.debug(Event.KEYS_EVICTED, count=count, db=victims[0][0], chosen=chosen)
        self._overhead_bytes = self._machine.memory.overhead_bytes
        holds = self._holds
        for session in holds.sessions(Hold.EVICTION):
            # The invalidations are sent first: they were scheduled when the keys were deleted.
            self._timers.soon(partial(holds.release, session, Hold.EVICTION))
        if count and not self._leaving:
            self._timers.after(0.0, self._shrink)

    def _free_rows(self, victims: list[Victim]) -> None:
        """Stop counting the rows of evicted keys now. Otherwise more keys would be evicted for the same memory."""
        machine = self._machine
        db = machine.databases[0]
        if db.indexes is not None:
            for some in pieces(victims):
                db.indexes.forget([key for number, key in some if not number and db.peek(key) is None])

    def _touch(self, call: Call) -> None:
        if not call.session.no_touch:
            self._touch_keys(call.db, zip(call.specs, call.commands, strict=True), self._now_ms())

    def _note_written(self, payload: bytes) -> None:
        """Record the uses of keys in a follower's batch of writes. It reports only its reads."""
        self._touch_keys(0, self._with_specs(decode_commands(payload)), self._now_ms())

    def _with_specs(self, commands: Iterable[Args]) -> Iterator[tuple[CommandSpec, Args]]:
        return ((self._table.spec_for(args), args) for args in commands)

    def _touch_keys(self, db: int, commands: Iterable[tuple[CommandSpec, Args]], now_ms: int) -> None:
        """Record the use of the commands' keys. A script uses none itself; the commands that it calls come here."""
        for spec, args in commands:
            if spec.take_apart is not None:
                if spec.name.startswith(TXN_NAME):
                    self._evictor.touch(db, compared_keys(args), now_ms, is_read=not spec.is_write)
                inside = [args[COMMAND_AT:]] if spec.inside is None else spec.inside(args)
                self._touch_keys(db, self._with_specs(inside), now_ms)
            elif spec.name == "select":
                with suppress(RequestError):  # A script may call it with anything.
                    db = selected_database(self._machine.context, args)
            elif spec.touches_keys and not spec.is_script:
                # A malformed command fails, and uses no key.
                with suppress(RequestError):
                    self._evictor.touch(db, spec.keys_of(args), now_ms, is_read=not spec.is_write)

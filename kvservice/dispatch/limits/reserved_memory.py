"""Estimates the memory needed by the writes that the leader has admitted but not applied yet.

A write is in the log before it runs, and every node must apply it, again at every restart. So its memory has to be
accounted for before it is proposed. The estimate may be too high, and therefore does not refuse or evict by itself.
While it fills the remaining room, further writes wait until the earlier ones are applied, and are then judged by the
memory actually in use.

A transaction cannot wait between its commands. It is refused if they would add more than the remaining room.
One command may exceed that room, but not the memory that a node has for such a limit (dispatch/limits/growth).

Unless ``maxmemory`` is set to a size, a write that adds far more than its own size, such as SETRANGE or COPY
(commands/base/growth), must also leave the data below two thirds of the smallest voter's memory.

Guarantees: writes exceed ``maxmemory`` by at most a sixteenth of it or 1 MiB, plus what one command or pipeline adds.
Leaves to the caller: evicting and refusing by the memory in use (dispatch/limits/maxmemory).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Final

from kvservice.dispatch.admission.plain_commands import unwrapped
from kvservice.dispatch.batch import COMMAND_BYTES, Batch
from kvservice.dispatch.holds import Holds
from kvservice.dispatch.limits.growth import PredictedSizes, StoredSizes, estimate_growth, excess_bytes_max
from kvservice.dispatch.limits.write_limits import Growth, Place, Write
from kvservice.dispatch.status import ReplicaStatus, Timers
from kvservice.errors import OutOfMemory
from kvservice.keyspace.values import STRING_BYTES_MAX
from kvservice.node.memory_budget import data_bytes_within
from kvservice.protocol.session import REMOTE, Hold
from kvservice.protocol.table import Args, CommandSpec
from kvservice.settings.config import Config
from kvservice.state_machine.machine import Machine

ROOM_BYTES_MIN: Final = 1024 * 1024
ROOM_SHARE: Final = 16
"""Even a full cache has 1/16 of its limit as room. With less, its writes would wait for each other's commits."""
LARGE_BYTES: Final = 64 * 1024
"""A write that adds less is no more dangerous than a SET."""
NO_LIMIT: Final = 1 << 62
_SIZES_AFTER: Final = attrgetter("sizes_after")
NO_GROWTH: Final = Growth({}, 0, 0, 0)


class _Reserved:
    """What the writes of one batch will add."""

    __slots__ = ("size_bytes", "sizes")

    def __init__(self) -> None:
        self.size_bytes = 0
        self.sizes: dict[Place, int] = {}


class ReservedMemory:
    """The memory reserved for each batch in flight, and the sessions that wait for room."""

    def __init__(
        self,
        config: Config,
        machine: Machine,
        status: ReplicaStatus,
        timers: Timers,
        holds: Holds,
        batch_to_propose: Callable[[], Batch | None],
    ) -> None:
        # batch_to_propose: opens and returns the batch that the next write joins; None unless this node can propose.
        self._batch_to_propose = batch_to_propose
        self._config = config
        self._machine = machine
        self._status = status
        self._timers = timers
        self._holds = holds
        self._batches: dict[Batch, _Reserved] = {}
        """Oldest first."""
        self._collected = _Reserved()
        """For the writes that the compiled front is collecting. They enter the log after all others so far."""
        self._recorded: list[dict[Place, int]] = []
        """The ``sizes`` of the batches that have any, newest first."""
        self._waiting = holds.sessions(Hold.MEMORY)
        self.size_bytes = 0
        self.process_bytes = NO_LIMIT
        """The memory available to the smallest voter. The assembly sets it from the budget."""

    # -- how much room there is ---------------------------------------------------------------------------------------

    @property
    def _limit_bytes(self) -> int:
        return self._status.maxmemory or self._config.maxmemory or data_bytes_within(self.process_bytes)

    @property
    def room_bytes(self) -> int:
        """How much the writes that are not applied yet may add."""
        return self._room_above(self._machine.memory.used_bytes)

    def _room_above(self, used_bytes: int) -> int:
        limit = self._limit_bytes
        return max(limit - used_bytes, limit // ROOM_SHARE, ROOM_BYTES_MIN)

    @property
    def string_bytes_max(self) -> int:
        """The length to which a command may grow a string. Beyond ``value_bytes_max``, ``refusal`` demands room."""
        config = self._config
        if self._status.maxmemory and config.maxmemory and "value_bytes_max" not in config.model_fields_set:
            return STRING_BYTES_MAX
        return config.value_bytes_max

    @property
    def is_full(self) -> bool:
        """Whether the next write that needs memory has to wait. Hot path."""
        size_bytes = self.size_bytes
        may_be_full = size_bytes > ROOM_BYTES_MIN and size_bytes > self._status.maxmemory // ROOM_SHARE
        return may_be_full and size_bytes > self.room_bytes

    def refusal(self, growth: Growth, stored_bytes: int = 0) -> OutOfMemory | None:
        """Return the error for a write that is too large regardless of other writes in flight, or None.

        ``stored_bytes``: what a running script has added to the databases already.
        """
        if growth.added_bytes < LARGE_BYTES:
            return None
        used_bytes = self._machine.memory.used_bytes - stored_bytes
        if growth.added_bytes - growth.largest_bytes > self._room_above(used_bytes):
            return OutOfMemory(f"these commands would add about {growth.added_bytes} bytes, and there is no such room")
        is_beyond_value = growth.string_bytes > self._config.value_bytes_max + LARGE_BYTES
        if is_beyond_value and growth.string_bytes > self._room_above(used_bytes + self.size_bytes):
            return OutOfMemory(f"a string would grow by about {growth.string_bytes} bytes, and there is no such room")
        excess_bytes = growth.added_bytes - self._room_above(used_bytes + self.size_bytes)
        if excess_bytes > max(excess_bytes_max(self._limit_bytes, self.process_bytes), self._config.value_bytes_max):
            return OutOfMemory(f"this command would need about {growth.added_bytes} bytes, and there is no such room")
        if not self._config.maxmemory and used_bytes + growth.added_bytes > data_bytes_within(self.process_bytes):
            return OutOfMemory(
                f"this command would add about {growth.added_bytes} bytes, and the process may have only "
                f"{self.process_bytes} in all"
            )
        return None

    # -- what a write will add ----------------------------------------------------------------------------------------

    def growth_of(self, db: int, spec: CommandSpec, args: Args) -> Growth:
        """Estimate the growth that a command causes when it runs after the writes already admitted."""
        if spec.sizes_after is None and spec.take_apart is None:
            return NO_GROWTH
        if spec.inside is not None and not self._machine.table.may_have(spec.inside(args), _SIZES_AFTER):
            return NO_GROWTH
        commands = [*unwrapped(self._machine.table, spec, args)]
        if all(its_spec.sizes_after is None for its_spec, _command in commands):
            return NO_GROWTH
        sizes = self.predicted(db)
        # A Txn has two branches, of which only one runs.
        if spec.group == "transactions":
            sizes.swappable_count = min(self._machine.context.database_count, len(sizes.databases))
        return estimate_growth(sizes, commands)

    def predicted(self, db: int, *, with_collected: bool = False) -> PredictedSizes:
        """Return the keys as they will be after the writes that are admitted already."""
        in_flight = [self._collected.sizes, *self._recorded] if with_collected else self._recorded
        return PredictedSizes(self._machine.databases, db, in_flight)

    def sizes_in(self, db: int) -> StoredSizes:
        """Return the keys as the next write of the compiled front will find them. Hot path."""
        if self._recorded or self._collected.sizes:
            return self.predicted(db, with_collected=True)
        return StoredSizes(self._machine.databases[db])

    # -- reserving, and waiting ---------------------------------------------------------------------------------------

    def reserve(self, batch: Batch, size_bytes: int, growth: Growth = NO_GROWTH) -> None:
        """Reserve memory for writes that are about to join the open batch, until that batch is applied. Hot path."""
        reserved = self._batches.get(batch)
        if reserved is None:
            reserved = self._batches[batch] = _Reserved()
        size_bytes += growth.added_bytes
        if growth.copies:
            # The keys of fast-path writes are not recorded, so any write in flight may enlarge what is copied.
            size_bytes += growth.copies * (self._status.node.bytes_pending + batch.payload_bytes)
        reserved.size_bytes += size_bytes
        self.size_bytes += size_bytes
        if growth.sizes:
            is_first = not reserved.sizes
            reserved.sizes.update(growth.sizes)
            if is_first:
                self._list_recorded()

    def _list_recorded(self) -> None:
        self._recorded = [reserved.sizes for reserved in reversed(self._batches.values()) if reserved.sizes]

    def collect(self, growth: Growth, unsent_bytes: int) -> None:
        """Reserve memory for a write of the compiled front, which has collected ``unsent_bytes`` so far."""
        size_bytes = growth.added_bytes
        if growth.copies and (batch := self._batch_to_propose()) is not None:
            # As in ``reserve``.
            size_bytes += growth.copies * (self._status.node.bytes_pending + batch.payload_bytes + unsent_bytes)
        self._collected.size_bytes += size_bytes
        self._collected.sizes.update(growth.sizes)
        self.size_bytes += size_bytes

    def end_collecting(self, *, is_enqueued: bool) -> None:
        """Pass what ``collect`` has reserved to the open batch, or free it. Hot path."""
        collected = self._collected
        if not (collected.size_bytes or collected.sizes):
            return
        self._collected = _Reserved()
        self.size_bytes -= collected.size_bytes
        if is_enqueued and (batch := self._batch_to_propose()) is not None:
            self.reserve(batch, 0, Growth(collected.sizes, collected.size_bytes, 0, 0))
        else:
            self._release_soon()

    def needs_room(self, spec: CommandSpec, growth: Growth) -> bool:
        """Return whether a write may add enough to be accounted for."""
        return bool(growth.sizes) or (spec.deny_oom and self._status.is_room_limited)

    def reserve_command(self, spec: CommandSpec, args: Args, growth: Growth) -> None:
        """Reserve memory for one write that is about to join the open batch, if this node is the leader."""
        if self.needs_room(spec, growth) and (batch := self._batch_to_propose()) is not None:
            self.reserve(batch, bytes_of([args]), growth)

    def must_wait(self, write: Write) -> bool:
        """Return whether a write must wait for room."""
        # A forwarded call is not split for lack of memory: if this node lost its leadership between the parts, the
        # forwarding node could not retry the rest.
        if not (write.spec.deny_oom or write.growth.added_bytes) or (write.position and write.session.kind is REMOTE):
            return False
        return bool(self._status.maxmemory or write.growth.added_bytes or write.growth.copies) and self.is_full

    def hold(self, write: Write) -> None:
        """Hold the session of a write until there is room."""
        self._holds.hold(write.session, Hold.MEMORY)

    def charge(self, write: Write) -> None:
        """Reserve memory for a write that goes on."""
        self.reserve_command(write.spec, write.args, write.growth)

    def ended(self, batch: Batch) -> None:
        """Free the reservation of a batch that was applied or refused. Hot path."""
        if batch in self._batches:
            reserved = self._batches.pop(batch)
            self.size_bytes -= reserved.size_bytes
            if reserved.sizes:
                self._list_recorded()
            self._release_soon()

    def clear(self) -> None:
        """Free all reservations, because the leader has changed."""
        self._batches.clear()
        self._collected, self._recorded = _Reserved(), []
        self.size_bytes = 0
        self._release_soon()

    def _release_soon(self) -> None:
        if self._waiting:
            self._timers.after(0, self._release_waiting)

    def _release_waiting(self) -> None:
        for session in [*self._waiting]:
            if not self.is_full:
                self._holds.release(session, Hold.MEMORY)


def bytes_of(commands: Sequence[Args]) -> int:
    """Estimate the memory needed to store the arguments of some commands."""
    return sum([sum(map(len, args)) for args in commands]) + COMMAND_BYTES * len(commands)

"""The memory that writes will add which the leader has admitted and not applied yet.

A write is in the log before it runs, and every node has to apply it, also at every restart. So the memory that it needs
has to be counted before it is proposed. That is an estimate, which may be too high. For this reason it refuses nothing
and evicts nothing by itself: while the estimate fills the room that is left, further writes wait until the earlier ones
are applied, and are then judged by the memory that is really used.

A transaction cannot wait between its commands. It is refused if they would add more than the room that is left.

Without ``maxmemory``, two thirds of the memory that the process may have take its place, but only for writes that
add far more than their own bytes (commands/base/growth).

Guarantees: writes exceed ``maxmemory`` by at most a sixteenth of it or 1 MiB, and what one command or pipeline adds.
Leaves to the caller: evicting and refusing by the memory that is used (dispatch/leader/maxmemory).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from kvservice.commands.internal import request_ids
from kvservice.dispatch.batch import COMMAND_BYTES, Batch
from kvservice.errors import OutOfMemory, RequestError
from kvservice.keyspace.slots import slot_of
from kvservice.keyspace.values import cost_of
from kvservice.observability.process_memory import process_memory_bytes
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec

if TYPE_CHECKING:
    from kvservice.dispatch.service import Service

ROOM_BYTES_MIN: Final = 1024 * 1024
ROOM_SHARE: Final = 16
"""A full cache always has this part of its limit as room. With less, its writes would wait for each other's commits."""
LARGE_BYTES: Final = 64 * 1024
"""A write that adds less is no more dangerous than a SET."""
NO_LIMIT: Final = 1 << 62

Place = tuple[int, bytes]
"""Database and key."""


class Growth(NamedTuple):
    """What one command, with those inside it, will do to the sizes of keys."""

    sizes: dict[Place, int]
    added_bytes: int
    largest_bytes: int
    """The most that a single command inside adds."""
    copies: int
    """How many commands inside store what they read of other keys."""


NO_GROWTH: Final = Growth({}, 0, 0, 0)


class _Reserved:
    """What the writes of one batch will add."""

    __slots__ = ("size_bytes", "sizes")

    def __init__(self) -> None:
        self.size_bytes = 0
        self.sizes: dict[Place, int] = {}


class AdmittedWrites:
    """The writes that one node has admitted as the leader."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._batches: dict[Batch, _Reserved] = {}
        """Oldest first."""
        self._waiting: dict[Session, None] = {}
        self.size_bytes = 0
        self.process_bytes = process_memory_bytes()
        """The memory that the system gives this process."""

    # -- how much room there is ---------------------------------------------------------------------------------------

    @property
    def _limit_bytes(self) -> int:
        return self._service.maxmemory or self.process_bytes * 2 // 3

    @property
    def room_bytes(self) -> int:
        """How much the writes that are not applied yet may add."""
        limit = self._limit_bytes
        return max(limit - self._service.machine.memory.used_bytes, limit // ROOM_SHARE, ROOM_BYTES_MIN)

    @property
    def overflow_bytes(self) -> int:
        """A size of the keys that admitted writes do not reach, and at which the process is in danger."""
        maxmemory = self._service.config.maxmemory
        return max(maxmemory * 5 // 4, self.process_bytes // 2) if maxmemory else self.process_bytes * 2 // 3

    @property
    def is_full(self) -> bool:
        """Whether the next write that needs memory has to wait; hot."""
        sure_bytes = max(self._service.maxmemory // ROOM_SHARE, ROOM_BYTES_MIN)
        return self.size_bytes > sure_bytes and self.size_bytes > self.room_bytes

    def refusal(self, growth: Growth) -> OutOfMemory | None:
        """Return why a write that needs memory is too large, whatever else is under way."""
        if growth.added_bytes < LARGE_BYTES:
            return None
        if growth.added_bytes - growth.largest_bytes > self.room_bytes:
            return OutOfMemory(f"these commands would add about {growth.added_bytes} bytes, and there is no such room")
        used_bytes = self._service.machine.memory.used_bytes
        if not self._service.maxmemory and used_bytes + growth.added_bytes > self._limit_bytes:
            return OutOfMemory(
                f"this command would add about {growth.added_bytes} bytes, and the process may have only "
                f"{self.process_bytes} in all"
            )
        return None

    # -- what a write will add ----------------------------------------------------------------------------------------

    def growth_of(self, db: int, spec: CommandSpec, args: Args) -> Growth:
        """Return what a command will do to the sizes of keys, behind the writes that were admitted before it."""
        if spec.sizes_after is None and spec.take_apart is None:
            return NO_GROWTH
        commands = [*self._commands_in(spec, args)]
        if all(its_spec.sizes_after is None for its_spec, _command in commands):
            return NO_GROWTH
        sizes: dict[Place, int] = {}
        added = largest = copies = 0

        def size_of(key: bytes) -> int:
            return sizes[db, key] if (db, key) in sizes else self._size_at((db, key))

        for its_spec, command in commands:
            if its_spec.name == "select":
                db = int(command[1])
            elif its_spec.sizes_after is not None:
                # A command with wrong arguments fails when it runs, and adds nothing.
                with suppress(RequestError):
                    after = its_spec.sizes_after(command, size_of)
                    more = max(0, sum([size - size_of(key) for key, size in after.items()]))
                    sizes.update(((db, key), size) for key, size in after.items())
                    added, largest = added + more, max(largest, more)
                    copies += its_spec.deny_oom and len(its_spec.keys_of(command)) > 1
            elif its_spec.deny_oom:
                carried = bytes_of([command])
                sizes.update({(db, key): size_of(key) + carried for key in its_spec.keys_of(command)})
        return Growth(sizes, added, largest, copies)

    def _commands_in(self, spec: CommandSpec, args: Args) -> Iterator[tuple[CommandSpec, Args]]:
        if spec.take_apart is None:
            yield spec, args
            return
        for command in [args[request_ids.COMMAND_AT :]] if spec.inside is None else spec.inside(args):
            yield from self._commands_in(self._service.table.spec_for(command), command)

    def _size_at(self, place: Place) -> int:
        for reserved in reversed(self._batches.values()):
            if place in reserved.sizes:
                return reserved.sizes[place]
        index, key = place
        db, slot = self._service.machine.databases[index], slot_of(key)
        value = db.values[slot].get(key)
        is_expired = (db.expires[slot] or {}).get(key, NO_LIMIT) <= db.clock.stamp_ms
        return 0 if value is None or is_expired else cost_of(value)

    # -- reserving, and waiting ---------------------------------------------------------------------------------------

    def reserve(self, size_bytes: int, growth: Growth = NO_GROWTH) -> None:
        """Count writes that are about to join the open batch, until that is applied; hot."""
        batch = self._service.router.open_batch()
        reserved = self._batches.get(batch)
        if reserved is None:
            reserved = self._batches[batch] = _Reserved()
        size_bytes += growth.added_bytes
        if growth.copies:
            # Nobody notes to which keys plain writes go, so all that are under way may be in what is copied.
            size_bytes += growth.copies * (self._service.node.bytes_pending + batch.payload_bytes)
        reserved.size_bytes += size_bytes
        self.size_bytes += size_bytes
        if growth.sizes:
            reserved.sizes.update(growth.sizes)

    def makes_wait(self, session: Session, spec: CommandSpec, growth: Growth) -> bool:
        """Tell whether a write has to wait for room; the caller is to be held then, and is released from here."""
        if (
            not spec.deny_oom
            or not (self._service.maxmemory or growth.added_bytes or growth.copies)
            or not self.is_full
        ):
            return False
        self._waiting[session] = None
        return True

    def forget(self, session: Session) -> None:
        """Learn that a caller was released."""
        self._waiting.pop(session, None)

    def ended(self, batch: Batch) -> None:
        """Learn that a batch was applied, or will not be; hot."""
        if batch in self._batches:
            self.size_bytes -= self._batches.pop(batch).size_bytes
            self._release_soon()

    def clear(self) -> None:
        """Learn that the leadership has changed."""
        self._batches.clear()
        self.size_bytes = 0
        self._release_soon()

    def _release_soon(self) -> None:
        if self._waiting:
            self._service.after(0, self._release)

    def _release(self) -> None:
        for session in [*self._waiting]:
            if session in self._waiting and not self.is_full:
                self._service.release(session)


def bytes_of(commands: Sequence[Args]) -> int:
    """Return about how much memory commands need for what they carry."""
    return sum([sum(map(len, args)) for args in commands]) + COMMAND_BYTES * len(commands)

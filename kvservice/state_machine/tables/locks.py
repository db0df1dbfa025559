"""The holders and waiters of locks. This is part of the lease table (state_machine/tables/leases).

A lock is held by a lease. Calls wait for it in log order. When it is released, it goes to the lease of the first call,
and all waiting calls of that lease succeed: a client that lost its connection may be waiting on two nodes at once.

Guarantees: a free lock has no waiters, except between ``release`` and ``give``.
Leaves to the caller: issuing tokens, and checking which leases have expired.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from kvservice.errors import LeaseFull, LeaseNotFound, Overloaded
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.state_machine.tables.registry import Record, checksum_of
from kvservice.structures.untracked import untracked
from replication.wiring import unconnected

LOCKS_MAX: Final = 10_000
"""Per lease. Handing over this many locks takes about 30 ms."""
LOCKS_BYTES_MAX: Final = 64 * 1024 * 1024
"""The limit for all held locks: about 200,000 with names of 20 bytes."""
LOCK_BYTES: Final = 300
"""What a lock costs besides its name."""
WAITS_MAX: Final = 100_000


class Lock(NamedTuple):
    """A lock that is held."""

    name: bytes
    lease: int
    token: int
    """The fencing token: greater than every earlier token of any lock."""


class LockWait(NamedTuple):
    """A call that waits."""

    call: bytes
    """The unique name of the call."""
    lock: bytes
    lease: int


def _put[Key, Part](groups: dict[Key, dict[bytes, Part]], key: Key, name: bytes, part: Part) -> None:
    """Add a name to its group, which may be new."""
    groups.setdefault(key, untracked({}))[name] = part


def _discard[Key, Part](groups: dict[Key, dict[bytes, Part]], key: Key, name: bytes) -> None:
    """Remove a name from its group, and the group if it is then empty."""
    group = groups[key]
    del group[name]
    if not group:
        del groups[key]


class Locks:
    """All locks."""

    def __init__(self) -> None:
        self._held: dict[bytes, Lock] = untracked({})
        self._names: dict[int, dict[bytes, None]] = untracked({})
        """Names of the locks that each lease holds, if it holds any."""
        self._waits: dict[bytes, LockWait] = untracked({})
        """By call name, in log order."""
        self._queues: dict[bytes, dict[bytes, LockWait]] = untracked({})
        """The same by lock."""
        self._calls: dict[int, dict[bytes, None]] = untracked({})
        """Calls of each lease, if any waits."""
        self.digest = 0
        self.bytes_used = 0
        self.on_end: Callable[[bytes, Reply], None] = unconnected()
        """Called when a call stops waiting, with the token, 0 if its lease cancelled, or an error if the lease
        ended."""

    @property
    def held_count(self) -> int:
        """How many locks are held."""
        return len(self._held)

    @property
    def wait_count(self) -> int:
        """How many calls wait."""
        return len(self._waits)

    # -- holding ------------------------------------------------------------------------------------------------------

    def holder(self, name: bytes) -> Lock | None:
        """Return a lock if it is held."""
        return self._held.get(name)

    def names_of(self, lease: int) -> list[bytes]:
        """Return the locks that a lease holds."""
        return [*self._names.get(lease, ())]

    def holders(self) -> Iterable[int]:
        """Return the leases that hold a lock, in no particular order."""
        return self._names.keys()

    def are_used_by(self, lease: int) -> bool:
        """Return whether a lease holds a lock or waits for one."""
        return bool(self._names.get(lease) or self._calls.get(lease))

    def make_room(self, lease: int, name: bytes) -> None:
        """Check that a lease can hold one more lock. Raise LeaseFull or Overloaded."""
        if len(self._names.get(lease, ())) >= LOCKS_MAX:
            raise LeaseFull(f"the lease has {LOCKS_MAX} locks, and more are not allowed")
        if self.bytes_used + LOCK_BYTES + len(name) > LOCKS_BYTES_MAX:
            raise Overloaded("too many locks of the cluster are held")

    def give(self, name: bytes, lease: int, token: int) -> None:
        """Grant a free lock to a lease, and complete that lease's calls that wait for it."""
        self._hold(Lock(name, lease, token))
        for call in [wait.call for wait in self._queues.get(name, {}).values() if wait.lease == lease]:
            self.leave(call, token)

    def _hold(self, lock: Lock) -> None:
        self._held[lock.name] = untracked(lock)
        _put(self._names, lock.lease, lock.name, None)
        self.bytes_used += LOCK_BYTES + len(lock.name)
        self.digest += checksum_of(lock)

    def release(self, name: bytes) -> None:
        """Release a held lock. ``first_of`` names the next holder."""
        lock = self._held.pop(name)
        _discard(self._names, lock.lease, name)
        self.bytes_used -= LOCK_BYTES + len(name)
        self.digest -= checksum_of(lock)

    # -- waiting ------------------------------------------------------------------------------------------------------

    def wait(self, call: bytes, name: bytes, lease: int) -> None:
        """Add a call to the end of a lock's queue, unless it is queued already. Raise Overloaded."""
        if call in self._waits:
            return
        if len(self._waits) >= WAITS_MAX:
            raise Overloaded("too many calls of the cluster wait for locks")
        self._wait(LockWait(call, name, lease))

    def _wait(self, wait: LockWait) -> None:
        self._waits[wait.call] = untracked(wait)
        _put(self._queues, wait.lock, wait.call, wait)
        _put(self._calls, wait.lease, wait.call, None)
        self.digest += checksum_of(wait)

    def is_waiting(self, call: bytes) -> bool:
        """Return whether a call waits."""
        return call in self._waits

    def first_of(self, name: bytes) -> int | None:
        """Return the lease whose turn is next, or None if nobody waits."""
        queue = self._queues.get(name)
        return None if queue is None else next(iter(queue.values())).lease

    def waiters(self, name: bytes) -> list[int]:
        """Return the leases that wait for a lock, in the order of their turns."""
        return [*dict.fromkeys(wait.lease for wait in self._queues.get(name, {}).values())]

    def count_waiting(self, name: bytes) -> int:
        """Return how many leases wait for a lock."""
        return len(self.waiters(name))

    def leave(self, call: bytes, reply: Reply) -> None:
        """End a call's wait with a reply, if it is waiting."""
        wait = self._waits.pop(call, None)
        if wait is None:
            return
        _discard(self._queues, wait.lock, call)
        _discard(self._calls, wait.lease, call)
        self.digest -= checksum_of(wait)
        self.on_end(call, reply)

    def stop_waiting(self, name: bytes, lease: int) -> None:
        """Cancel all calls of a lease that wait for a lock."""
        for call in [call for call in self._calls.get(lease, ()) if self._waits[call].lock == name]:
            self.leave(call, 0)

    def forget(self, lease: int) -> list[bytes]:
        """Fail the waiting calls of an ended lease and release its locks; return their names."""
        for call in [*self._calls.get(lease, ())]:
            self.leave(call, ErrorReply(LeaseNotFound()))
        names = self.names_of(lease)
        for name in names:
            self.release(name)
        return names

    # -- snapshots and digest -----------------------------------------------------------------------------------------

    def records(self) -> Iterable[Record]:
        """Return a record for each lock, and one for each call that waits, in order."""
        parts: list[Lock | LockWait] = [*self._held.values(), *self._waits.values()]
        return ([*part] for part in parts)

    def load(self, record: Record) -> None:
        """Load one record of a snapshot."""
        match record:
            case [bytes(name), int(lease), int(token)] if name not in self._held:
                self._hold(Lock(name, lease, token))
            case [bytes(call), bytes(name), int(lease)] if name in self._held and call not in self._waits:
                self._wait(LockWait(call, name, lease))
            case _:
                raise ValueError("no lease")

    def take(self, other: Locks) -> None:
        """Replace the content with that of another instance."""
        self._held, self._names, self._waits = other._held, other._names, other._waits
        self._queues, self._calls = other._queues, other._calls
        self.digest, self.bytes_used = other.digest, other.bytes_used

"""Leases, as replicated state. A lease has a TTL that its owner keeps renewing. Keys and locks can be attached to it.

An attached key has the lease's deadline as its expiry time. It therefore expires on every node without a write, and
write commands need not know about leases: giving a key another expiry time, or none, detaches it. This table records
which keys were attached. Renewing a lease moves the expiry time of those that still have the old deadline, and forgets
the others:

    overwritten, persisted, deleted, given another expiry time   detached
    renamed, moved, or exchanged by SWAPDB                       detached; keeps its current expiry time
    written without changing its TTL (APPEND, SET … KEEPTTL)     stays attached
    given exactly the lease's deadline, to the millisecond       stays attached

Once the log has passed its deadline, a lease does not exist for any command. The leader proposes its removal
(dispatch/expiry/expired_leases), and its locks go to the next waiters.

Guarantees: lease numbers and lock tokens only grow, even after a restore from an old backup, because they are never
below the log's time in ms, plus all by which that was set back. No token is issued twice. The digest is updated only
when a lease changes.
Leaves to the caller: checking with ``live`` that a lease has not expired before using it.
Reference: etcd's leases.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from heapq import heapify, heappop, heappush, heapreplace
from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple

import google_crc32c

from kvservice.errors import LeaseFull, LeaseNotFound, Overloaded
from kvservice.keyspace.pausing import pause
from kvservice.state_machine.tables.blocked_clients import NEVER_MS
from kvservice.state_machine.tables.locks import Lock, Locks
from kvservice.state_machine.tables.registry import Record, TableFormat, register
from kvservice.structures.id_map import FULL, IdMap
from kvservice.structures.untracked import untracked
from replication.wiring import unconnected

if TYPE_CHECKING:
    from kvservice.keyspace.database import Database

LEASES_MAX: Final = 200_000
KEYS_MAX: Final = 10_000
"""Per lease. Renewing this many keys takes about 30 ms."""
BYTES_MAX: Final = 256 * 1024 * 1024
"""The limit for all attached keys: about 600,000 keys of 20 bytes."""
KEY_BYTES: Final = 400
"""The overhead of an attached key: a tuple, entries in two dicts, and a second copy of the key."""
LOOKS_MAX: Final = 1_000
"""Deadlines checked per event-loop turn: about a millisecond."""
PARTS_MAX: Final = 500
"""A batch of expired leases is full at this many keys and locks: about 2 ms."""
DEADLINES_SPARE: Final = 64
"""The heap is rebuilt when it has this many entries more than twice the number of leases."""

SET_BACK: Final = "set back"
"""Marks the record of how far the log's time was set back."""

Place = tuple[int, bytes]
"""Database and key."""


class Lease(NamedTuple):
    """One lease. It is immutable, so that a snapshot can refer to it without copying."""

    number: int
    ttl_ms: int
    deadline_ms: int
    owner: bytes = b""
    """The user who was granted it; empty below feature level 5."""
    is_borrowed: bool = False
    """Whether another user has attached its first key, so that its keys do not show whom the owner trusts."""

    @property
    def record(self) -> Record:
        """The fields for a snapshot. Without an owner they are those that earlier versions read."""
        return [*self[:4], int(self.is_borrowed)] if self.owner else [*self[:3]]

    @property
    def digest(self) -> int:
        """A checksum of all fields."""
        return int(google_crc32c.value(b"%d %d %d%b" % self[:4])) + self.is_borrowed


class LeaseTable:
    """All leases."""

    def __init__(self) -> None:
        self._leases: dict[int, Lease] = untracked({})
        """In creation order, which is also the order of their numbers."""
        self._numbers: IdMap[None] = IdMap()
        """Their numbers, in which a page of a listing finds its start."""
        self._places: dict[Place, int] = untracked({})
        """The lease that each key was attached to. Some of these keys are detached by now."""
        self._attached: dict[int, dict[Place, None]] = untracked({})
        """The same keys by lease; only for leases that have any."""
        self._last_number = self._set_back_ms = 0
        self._deadlines: list[tuple[int, int]] = untracked([])
        """A heap of (current or earlier deadline, lease number), one entry per lease. Local to this node."""
        self._digest = 0
        self.bytes_used = 0
        """The size of all attached keys."""
        self.locks = Locks()
        self.on_due: Callable[[], None] = unconnected()
        """Called when a lease may end sooner than any did before."""
        self.on_taken: Callable[[], None] = unconnected()
        """Called after ``take`` has replaced the content."""

    def __len__(self) -> int:
        return len(self._leases)

    # -- leases -------------------------------------------------------------------------------------------------------

    def new_number(self, stamp_ms: int) -> int:
        """Return a number greater than all before."""
        self._last_number = max(self._last_number + 1, stamp_ms + self._set_back_ms)
        return self._last_number

    def grant(self, ttl_ms: int, stamp_ms: int, owner: bytes = b"") -> Lease:
        """Create a lease. Raise Overloaded."""
        if len(self._leases) >= LEASES_MAX:
            raise Overloaded(f"there are {LEASES_MAX} leases, and more are not allowed")
        lease = Lease(self.new_number(stamp_ms), ttl_ms, stamp_ms + ttl_ms, owner)
        self._add(lease)
        if self._deadlines[0][1] == lease.number:
            self.on_due()
        return lease

    def _add(self, lease: Lease) -> None:
        self._store(lease)
        self._numbers.put(lease.number, None)
        self._digest += lease.digest
        heappush(self._deadlines, (lease.deadline_ms, lease.number))

    def _store(self, lease: Lease) -> None:
        self._leases[lease.number] = untracked(lease)

    def live(self, number: int, is_expired: Callable[[int], bool]) -> Lease:
        """Return a lease that has not expired according to ``is_expired``. Raise LeaseNotFound."""
        lease = self._leases.get(number)
        if lease is None or is_expired(lease.deadline_ms):
            raise LeaseNotFound
        return lease

    def renew(self, lease: Lease, stamp_ms: int, databases: Sequence[Database]) -> None:
        """Restart the TTL of a live lease and of the keys that are still attached to it."""
        self._move(lease, stamp_ms + lease.ttl_ms, databases)

    def move_deadlines(self, by_ms: int, databases: Sequence[Database]) -> None:
        """Move the deadlines of all leases and their keys, as the log's time is about to move."""
        moved = 0
        for lease in [*self._leases.values()]:
            self._move(lease, lease.deadline_ms + by_ms, databases)
            if (moved := moved + 1 + len(self._attached.get(lease.number, ()))) >= PARTS_MAX:
                moved = 0
                pause()
        self._rebuild_deadlines()
        self.on_due()

    def set_back(self, by_ms: int, _to_ms: int) -> None:
        """Let numbers go on from the old time."""
        self._set_back_ms += by_ms

    def _move(self, lease: Lease, deadline_ms: int, databases: Sequence[Database]) -> None:
        if deadline_ms == lease.deadline_ms:
            return
        gone = [
            place
            for place in self._attached.get(lease.number, ())
            if not databases[place[0]].postpone(place[1], lease.deadline_ms, deadline_ms)
        ]
        for place in gone:
            self._detach(place)
        self.update(lease._replace(deadline_ms=deadline_ms))

    def update(self, lease: Lease) -> None:
        """Replace the lease of the same number."""
        self._digest += lease.digest - self._leases[lease.number].digest
        self._store(lease)

    def may_be_granted(self, number: int) -> bool:
        """Return whether a future lease could get this number."""
        return number > self._last_number

    def end(self, number: int, stamp_ms: int) -> None:
        """Remove a lease and hand its locks to the next waiters."""
        self._pass_on(self._forget(number), stamp_ms)

    def _forget(self, number: int) -> list[bytes]:
        """Remove a lease; return the locks that it released."""
        self._digest -= self._leases.pop(number).digest
        self._numbers.pop(number)
        for place in [*self._attached.get(number, ())]:
            self._detach(place)
        for _ in range(2):
            # Drop stale heap entries gradually. Followers never call ``passed``, which would do it.
            if self._deadlines:
                self._first()
        if len(self._deadlines) > 2 * len(self._leases) + DEADLINES_SPARE:
            self._rebuild_deadlines()
        return self.locks.forget(number)

    def _rebuild_deadlines(self) -> None:
        self._deadlines = untracked([(lease.deadline_ms, lease.number) for lease in self._leases.values()])
        heapify(self._deadlines)

    def has_passed(self, number: int, stamp_ms: int) -> bool:
        """Return whether a lease is still in the table although it has expired by ``stamp_ms``."""
        lease = self._leases.get(number)
        return lease is not None and lease.deadline_ms <= stamp_ms

    def behind(self, number: int) -> Iterator[Lease]:
        """Yield the leases with a greater number, in order; some may have expired."""
        while page := self._numbers.between(number + 1, self._numbers.last or 0, FULL):
            yield from [self._leases[each] for each, _ in page]
            number = page[-1][0]

    # -- keys ---------------------------------------------------------------------------------------------------------

    def make_room(self, lease: Lease, place: Place, databases: Sequence[Database]) -> None:
        """Check that a key can be attached to a live lease. Raise LeaseFull or Overloaded."""
        if self._places.get(place) == lease.number:
            return
        places = self._attached.get(lease.number, {})
        if len(places) >= KEYS_MAX:
            # Some of these keys may be detached by now, and those do not count against the limit.
            kept = set(self.keys_of(lease, databases))
            if len(kept) >= KEYS_MAX:
                raise LeaseFull(f"the lease has {KEYS_MAX} keys, and more are not allowed")
            for each in [each for each in places if each not in kept]:
                self._detach(each)
        if self.bytes_used + KEY_BYTES + len(place[1]) > BYTES_MAX:
            raise Overloaded("too many keys of the cluster are attached to leases")

    def attach(self, number: int, place: Place) -> None:
        """Record that a key has the deadline of a lease. Call ``make_room`` first."""
        before = self._places.get(place)
        if before == number:
            return
        if before is not None:
            self._detach(place)
        self._attach(number, place)

    def _attach(self, number: int, place: Place) -> None:
        self._places[untracked(place)] = number
        self._attached.setdefault(number, untracked({}))[place] = None
        self.bytes_used += KEY_BYTES + len(place[1])
        self._digest += _digest_of(number, place)

    def _detach(self, place: Place) -> None:
        number = self._places.pop(place)
        places = self._attached[number]
        del places[place]
        if not places:
            del self._attached[number]
        self.bytes_used -= KEY_BYTES + len(place[1])
        self._digest -= _digest_of(number, place)

    def keys_of(self, lease: Lease, databases: Sequence[Database]) -> list[Place]:
        """Return the keys that are attached to a live lease."""
        return [
            (index, key)
            for index, key in self._attached.get(lease.number, ())
            if databases[index].expiry_of(key) == lease.deadline_ms
        ]

    # -- locks --------------------------------------------------------------------------------------------------------

    def holder(self, name: bytes, is_expired: Callable[[int], bool]) -> Lock | None:
        """Return a lock if its holder's lease has not expired according to ``is_expired``."""
        held = self.locks.holder(name)
        return None if held is None or is_expired(self._leases[held.lease].deadline_ms) else held

    def lock(self, lease: Lease, name: bytes, call: bytes, stamp_ms: int) -> int | None:
        """Acquire a lock for a live lease and return its token; return 0 if another lease holds the lock.

        If ``call`` is not empty, queue that call instead and return None. Raise LeaseFull or Overloaded.
        """
        locks = self.locks
        holder = locks.holder(name)
        if holder is not None and self.has_passed(holder.lease, stamp_ms):
            # The leader has not removed the expired holder yet. Doing it now serves earlier waiters first.
            self.end(holder.lease, stamp_ms)
            holder = locks.holder(name)
        if holder is not None and holder.lease == lease.number:
            # A retry gets the same token.
            return holder.token
        locks.make_room(lease.number, name)
        if holder is None:
            token = self.new_number(stamp_ms)
            locks.give(name, lease.number, token)
            return token
        if not call:
            return 0
        locks.wait(call, name, lease.number)
        return None

    def unlock(self, number: int, name: bytes, stamp_ms: int) -> bool:
        """Release a lock and cancel the lease's waits for it; return whether the lease held it."""
        holder = self.locks.holder(name)
        self.locks.stop_waiting(name, number)
        if holder is None or holder.lease != number or self.has_passed(number, stamp_ms):
            return False
        self.locks.release(name)
        self._pass_on([name], stamp_ms)
        return True

    def _pass_on(self, names: list[bytes], stamp_ms: int) -> None:
        """Hand released locks to their next waiters. Expired leases among the waiters are removed too."""
        while names:
            name = names.pop()
            while (number := self.locks.first_of(name)) is not None:
                if not self.has_passed(number, stamp_ms):
                    self.locks.give(name, number, self.new_number(stamp_ms))
                    break
                names += self._forget(number)

    # -- deadlines ----------------------------------------------------------------------------------------------------

    @property
    def due_ms(self) -> int:
        """A lower bound on the next lease expiry; NEVER_MS if there are no leases."""
        return self._deadlines[0][0] if self._deadlines else NEVER_MS

    def _first(self) -> Lease | None:
        """Return the lease at the top of the heap. If that entry is stale, fix or drop it and return None."""
        deadline_ms, number = self._deadlines[0]
        lease = self._leases.get(number)
        if lease is None:
            heappop(self._deadlines)
        elif lease.deadline_ms != deadline_ms:
            heapreplace(self._deadlines, (lease.deadline_ms, number))
        else:
            return lease
        return None

    def passed(self, now_ms: int, factor: int = 1) -> list[int]:
        """Return a batch of the leases that have expired by ``now_ms``, of at most ``factor`` times the usual size.

        There may be more as long as ``due_ms`` is at or before ``now_ms``.
        """
        found: list[int] = []
        parts = 0
        for _ in range(LOOKS_MAX * factor):
            if not self._deadlines or self._deadlines[0][0] > now_ms or parts > PARTS_MAX * factor:
                break
            lease = self._first()
            if lease is not None:
                heappop(self._deadlines)
                found.append(lease.number)
                parts += 1 + len(self._attached.get(lease.number, ())) + len(self.locks.names_of(lease.number))
        for number in found:
            # The leases stay in the heap until a log entry removes them.
            heappush(self._deadlines, (self._leases[number].deadline_ms, number))
        return found

    # -- snapshots and digest -----------------------------------------------------------------------------------------

    @property
    def digest(self) -> int:
        """A checksum of the table's content."""
        return self._digest + self._last_number + self._set_back_ms + self.locks.digest

    def records(self) -> list[Record] | chain[Record]:
        """Return the last number, then a record for each lease, each attached key in order, and each lock."""
        set_back = [[SET_BACK, self._set_back_ms]] if self._set_back_ms else []
        if not self._last_number:
            return set_back
        places, numbers = [*self._places], [*self._places.values()]
        return chain(
            [self._last_number, *set_back],
            (lease.record for lease in [*self._leases.values()]),
            ([number, [*place]] for number, place in zip(numbers, places, strict=True)),
            self.locks.records(),
        )

    def load(self, record: Record) -> None:
        """Load one record of a snapshot."""
        match record:
            case int(number):
                self._last_number = number
            case [str(word), int(set_back_ms)] if word == SET_BACK:
                self._set_back_ms = set_back_ms
            case [int(number), int(ttl_ms), int(deadline_ms)] if number not in self._leases:
                self._add(Lease(number, ttl_ms, deadline_ms))
            case [int(number), int(ttl_ms), int(end_ms), bytes(owner), int(borrowed)] if number not in self._leases:
                self._add(Lease(number, ttl_ms, end_ms, owner, bool(borrowed)))
            case [int(number), [int(index), bytes(key)]] if number in self._leases and (index, key) not in self._places:
                self._attach(number, (index, key))
            case _:
                self.locks.load(record)

    def take(self, other: LeaseTable) -> None:
        """Replace the content with that of another table."""
        self._leases, self._places, self._attached = other._leases, other._places, other._attached
        self._last_number, self._deadlines, self._numbers = other._last_number, other._deadlines, other._numbers
        self._digest, self.bytes_used, self._set_back_ms = other._digest, other.bytes_used, other._set_back_ms
        self.locks.take(other.locks)
        self.on_due()
        self.on_taken()


def _digest_of(number: int, place: Place) -> int:
    return int(google_crc32c.value(b"%d %d %b" % (number, *place)))


register(LeaseTable, TableFormat("leases", 9, level=2))

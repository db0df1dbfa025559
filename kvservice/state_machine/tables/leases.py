"""Leases: deadlines that keys and locks share, and that their owners put off. Part of the replicated state.

A key that is attached has the deadline of its lease as its own. So it is gone at that moment on every node without a
write, and writes need not know of leases: whoever gives a key another deadline, or none, takes it out of its lease.
Where keys were attached is remembered here. Renewing a lease moves the deadlines of those that still have the old one,
and forgets the others:

    overwritten, persisted, deleted, given another deadline   it has left the lease
    renamed, moved, or exchanged by SWAPDB                    it has left too, and goes by the deadline that it has
    written with its deadline kept (APPEND, SET … KEEPTTL)    it stays
    given the very deadline of the lease, to the millisecond  it stays

A lease whose deadline the log has passed does not exist for any command. The leader lets the log forget it
(dispatch/leader/expired_leases), and its locks go to those who wait.

Guarantees: numbers of leases and tokens of locks only grow, also where a cluster goes on from an old backup: they are
not below the log's time in ms. A token is given once.
A lease costs the digest nothing but when it changes.
Leaves to the caller: asking whether a lease has passed (``live``) before it uses it.
Reference: etcd's leases.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Sequence
from heapq import heapify, heappop, heappush, heapreplace
from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple

import google_crc32c

from kvservice.errors import LeaseFull, LeaseNotFound, Overloaded
from kvservice.state_machine.tables.blocked_clients import NEVER_MS
from kvservice.state_machine.tables.locks import Lock, Locks
from kvservice.state_machine.tables.registry import Form, Record, register

if TYPE_CHECKING:
    from kvservice.keyspace.database import Database

LEASES_MAX: Final = 200_000
KEYS_MAX: Final = 10_000
"""Of one lease: renewing so many takes some 30 ms."""
BYTES_MAX: Final = 256 * 1024 * 1024
"""What all attached keys may take here: about 600,000 of 20 letters."""
KEY_BYTES: Final = 400
"""What an attached key costs besides its text: a tuple, its places in two dicts, and the text once more."""
LOOKS_MAX: Final = 1_000
"""So many deadlines are looked at in one turn of the event loop: about a millisecond."""
PARTS_MAX: Final = 500
"""Leases end together until they have so many keys and locks: about 2 ms."""
DEADLINES_SPARE: Final = 64
"""So many deadlines of leases that have ended, and as many as there are leases, are kept until their time comes."""

Place = tuple[int, bytes]
"""Database and key."""


class Lease(NamedTuple):
    """What is known of a lease; never changes, so that snapshots can take it as it is."""

    number: int
    ttl_ms: int
    deadline_ms: int

    @property
    def digest(self) -> int:
        """A number that differs when any part differs."""
        return int(google_crc32c.value(b"%d %d %d" % self))


class LeaseTable:
    """All leases."""

    def __init__(self) -> None:
        self._leases: dict[int, Lease] = {}
        """In the order in which they were made, which is that of their numbers."""
        self._places: dict[Place, int] = {}
        """Where keys were attached, and to which lease; some have left it."""
        self._attached: dict[int, dict[Place, None]] = {}
        """The same by lease; only of those that have any."""
        self._last_number = 0
        self._deadlines: list[tuple[int, int]] = []
        """A heap with one entry for each lease: a deadline that it has or had, and its number. Local to this node."""
        self._digest = 0
        self.bytes_used = 0
        """What the attached keys take."""
        self.locks = Locks()
        self.on_due: Callable[[], None] = lambda: None
        """Told when a lease may end sooner than any did before."""
        self.on_taken: Callable[[], None] = lambda: None
        """Told when the content was replaced by that of another table."""

    def __len__(self) -> int:
        return len(self._leases)

    # -- leases -------------------------------------------------------------------------------------------------------

    def new_number(self, stamp_ms: int) -> int:
        """Return a number greater than all before."""
        self._last_number = max(self._last_number + 1, stamp_ms)
        return self._last_number

    def grant(self, ttl_ms: int, stamp_ms: int) -> Lease:
        """Make a lease. Raise Overloaded."""
        if len(self._leases) >= LEASES_MAX:
            raise Overloaded(f"there are {LEASES_MAX} leases, and more are not allowed")
        lease = Lease(self.new_number(stamp_ms), ttl_ms, stamp_ms + ttl_ms)
        self._add(lease)
        if self._deadlines[0][1] == lease.number:
            self.on_due()
        return lease

    def _add(self, lease: Lease) -> None:
        self._leases[lease.number] = lease
        self._digest += lease.digest
        heappush(self._deadlines, (lease.deadline_ms, lease.number))

    def live(self, number: int, is_expired: Callable[[int], bool]) -> Lease:
        """Return a lease whose deadline has not passed, as ``is_expired`` has it. Raise LeaseNotFound."""
        lease = self._leases.get(number)
        if lease is None or is_expired(lease.deadline_ms):
            raise LeaseNotFound
        return lease

    def renew(self, lease: Lease, stamp_ms: int, databases: Sequence[Database]) -> None:
        """Let a live lease, and the keys that are still attached to it, live for its ttl from now on."""
        deadline_ms = stamp_ms + lease.ttl_ms
        if deadline_ms == lease.deadline_ms:
            return
        gone = [
            place
            for place in self._attached.get(lease.number, ())
            if not databases[place[0]].postpone(place[1], lease.deadline_ms, deadline_ms)
        ]
        for place in gone:
            self._detach(place)
        renewed = self._leases[lease.number] = lease._replace(deadline_ms=deadline_ms)
        self._digest += renewed.digest - lease.digest

    def end(self, number: int, stamp_ms: int) -> None:
        """Forget a lease, and pass its locks on."""
        self._pass_on(self._forget(number), stamp_ms)

    def _forget(self, number: int) -> list[bytes]:
        """Forget a lease; return the locks that nobody holds now."""
        self._digest -= self._leases.pop(number).digest
        for place in [*self._attached.get(number, ())]:
            self._detach(place)
        for _ in range(2):
            # So what has passed goes in turn, also on nodes that follow.
            if self._deadlines:
                self._first()
        if len(self._deadlines) > 2 * len(self._leases) + DEADLINES_SPARE:
            self._deadlines = [(lease.deadline_ms, lease.number) for lease in self._leases.values()]
            heapify(self._deadlines)
        return self.locks.forget(number)

    def has_passed(self, number: int, stamp_ms: int) -> bool:
        """Tell whether a lease is still here whose deadline is not after a time."""
        lease = self._leases.get(number)
        return lease is not None and lease.deadline_ms <= stamp_ms

    def behind(self, number: int) -> list[Lease]:
        """Return all leases behind one, in order; some may have passed."""
        leases = [*self._leases.values()]
        return leases[bisect_right(leases, number, key=lambda lease: lease.number) :]

    # -- keys ---------------------------------------------------------------------------------------------------------

    def make_room(self, lease: Lease, place: Place, databases: Sequence[Database]) -> None:
        """See that a key can be attached to a live lease. Raise LeaseFull or Overloaded."""
        if self._places.get(place) == lease.number:
            return
        places = self._attached.get(lease.number, {})
        if len(places) >= KEYS_MAX:
            kept = set(self.keys_of(lease, databases))
            if len(kept) >= KEYS_MAX:
                raise LeaseFull(f"the lease has {KEYS_MAX} keys, and more are not allowed")
            for each in [each for each in places if each not in kept]:
                self._detach(each)
        if self.bytes_used + KEY_BYTES + len(place[1]) > BYTES_MAX:
            raise Overloaded("too many keys of the cluster are attached to leases")

    def attach(self, number: int, place: Place) -> None:
        """Note that a key has got the deadline of a lease, which has room for it."""
        before = self._places.get(place)
        if before == number:
            return
        if before is not None:
            self._detach(place)
        self._attach(number, place)

    def _attach(self, number: int, place: Place) -> None:
        self._places[place] = number
        self._attached.setdefault(number, {})[place] = None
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
        """Return a lock if a lease holds it whose deadline has not passed, as ``is_expired`` has it."""
        held = self.locks.holder(name)
        return None if held is None or is_expired(self._leases[held.lease].deadline_ms) else held

    def lock(self, lease: Lease, name: bytes, call: bytes, stamp_ms: int) -> int | None:
        """Let a live lease hold a lock, and return its token; 0 if another lease holds the lock.

        With the name of a call, that waits then, and the answer is None. Raise LeaseFull or Overloaded.
        """
        locks = self.locks
        holder = locks.holder(name)
        if holder is not None and self.has_passed(holder.lease, stamp_ms):
            self.end(holder.lease, stamp_ms)
            holder = locks.holder(name)
        if holder is not None and holder.lease == lease.number:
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
        """Let a lease neither hold a lock nor wait for it; tell whether it held it."""
        holder = self.locks.holder(name)
        self.locks.stop_waiting(name, number)
        if holder is None or holder.lease != number or self.has_passed(number, stamp_ms):
            return False
        self.locks.release(name)
        self._pass_on([name], stamp_ms)
        return True

    def _pass_on(self, names: list[bytes], stamp_ms: int) -> None:
        """Give locks that nobody holds to those who wait; leases among these that have passed end too."""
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
        """A time before which no lease ends; NEVER_MS without leases."""
        return self._deadlines[0][0] if self._deadlines else NEVER_MS

    def _first(self) -> Lease | None:
        """Return the lease of the first deadline; None if that was not right, and has left its place."""
        deadline_ms, number = self._deadlines[0]
        lease = self._leases.get(number)
        if lease is None:
            heappop(self._deadlines)
        elif lease.deadline_ms != deadline_ms:
            heapreplace(self._deadlines, (lease.deadline_ms, number))
        else:
            return lease
        return None

    def passed(self, now_ms: int) -> list[int]:
        """Return leases whose deadline is not after a time: some of them if they are many, or have many keys.

        More may be found as long as ``due_ms`` is not after that time either.
        """
        found: list[int] = []
        parts = 0
        for _ in range(LOOKS_MAX):
            if not self._deadlines or self._deadlines[0][0] > now_ms or parts > PARTS_MAX:
                break
            lease = self._first()
            if lease is not None:
                heappop(self._deadlines)
                found.append(lease.number)
                parts += 1 + len(self._attached.get(lease.number, ())) + len(self.locks.names_of(lease.number))
        for number in found:
            # They stay until the log has ended them.
            heappush(self._deadlines, (self._leases[number].deadline_ms, number))
        return found

    # -- as a part of the state ---------------------------------------------------------------------------------------

    @property
    def digest(self) -> int:
        """A number that differs when the content differs."""
        return self._digest + self._last_number + self.locks.digest

    def records(self) -> list[Record] | chain[Record]:
        """Return the last number, and a record for each lease, each attached key in its order, and of locks."""
        if not self._last_number:
            return []
        places, numbers = [*self._places], [*self._places.values()]
        return chain(
            [self._last_number],
            ([*lease] for lease in [*self._leases.values()]),
            ([number, [*place]] for number, place in zip(numbers, places, strict=True)),
            self.locks.records(),
        )

    def load(self, record: Record) -> None:
        """Add what a snapshot has."""
        match record:
            case int(number):
                self._last_number = number
            case [int(number), int(ttl_ms), int(deadline_ms)] if number not in self._leases:
                self._add(Lease(number, ttl_ms, deadline_ms))
            case [int(number), [int(index), bytes(key)]] if number in self._leases and (index, key) not in self._places:
                self._attach(number, (index, key))
            case _:
                self.locks.load(record)

    def take(self, other: LeaseTable) -> None:
        """Hold what another table holds."""
        self._leases, self._places, self._attached = other._leases, other._places, other._attached
        self._last_number, self._deadlines = other._last_number, other._deadlines
        self._digest, self.bytes_used = other._digest, other.bytes_used
        self.locks.take(other.locks)
        self.on_due()
        self.on_taken()


def _digest_of(number: int, place: Place) -> int:
    return int(google_crc32c.value(b"%d %d %b" % (number, *place)))


register(LeaseTable, Form("leases", 9, level=2))

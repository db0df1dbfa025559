"""Simulated clients that rely on what they have seen of lists whose blocked clients may be gone.

Movers follow the manual's safe queue: they take a job with BLMOVE, and after an error look into the destination. Each
attempt has a destination of its own. No job may be lost, or be found by two attempts.

A canceller pushes to the key on which listeners wait with BLPOP, and then deletes that key or gives it a TTL. What is
put back for a listener must not undo that.

Guarantees: the clients begin once every node has feature level 9. All keys are in the slot of ``queues.JOBS``.
Leaves to the caller: running the final check after all faults have healed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final, cast

from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.simulation.clients import Client, Plan, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.ledger import Ledger, OpenOperation
from kvservice.simulation.queues import IMPATIENT_SHARE, JOBS, PATIENCE_US, SETTLE_SECONDS, settle
from kvservice.simulation.rules import RuleBroken
from kvservice.state_machine.behaviour_levels import MOVES_ARE_FINAL
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.structures import List

WAITING: Final = b"{%b}waiting" % JOBS
FOUND_ONCE: Final = "a move is final"
SAFE_QUEUES: Final = "safe queues"


class SafeQueues:
    """What all these clients together know."""

    def __init__(self) -> None:
        self.has_begun = False
        self.last_job = self.round = 0
        self.pushed: set[bytes] = set()
        """The jobs whose push was acknowledged."""
        self.found: dict[bytes, bytes] = {}
        """By job, the destination in which a mover has found it."""
        self.destinations: list[bytes] = []
        self.given_up: dict[bytes, int] = {}
        """The destinations that were empty after an error, each with the last job that had been sent by then."""
        self.cancelled: dict[bytes, bytes] = {}
        """By key, the DEL or PEXPIRE that was acknowledged after the push."""

    @property
    def reply_key(self) -> bytes:
        """The key of the canceller's next push."""
        return b"{%b}reply:%d" % (JOBS, self.round)

    def stranded(self, machine: Machine, db: int) -> list[bytes]:
        """Return the jobs that an attempt has moved, although they were pushed after its mover had given it up."""
        given_up = self.given_up.items()
        return [job for key, last_job in given_up for job in _items(machine, db, key) if int(job) > last_job]

    def check(self, machine: Machine, db: int) -> str:
        """Check the converged state; return the problem, or ""."""
        database, left = machine.databases[db], _items(machine, db, WAITING)
        stored = [*left, *(job for key in self.destinations for job in _items(machine, db, key))]
        if len(stored) != len(set(stored)) or not self.pushed <= set(stored):
            return f"lost are {sorted(self.pushed - set(stored))}, and stored are {sorted(stored)}"
        if undone := [job for job, key in self.found.items() if _items(machine, db, key) != [job]]:
            return f"the moves of {undone} were undone"
        if left and machine.tables.of(BlockedClientTable).is_awaited((db, WAITING)):
            return f"movers wait, and there are {left}"
        for key, command in self.cancelled.items():
            if _items(machine, db, key) and (command == b"DEL" or database.stored_expiry(key) is None):
                return f"{key!r} has returned after {command!r}"
        return ""


def _items(machine: Machine, db: int, key: bytes) -> list[bytes]:
    value = machine.databases[db].peek(key)
    return [*value.items()] if isinstance(value, List) else []


class _Participant(Client):
    """Sends one command at a time."""

    shared: SafeQueues
    _sent: Sequence[bytes] = ()

    def _plan(self) -> Plan:
        self.shared.has_begun |= all(server.cluster_level >= MOVES_ARE_FINAL for server in self._servers())
        if self.is_closing or not self.shared.has_begun:
            return []
        self._sent = command = self._command()
        if command[0] in (b"BLMOVE", b"BLPOP") and self._random.random() < IMPATIENT_SHARE:
            patience_us = self._random.choice((PATIENCE_US, PATIENCE_US // 100))
            self._clock.after(self._random.randrange(patience_us), self._timed_out, self._request_number + 1)
        return [(None, command)]

    def _command(self) -> list[bytes]:
        raise NotImplementedError

    def _take(self, asked: OpenOperation | None, reply: Reply) -> bool:
        if not isinstance(reply, ErrorReply):
            self._succeeded(reply)
        return super()._take(asked, reply)

    def _succeeded(self, reply: Reply, /) -> None:
        """Note the reply to ``_sent``."""


class JobPusher(_Participant):
    """Pushes consecutive numbers."""

    def _command(self) -> list[bytes]:
        self.shared.last_job += 1
        return [b"LPUSH", WAITING, b"%d" % self.shared.last_job]

    def _succeeded(self, _reply: Reply, /) -> None:
        self.shared.pushed.add(self._sent[2])


class Mover(_Participant):
    """Takes jobs, and leaves them in their destinations."""

    _destination = b""
    """That of the attempt whose outcome is open."""

    def _command(self) -> list[bytes]:
        if self._destination:
            return [b"LRANGE", self._destination, b"0", b"-1"]
        self._destination = b"{%b}running:%d" % (JOBS, len(self.shared.destinations))
        self.shared.destinations.append(self._destination)
        return [b"BLMOVE", WAITING, self._destination, b"RIGHT", b"LEFT", self._random.choice((b"0.5", b"3"))]

    def _succeeded(self, reply: Reply, /) -> None:
        shared, destination, self._destination = self.shared, self._destination, b""
        jobs = cast("list[bytes]", reply) if isinstance(reply, list) else [reply] if type(reply) is bytes else []
        if self._sent[0] == b"LRANGE" and not jobs:
            shared.given_up[destination] = shared.last_job
        for job in jobs:
            if shared.found.setdefault(job, destination) != destination:
                raise RuleBroken(FOUND_ONCE, f"{job!r} is found in {shared.found[job]!r}, and in {destination!r}")


class Listener(_Participant):
    """Waits for the canceller's next push."""

    def _command(self) -> list[bytes]:
        return [b"BLPOP", self.shared.reply_key, b"0.5"]


class Canceller(_Participant):
    """Pushes once to each key, and then deletes it or gives it a TTL."""

    _key = b""
    """The key whose push was acknowledged, until its cancellation is too."""

    def _command(self) -> list[bytes]:
        if self._key:
            return self._random.choice(([b"DEL", self._key], [b"PEXPIRE", self._key, b"3600000"]))
        key = self.shared.reply_key
        self.shared.round += 1
        return [b"RPUSH", key, b"reply"]

    def _succeeded(self, _reply: Reply, /) -> None:
        if self._key:
            self.shared.cancelled[self._key] = self._sent[0]
        self._key = b"" if self._key else self._sent[1]


def safe_queue_clients(
    count: int, seed: int, clock: VirtualClock, ledger: Ledger, servers: Callable[[], list[Server]], pause_us: int
) -> list[Client]:
    """Return ``count`` movers and as many listeners, and unless that is 0, a pusher and a canceller."""
    shared = SafeQueues()
    kinds: list[type[_Participant]] = [*[Mover, Listener] * count, JobPusher, Canceller] if count else []
    clients = [
        kind(f"sq{at}", clock, Random(f"{seed} sq{at}"), ledger, servers, pause_us) for at, kind in enumerate(kinds)
    ]
    for client in clients:
        client.shared = shared
    return [*clients]


def check_safe_queues(
    clients: Sequence[Client], clock: VirtualClock, machine: Callable[[], Machine | None], seconds: int = SETTLE_SECONDS
) -> None:
    """Raise RuleBroken if the state stays wrong although all faults have healed."""
    if (mover := next((client for client in clients if isinstance(client, Mover)), None)) is not None:
        settle(SAFE_QUEUES, partial(mover.shared.check, db=mover.db), clock, machine, seconds)

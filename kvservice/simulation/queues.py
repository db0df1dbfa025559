"""Simulated clients that use a list as a queue, with RPUSH and BLPOP.

Checks for takers: no acknowledged element is lost, and none is popped twice. The exception is a node that dies with
blocked clients, which may lose one undelivered element per client.

Workers use a second list, under all faults. A node that is partitioned while it delivers an element cannot know that
the cluster has given the element to another client, so workers may get duplicates. An element may be lost only through
a pop whose outcome its worker did not learn.

Guarantees: an element counts as popped once a server has sent it on an open connection.
Leaves to the caller: running the final check after healing, and injecting no partitions in runs with takers.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final, cast

from kvservice.errors import OutcomeUnknownError
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.simulation.clients import Client, ClientSession, Plan, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.ledger import Ledger, OpenOperation
from kvservice.simulation.rules import RuleBroken
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.structures import List

KEY: Final = b"queue"
JOBS: Final = b"jobs"
TIMEOUTS: Final = (b"0", b"0", b"0.5", b"3")
SETTLE_SECONDS: Final = 5
IMPATIENT_SHARE: Final = 0.3
"""The share of blocking commands that a client may abandon by closing its connection."""
PATIENCE_US: Final = 500_000


class Queue:
    """What all clients together know about one list."""

    def __init__(self, key: bytes) -> None:
        self.key = key
        self.last = 0
        self.pushed: set[bytes] = set()
        """The elements whose push was acknowledged."""
        self.taken: Counter[bytes] = Counter()
        self.excused = 0
        """How many elements may be lost, because of pops whose outcome is unknown."""

    def check(self, machine: Machine, db: int) -> str:
        """Check the list in the converged state; return the problem, or ""."""
        value = machine.databases[db].get(self.key)
        left = value.items() if isinstance(value, List) else []
        lost = self.pushed - self.taken.keys() - set(left)
        if len(lost) > self.excused:
            return f"lost are {sorted(lost)}, and {self.excused} may be"
        if left and machine.context.tables.of(BlockedClientTable).key_count:
            return f"clients wait, and there are {left}"
        # An unused allowance must not hide later losses.
        self.pushed -= lost
        self.excused = 0
        return ""


class Pusher(Client):
    """Pushes consecutive numbers."""

    queue: Queue
    _pushing: bytes = b""

    def _plan(self) -> Plan:
        if self.is_closing:
            return []
        self.queue.last += 1
        self._pushing = b"%d" % self.queue.last
        return [(None, [b"RPUSH", self.queue.key, self._pushing])]

    def _take(self, asked: OpenOperation | None, reply: Reply) -> bool:
        if type(reply) is int:
            self.queue.pushed.add(self._pushing)
        return super()._take(asked, reply)


class Taker(Client):
    """Pops with BLPOP, and checks that no element is delivered twice."""

    queue: Queue

    def _plan(self) -> Plan:
        if self.is_closing:
            return []
        if self._random.random() < IMPATIENT_SHARE:
            self._clock.after(self._random.randrange(PATIENCE_US), self._timed_out, self._request_number + 1)
        return [(None, [b"BLPOP", KEY, self._random.choice(TIMEOUTS)])]

    def on_replies_sent(self, session: ClientSession, replies: list[Reply]) -> None:
        """Check and record the replies that a server has sent."""
        for reply in replies:
            if isinstance(reply, list):
                taken = reply[1]
                assert isinstance(taken, bytes)
                self.queue.taken[taken] += 1
                if self.queue.taken[taken] > 1:
                    raise RuleBroken("taken once", f"{self.name} gets {taken!r}, which another one has")
        super().on_replies_sent(session, replies)

    def _give_up(self) -> None:
        assert self._session is not None
        # If the server closed the session, its node has died.
        self.queue.excused += self._session.is_closed
        super()._give_up()


class Worker(Client):
    """Pops with BLPOP, with a timeout long enough to keep its connection while its node is partitioned."""

    queue: Queue
    timeout_us = 30_000_000

    def _plan(self) -> Plan:
        return [] if self.is_closing else [(None, [b"BLPOP", JOBS, self._random.choice((b"0.5", b"3"))])]

    def on_replies_sent(self, session: ClientSession, replies: list[Reply]) -> None:
        """Record the replies that a server has sent."""
        for reply in replies:
            if isinstance(reply, list):
                self.queue.taken[cast("bytes", reply[1])] += 1
            elif isinstance(reply, ErrorReply) and isinstance(reply.cause, OutcomeUnknownError):
                self.queue.excused += 1
        super().on_replies_sent(session, replies)

    def stop_waiting(self) -> None:
        """Give up a pop that is still not answered."""
        self._timed_out(self._request_number)

    def _give_up(self) -> None:
        self.queue.excused += self._is_waiting
        super()._give_up()


def working_clients(
    count: int, seed: int, clock: VirtualClock, ledger: Ledger, servers: Callable[[], list[Server]], pause_us: int
) -> list[Client]:
    """Return ``count`` workers and as many producers."""
    queue = Queue(JOBS)
    clients: list[Pusher | Worker] = [
        *(Pusher(f"j{at}", clock, Random(f"{seed} j{at}"), ledger, servers, pause_us) for at in range(count)),
        *(Worker(f"b{at}", clock, Random(f"{seed} b{at}"), ledger, servers, pause_us) for at in range(count)),
    ]
    for client in clients:
        client.queue = queue
    return [*clients]


def queue_clients(
    count: int, seed: int, clock: VirtualClock, ledger: Ledger, servers: Callable[[], list[Server]], pause_us: int
) -> list[Client]:
    """Return ``count`` takers and, unless that is 0, two producers."""
    queue = Queue(KEY)
    clients: list[Pusher | Taker] = [
        *(
            Pusher(f"p{at}", clock, Random(f"{seed} p{at}"), ledger, servers, pause_us)
            for at in range(2 if count else 0)
        ),
        *(Taker(f"w{at}", clock, Random(f"{seed} w{at}"), ledger, servers, pause_us) for at in range(count)),
    ]
    for client in clients:
        client.queue = queue
    return [*clients]


def check_queue(clients: Sequence[Client], clock: VirtualClock, machine: Callable[[], Machine | None]) -> None:
    """Raise RuleBroken if a list's state stays wrong although all faults have healed."""
    taker = next((client for client in clients if isinstance(client, Taker)), None)
    if taker is not None:
        settle("queue", partial(taker.queue.check, db=taker.db), clock, machine)
    workers = [client for client in clients if isinstance(client, Worker)]
    if workers:
        for worker in workers:
            worker.stop_waiting()
        settle("jobs", partial(workers[0].queue.check, db=workers[0].db), clock, machine)


def settle(
    rule: str,
    check: Callable[[Machine], str],
    clock: VirtualClock,
    machine: Callable[[], Machine | None],
    seconds: int = SETTLE_SECONDS,
) -> None:
    """Run the cluster until ``check`` finds no problem in its state. Raise RuleBroken after so many virtual seconds."""
    complaint = ""
    for _ in range(10 * seconds):
        state = machine()
        complaint = check(state) if state is not None else complaint
        if not complaint:
            return
        clock.run_until(clock.now_us + 100_000)
    raise RuleBroken(rule, complaint)

"""Simulated clients that use a list as a queue, with RPUSH and BLPOP.

No acknowledged element may be lost, unless the very pop that took it has an unknown outcome: its reply says so, or the
node closed the connection, or its client left and the node ended before it could put the element back. Each BLPOP
names a second key of its own, which is always empty and identifies the pop when a node runs it.

Takers also check that no element is delivered twice. Workers use a second list, under all faults. A node that
loses power after it has delivered an element may restart without the entry, and put the element back, so workers may
get duplicates.

Guarantees: an element counts as popped once a server has sent it on an open connection.
Leaves to the caller: running the final check after healing, and injecting no power cuts in runs with takers.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final, cast

from kvservice.commands.lists import blocking
from kvservice.errors import OutcomeUnknownError
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.session import Routing
from kvservice.protocol.table import Args
from kvservice.simulation.clients import Client, ClientSession, Plan, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.ledger import Ledger, OpenOperation
from kvservice.simulation.rules import RuleBroken
from kvservice.state_machine.context import Context
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.tables.blocked_clients import BlockedClientTable
from kvservice.structures import List

KEY: Final = b"queue"
JOBS: Final = b"jobs"
POP_FUNCTION: Final = "commands.lists.blocking._pop"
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
        self.excuses: dict[bytes, Callable[[], bool]] = {}
        """For each pop that got no result, returns whether it may have lost its element."""
        self.pops: defaultdict[bytes, list[tuple[int, bytes]]] = defaultdict(list)
        """For each element, the log index and the name of the pops that took it. It was put back between them."""

    def _is_excused(self, element: bytes) -> bool:
        pops = self.pops[element]
        excuse = self.excuses.get(pops[-1][1]) if pops else None
        return excuse is not None and excuse()

    def check(self, machine: Machine, db: int) -> str:
        """Check the list in the converged state; return the problem, or ""."""
        value = machine.databases[db].get(self.key)
        left = value.items() if isinstance(value, List) else []
        lost = self.pushed - self.taken.keys() - set(left)
        if unexcused := {element: self.pops[element] for element in sorted(lost) if not self._is_excused(element)}:
            return f"lost are these elements, with the pops that took them: {unexcused}"
        if left and machine.context.tables.of(BlockedClientTable).is_awaited((db, self.key)):
            return f"clients wait, and there are {left}"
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


class Popper(Client):
    """Pops with BLPOP, and sometimes leaves before the reply."""

    queue: Queue
    timeouts: tuple[bytes, ...]
    _pop_name = b""

    def _plan(self) -> Plan:
        if self.is_closing or self._server is None:
            return []
        number = self._request_number + 1
        if self._random.random() < IMPATIENT_SHARE:
            # The shorter time ends while the pop is on its way to the log.
            patience_us = self._random.choice((PATIENCE_US, PATIENCE_US // 100))
            self._clock.after(self._random.randrange(patience_us), self._timed_out, number)
        self._pop_name = b"{%b}%b.%d" % (self.queue.key, self.name.encode(), number)
        return [(None, [b"BLPOP", self.queue.key, self._pop_name, self._random.choice(self.timeouts)])]

    def on_replies_sent(self, session: ClientSession, replies: list[Reply]) -> None:
        """Record the replies that a server has sent."""
        for reply in replies:
            if isinstance(reply, list):
                self._delivered(cast("bytes", reply[1]))
            elif (
                isinstance(reply, ErrorReply)
                and isinstance(reply.cause, OutcomeUnknownError)
                and session is self._session
            ):
                self.queue.excuses[self._pop_name] = lambda: True
        super().on_replies_sent(session, replies)

    def _delivered(self, element: bytes) -> None:
        self.queue.taken[element] += 1

    def _is_unknown_when_left(self, session: ClientSession) -> bool:
        return session.is_closed

    def _give_up(self) -> None:
        session, server = self._session, self._server
        if self._is_waiting and session is not None and server is not None:
            is_unknown, incarnation = self._is_unknown_when_left(session), session.incarnation
            self.queue.excuses.setdefault(self._pop_name, lambda: is_unknown or server.has_ended(incarnation))
        super()._give_up()


class Taker(Popper):
    """Checks that no element is delivered twice."""

    timeouts = (b"0", b"0", b"0.5", b"3")

    def _delivered(self, element: bytes) -> None:
        if element in self.queue.taken:
            raise RuleBroken("taken once", f"{self.name} gets {element!r}, which another one has")
        super()._delivered(element)


class Worker(Popper):
    """Usually waits long enough to keep its connection while its node is partitioned."""

    timeouts = (b"0.5", b"3")
    timeout_us = 30_000_000

    def stop_waiting(self) -> None:
        """Give up a pop that is still not answered."""
        self._timed_out(self._request_number)

    def _is_unknown_when_left(self, session: ClientSession) -> bool:
        # A link between shards may end while the element is on it.
        return session.is_closed or session.routing is Routing.RELAYED


def recording_pop(clients: Sequence[Client]) -> Callable[[Context, Args, bool], Reply]:
    """Return a wrapper of POP_FUNCTION that records which pop takes which element of these clients' queues."""
    queues = {client.queue.key: client.queue for client in clients if isinstance(client, Popper)}
    original = blocking._pop

    def pop(ctx: Context, args: Args, left: bool) -> Reply:
        reply = original(ctx, args, left)
        if isinstance(reply, list) and args[1] in queues:
            pops = queues[args[1]].pops[cast("bytes", reply[1])]
            # Every node runs it, some much later.
            if (ctx.index, args[2]) not in pops:
                pops.append((ctx.index, args[2]))
        return reply

    return pop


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

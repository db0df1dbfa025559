"""The optional clients of a run with shards. They and their checks are those of one shard, except as follows.

    takers       A pop that ends as UNKNOWN may lose an element. So may one whose client has left, if a link or a node
                 ends before the element is put back. Under such faults takers leave only while none is under way
    subscribers  Messages of different shards have no order, and some may be lost. None arrives twice
    fields       The time of their slot is that of the shard which has it, or to which it is on its way
    lockers      Their keys have the hash tag {home}
    documents    They have no indexes

Guarantees: each client has its own random source.
Leaves to the caller: moving the slots of a workload's keys, and running its check after healing.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Final, NamedTuple

import hiredis

from kvservice.shards.links import INBOUND_PATIENCE_TICKS
from kvservice.shards.shards import TICK_SECONDS
from kvservice.simulation import consumers, drainers, queues, retriers, stream_jobs, swappers
from kvservice.simulation.clients import Client, ClientSession, Plan, Server
from kvservice.simulation.clock import VirtualClock
from kvservice.simulation.conditions import Conditions
from kvservice.simulation.document_clients import JSON, check_documents, document_clients
from kvservice.simulation.field_clients import check_fields, field_clients
from kvservice.simulation.ledger import Ledger
from kvservice.simulation.lockers import check_locks, locking_clients
from kvservice.simulation.messages import CHANNEL, Publisher, Subscriber
from kvservice.simulation.queues import PATIENCE_US, Pusher, Queue, Taker, check_queue
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.safe_queues import check_safe_queues, safe_queue_clients
from kvservice.simulation.timeline import Timeline
from kvservice.state_machine.machine import Machine
from kvservice.state_machine.slot_check import HOME_KEY

if TYPE_CHECKING:
    from replication.core.messages import Entry

FIELDS_TAG: Final = b"{fields}"
SUBSCRIBERS: Final = 5
RELAYED_SETTLE_SECONDS: Final = round(INBOUND_PATIENCE_TICKS * TICK_SECONDS) + queues.SETTLE_SECONDS
"""The blocked commands that a node has relayed before it lost power end only when its silent link does."""
QUIET_US: Final = 300_000
"""Nothing is pushed for this long after a taker has left. By then the owner of the list knows."""
LOSSLESS_FAULTS: Final = ("transfer", "transfer in a move", "late step", "burst in a move")
"""These end no link and no process."""
TAKER_FAULTS: Final = (*LOSSLESS_FAULTS, "kill", "snapshot", "reset between shards", "kill in a move")
"""No power cuts, after which an element may be delivered twice (simulation/queues)."""

Check = Callable[[Sequence[Client], VirtualClock, Callable[[], Machine | None]], None]
OfRun = tuple[int, VirtualClock, Ledger, Callable[[], list[Server]], int]
"""The seed, the clock, the ledger, the servers and the mean pause."""


class ShardWorkload(NamedTuple):
    """Some clients, keys in the slots that they use, and the final check of the shard that has the first key."""

    clients: list[Client]
    keys: tuple[bytes, ...]
    check: Check | None = None


def with_workloads_by_seed(conditions: Conditions, seed: int) -> Conditions:
    """Add one workload whose clients block on keys, since its check counts all that do, one other, and documents."""
    blocking = [
        conditions._replace(takers=3, faults=TAKER_FAULTS, fault_mean_us=2_000_000),
        conditions._replace(workers=2, movers=2),
        conditions._replace(consumers=3),
        conditions._replace(stream_workers=3),
        conditions._replace(takers=3, faults=LOSSLESS_FAULTS, fault_mean_us=2_000_000),
        conditions._replace(workers=2),
        conditions._replace(workers=4),
    ]
    chosen = blocking[seed % len(blocking)]
    others = [
        chosen._replace(field_clients=3),
        chosen._replace(lockers=3),
        chosen._replace(publishers=2),
        chosen._replace(swappers=3),
    ]
    return others[seed % len(others)]._replace(document_clients=3 if seed % 3 == 2 else 0)


def shard_workloads(conditions: Conditions, timeline: Timeline, of_run: OfRun) -> Iterator[ShardWorkload]:
    """Yield the workloads that the conditions ask for. ``timeline`` is that of the slot of FIELDS_TAG."""
    if count := conditions.takers:
        queue = MovingQueue(is_lossless=bool(conditions.faults) and set(conditions.faults) <= set(LOSSLESS_FAULTS))
        yield ShardWorkload(_queue_clients(count, queue, of_run), (queues.KEY,), check_queue)
    if count := conditions.workers:
        yield ShardWorkload(queues.working_clients(count, *of_run), (queues.JOBS,), check_queue)
    if count := conditions.movers:
        check = partial(check_safe_queues, seconds=RELAYED_SETTLE_SECONDS)
        yield ShardWorkload(safe_queue_clients(count, *of_run), (queues.JOBS,), check)
    if count := conditions.consumers:
        yield ShardWorkload(consumers.consumer_clients(count, *of_run), (consumers.KEY,), consumers.check_stream)
    if count := conditions.stream_workers:
        clients = stream_jobs.stream_job_clients(count, *of_run)
        yield ShardWorkload(clients, (stream_jobs.KEY,), stream_jobs.check_stream_jobs)
    if count := conditions.field_clients:
        yield ShardWorkload(field_clients(count, timeline, *of_run, tag=FIELDS_TAG), (FIELDS_TAG,), check_fields)
    if count := conditions.document_clients:
        yield ShardWorkload(document_clients(count, *of_run, has_indexes=False), (JSON,), check_documents)
    if count := conditions.lockers:
        yield ShardWorkload(locking_clients(count, *of_run, tag=HOME_KEY), (HOME_KEY,), check_locks)
    if count := conditions.swappers:
        yield ShardWorkload(swappers.swapping_clients(count, *of_run), (swappers.LOCK, swappers.COUNT, b"{s}"))
    if count := conditions.retriers:
        yield ShardWorkload(retriers.retrying_clients(count, *of_run), (retriers.TAG,))
    if count := conditions.drainers:
        yield ShardWorkload(drainers.draining_clients(count, *of_run), (drainers.TAG,))
    if count := conditions.publishers:
        yield ShardWorkload(_messaging_clients(count, of_run), tuple(b"m%d" % at for at in range(count)))


class SlotTimeline(Timeline):
    """The entries that concern a slot, from the logs of all shards; and the range of all their clocks."""

    def __init__(self, clock: VirtualClock, timelines: Sequence[Timeline], holder: Callable[[], int]) -> None:
        super().__init__(clock)
        self._timelines, self._holder = timelines, holder
        for number, timeline in enumerate(timelines):
            timeline.listeners.append(partial(self._shard_applies, number))

    def _shard_applies(self, number: int, entry: Entry) -> None:
        # A target whose time is behind does not take the slot before it has caught up.
        if number == self._holder() and (stamp_ms := self._timelines[number].stamp_ms) >= self.stamp_ms:
            self.stamp_ms, self._note = stamp_ms, (self._timelines[number].ahead_ms, stamp_ms)
            for listener in self.listeners:
                listener(entry)

    def earliest_ms(self, since_us: int) -> int:
        """Return the earliest time that a node of any shard can have used since a moment."""
        return min(timeline.earliest_ms(since_us) for timeline in self._timelines)

    @property
    def latest_ms(self) -> int:
        """The latest time that a node of any shard can have used."""
        return max(timeline.latest_ms for timeline in self._timelines)


class MovingQueue(Queue):
    """A list that moves between shards."""

    def __init__(self, *, is_lossless: bool) -> None:
        super().__init__(queues.KEY)
        self.is_lossless = is_lossless
        self.pushers: list[ShardPusher] = []
        self.takers: list[ShardTaker] = []
        self.quiet_until_us = 0

    @property
    def is_idle(self) -> bool:
        """Whether no element is under way."""
        return self.pushed <= self.taken.keys() and not any(pusher.is_waiting for pusher in self.pushers)

    def check(self, machine: Machine, db: int) -> str:
        """Also find a taker that waits at no shard."""
        if machine.databases[db].get(self.key) is not None and any(taker.is_waiting for taker in self.takers):
            return "a client waits, and there are elements"
        return super().check(machine, db)


class ShardPusher(Pusher):
    """Pauses after a taker has left."""

    queue: MovingQueue

    def _plan(self) -> Plan:
        return [] if self._clock.now_us < self.queue.quiet_until_us else super()._plan()


class ShardTaker(Taker):
    """Leaves a blocked pop only when that cannot lose an element."""

    queue: MovingQueue

    def _timed_out(self, number: int) -> None:
        if self._session is None or not self._is_waiting or number != self._request_number:
            return
        if self.queue.is_lossless:
            self._give_up()
        elif self._session.is_closed or self.queue.is_idle:
            self.queue.quiet_until_us = self._clock.now_us + QUIET_US
            self._give_up()
        else:
            self._clock.after(PATIENCE_US, self._timed_out, number)


def _queue_clients(count: int, queue: MovingQueue, of_run: OfRun) -> list[Client]:
    seed, clock = of_run[:2]
    queue.pushers += [ShardPusher(f"p{at}", clock, Random(f"{seed} p{at}"), *of_run[2:]) for at in range(2)]
    queue.takers += [ShardTaker(f"w{at}", clock, Random(f"{seed} w{at}"), *of_run[2:]) for at in range(count)]
    clients: list[ShardPusher | ShardTaker] = [*queue.pushers, *queue.takers]
    for client in clients:
        client.queue = queue
    return [*clients]


class ShardPublisher(Publisher):
    """Publishes on the shard that it is connected to, or in a transaction on the shard of its key."""

    def _plan(self) -> Plan:
        plan = super()._plan()
        return plan if self._random.random() < 0.5 else [step for step in plan if step[1][0] == b"PUBLISH"]


class ShardSubscriber(Subscriber):
    """Checks that a connection gets no message twice."""

    audience: dict[bytes, list[ClientSession]]
    """For each message, the connections of all subscribers that have received it."""

    def pushed(self, session: ClientSession, encoded: bytes) -> None:
        """Check the messages that a server has sent."""
        reader = hiredis.Reader()
        reader.feed(encoded)
        while (message := reader.gets()) is not False:
            _kind, channel, text = message
            if channel != CHANNEL or session in self.audience[text]:
                raise RuleBroken("each message at most once", f"{self.name} receives {message!r} again")
            self.audience[text].append(session)
            self.heard += 1


def _messaging_clients(count: int, of_run: OfRun) -> list[Client]:
    seed, clock = of_run[:2]
    subscribers = [ShardSubscriber(f"l{at}", clock, Random(f"{seed} l{at}"), *of_run[2:]) for at in range(SUBSCRIBERS)]
    audience: dict[bytes, list[ClientSession]] = defaultdict(list)
    for subscriber in subscribers:
        subscriber.audience = audience
    return [
        *subscribers,
        *(ShardPublisher(f"m{at}", clock, Random(f"{seed} m{at}"), *of_run[2:]) for at in range(count)),
    ]

"""Slow and hung parts that stay so, and the rules for progress while they last.

While a majority is able, writes commit, a leader that the faults have spared stays, and every node serves its waiting
clients or sends them away (simulation/waiting_clients). Otherwise writes are refused.
In both cases the number of terms is bounded, and so is every queue.

Leaves to the caller: starting from a healed cluster, and healing it afterwards.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.protocol.table import Args
from kvservice.simulation.bandwidth import SCALE
from kvservice.simulation.cluster import Cluster
from kvservice.simulation.environment import SECOND_US
from kvservice.simulation.network import Weather
from kvservice.simulation.process import NodeHost, Process
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.waiting_clients import WaitingClients

SHARED_FAULTS: Final = ("slow disks", "long round trips", "low bandwidth")
"""These affect all nodes, and can be combined with each other and with one of NODE_FAULTS."""
FOLLOWER_FAULTS: Final = ("hung follower", "follower without entries")
NODE_FAULTS: Final = ("dead leader", "hung leader", "throttled leader", "hung majority", *FOLLOWER_FAULTS)

STEP_US: Final = 100_000
WARM_UP_US: Final = 6 * SECOND_US
LENGTH_US: Final = 40 * SECOND_US
OUTAGE_US_MAX: Final = 8 * SECOND_US
OUTAGE_SYNCS_MAX: Final = 8
"""The longest time without a write is the sum of these two, and of the time that a large entry needs on the link."""
REFUSED_AFTER_US: Final = 10 * SECOND_US
WAIT_US_MAX: Final = 10 * SECOND_US
"""The longest that a client waits on a node whose log stands still. Slow disks and links add to it as to an outage."""
WAITING_WRITES_SHARE: Final = 0.4
TERMS_MAX: Final = 3
QUEUED_MAX: Final = 600
"""The bound of each queue, in writes or messages. The phase sends several times as many."""
MBIT_PER_SECOND: Final = 20
LARGE_BYTES: Final = 64 << 20


class LastingFaults:
    """One phase of lasting faults."""

    def __init__(self, world: Cluster, leader: NodeHost) -> None:
        self._world = world
        self._clock = world.clock
        self._leader = leader
        self._able = [world.hosts[name] for name in world.configuration.voters]
        self._may_fail = (len(self._able) - 1) // 2
        self._first_term = self._term()
        self._terms_max = 0
        self._handovers_before = world.counts["handovers"]
        self._has_wrong_clock = any(process.node.log_time.off_ms() for process in self._processes())
        self._outage_us_max = OUTAGE_US_MAX
        self._has_majority = True
        self._written_us = world.clock.now_us
        self._unanswered_since_us: list[int] = []
        self._end_us = 0
        self._waiting: WaitingClients | None = None
        self._keeps_jobs = True

    def run(self, faults: tuple[str, ...]) -> None:
        """Inject the faults, and check the rules for a while. Raises RuleBroken."""
        world = self._world
        world.trace("-- lasting faults: %s", ", ".join(faults))
        self._slow_down(faults)
        if world.conditions.cut_off_ms != 0:
            self._waiting = WaitingClients(world.members(), self._clock, world.random, world.ledger)
        self._write_for(WARM_UP_US)
        length_us = LENGTH_US + (self._write_large_entry() if "low bandwidth" in faults else 0)
        self._end_us = self._clock.now_us + length_us
        for fault in faults:
            if fault in SHARED_FAULTS or self._inject(fault):
                world.count(fault)
        self._write_for(length_us)
        # A handover for priority may be under way. `_check` limits the time without a leader.
        while self._has_majority and self._handovers() and world.leader() is None:
            self._write_for(STEP_US)
        if self._waiting is not None:
            self._waiting.stop()
        if not self._has_majority:
            if self._unanswered_since_us and self._clock.now_us - self._unanswered_since_us[0] > REFUSED_AFTER_US:
                raise RuleBroken("progress", "without a majority, a write gets no answer")
        elif world.leader() not in self._able:
            raise RuleBroken("progress", f"no able node has taken over from {self._leader.name}")

    # ---- faults

    def _slow_down(self, faults: tuple[str, ...]) -> None:
        world, random = self._world, self._world.random
        world.network.weather = Weather(random.choice((40_000, 100_000))) if "long round trips" in faults else Weather()
        if "low bandwidth" in faults:
            world.network.mbit_per_second = MBIT_PER_SECOND
        if "slow disks" in faults:
            sync_us, spread = random.choice((350_000, 2 * SECOND_US)), random.choice((0.0, 0.8))
            self._outage_us_max += OUTAGE_SYNCS_MAX * sync_us
            for host in world.members():
                host.sync_us = int(sync_us * (1 - spread * random.random()))

    def _inject(self, fault: str) -> bool:
        """Harm some nodes; return False if the cluster is too small for that, or would not react now."""
        leader, random = self._leader, self._world.random
        if fault == "hung majority":
            harmed = random.sample(self._able, self._may_fail + 1)
            self._has_majority = False
        elif not self._may_fail:
            return False
        elif fault == "throttled leader" and any(
            it.process and it.process.fitness.has_handed_over for it in self._able
        ):
            # Slowness moves the leadership only once in five minutes, and a run can have this phase more often.
            return False
        elif fault in FOLLOWER_FAULTS:
            harmed = [random.choice([host for host in self._able if host is not leader])]
            if random.random() < 0.5:
                self._clock.after(random.randrange(WAIT_US_MAX), self._transfer)
        else:
            harmed = [leader]
        if leader in harmed:
            self._terms_max = TERMS_MAX
        if self._has_majority:
            self._able.remove(harmed[0])
        if fault == "dead leader":
            random.choice((leader.kill, leader.lose_power))()
            leader.start_later(2 * (self._end_us - self._clock.now_us))
            # A node that dies may take one job with it for each worker.
            self._keeps_jobs = False
        elif fault == "follower without entries":
            harmed[0].drops_entries = True
        elif fault == "throttled leader":
            self._throttle()
        else:
            for host in harmed:
                host.is_disk_hung = True
        return True

    def _transfer(self) -> None:
        """Change the leader, because the next one does not know how far the harmed follower has come."""
        self._terms_max = TERMS_MAX
        successor = self._world.random.choice([host for host in self._able if host is not self._leader])
        self._world.transfer(self._leader, successor.name)

    def _throttle(self) -> None:
        if self._clock.now_us < self._end_us:
            self._leader.pause()
            self._clock.after(85_000, self._leader.resume)
            self._clock.after(100_000, self._throttle)

    # ---- writes

    def _write_large_entry(self) -> int:
        """Send one large write, and return for how long it occupies the links."""
        size_bytes = self._world.random.choice((LARGE_BYTES // 8, LARGE_BYTES))
        transfer_us = 8 * size_bytes // MBIT_PER_SECOND
        self._outage_us_max += transfer_us
        # It stores nothing, so that snapshots stay small.
        self._write(self._leader, [[b"SET", b"large", bytes(size_bytes // SCALE), b"XX"]])
        return transfer_us

    def _write_for(self, length_us: int) -> None:
        random = self._world.random
        for _ in range(length_us // STEP_US):
            self._write(random.choice(self._able), [[b"DEL", b"progress"]])
            if self._waiting is not None and random.random() < WAITING_WRITES_SHARE:
                commands = self._waiting.next_writes()
                self._write(random.choice(self._able), commands, partial(self._waiting.answered, commands))
            self._clock.run_until(self._clock.now_us + STEP_US)
            self._check()

    def _write(self, host: NodeHost, commands: list[Args], then: Callable[[list[Reply]], object] = len) -> None:
        sent_us = self._clock.now_us

        def answered(replies: list[Reply]) -> None:
            self._unanswered_since_us.remove(sent_us)
            if not isinstance(replies[0], ErrorReply):
                self._written_us = self._clock.now_us
            then(replies)

        if (process := host.process) is not None:
            self._unanswered_since_us.append(sent_us)
            host.enter(process, process.state.replica.client.ask, 0, commands, answered)

    # ---- rules

    def _processes(self) -> list[Process]:
        return [host.process for host in self._world.members() if host.process is not None and host.process.is_up]

    def _term(self) -> int:
        return max((process.node.term for process in self._processes()), default=0)

    def _handovers(self) -> int:
        """Return the handovers for priority in this phase, which simulation/preferred_leader limits."""
        return self._world.counts["handovers"] - self._handovers_before

    def _check(self) -> None:
        # A leader whose clock is wrong hands over, even if it has only just been elected.
        if (terms := self._term() - self._first_term - self._has_wrong_clock - self._handovers()) > self._terms_max:
            raise RuleBroken("bounded terms", f"{terms} new terms, where {self._terms_max} would be enough")
        if self._has_majority and (outage_us := self._clock.now_us - self._written_us) > self._outage_us_max:
            raise RuleBroken("progress", f"a majority is able, and no write commits for {outage_us // SECOND_US} s")
        if self._has_majority and self._waiting is not None:
            wait_us_max = WAIT_US_MAX + self._outage_us_max - OUTAGE_US_MAX
            self._waiting.check_answers(wait_us_max)
            if self._keeps_jobs and (leader := self._world.leader()) is not None and leader.process is not None:
                self._waiting.check_jobs(leader.process.machine, wait_us_max)
        for process in self._processes():
            for queue, length in _queues_of(process):
                if length > QUEUED_MAX:
                    raise RuleBroken("bounded queues", f"{process.host.name} has {length} {queue}")
        if (size_bytes := self._world.network.longest_queue_bytes) > 2 * LARGE_BYTES // SCALE:
            raise RuleBroken("bounded queues", f"{size_bytes} bytes wait for one link")


def _queues_of(process: Process) -> Iterator[tuple[str, int]]:
    node = process.node
    yield "writes that wait for its disk", len(process.storage.queued)
    yield "messages that wait for its disk", node.promises_pending
    yield "entries that are not applied", node.last_index - node.applied_index
    yield "calls that wait for the leader", process.state.replica.forwarder.calls_pending

"""A load of costly writes that saturates the leader, followers that are slower than it, and then the leader's end.

Checks: the load causes no election, and a slow minority does not slow it. A slow majority stays close to the leader,
the load keeps most of the rate that it can apply, and an occasional writer hardly waits. When the leader has stopped or
died, writes soon resume.

Leaves to the caller: starting from a healed cluster, and healing it afterwards.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from kvservice.dispatch.internal_client import InternalSession
from kvservice.protocol.reply import ErrorReply, Reply
from kvservice.simulation.cluster import Cluster
from kvservice.simulation.environment import SECOND_US
from kvservice.simulation.network import Weather
from kvservice.simulation.process import NodeHost, Process
from kvservice.simulation.rules import RuleBroken
from kvservice.simulation.work import costly_write

OVERLOADS: Final = ("slow minority", "slow majority")
STEP_US: Final = 50_000
QUIET_US: Final = 10 * SECOND_US
"""Until the nodes have forgotten the round trips and syncs of earlier phases."""
WARM_UP_US: Final = 15 * SECOND_US
"""The slowest followers are up to 7 s behind when they finish their first entry, and catch up at half speed."""
LENGTH_US: Final = 10 * SECOND_US
WRITERS: Final = 4
RATE_SHARE_MIN: Final = 0.7
OCCASIONAL_WAIT_US_MAX: Final = 200_000
"""On average. It includes the costly entry that the leader may just be applying."""
BEHIND_US_MAX: Final = 2 * SECOND_US
FAILOVER_US_MAX: Final = 3 * SECOND_US
"""Two elections of nodes that may have twice the usual timeout. The backlog of a slow follower is many times that."""


class Overload:
    """One phase of overload."""

    def __init__(self, world: Cluster, leader: NodeHost) -> None:
        self._world, self._clock, self._leader = world, world.clock, leader
        self._followers = [world.hosts[name] for name in world.configuration.voters if name != leader.name]
        self._is_loading = True
        self._written_us = 0
        """The cost of the load's acknowledged writes."""

    def run(self, kind: str) -> None:
        """Run the phase, unless the cluster is too small for a failover. Raises RuleBroken."""
        world, random, count = self._world, self._world.random, len(self._followers)
        world.network.weather = Weather()
        self._pass(QUIET_US)
        # A voter of higher priority that is not fit yet could take over at any time.
        is_preferred = all(host.leader_priority <= self._leader.leader_priority for host in self._followers)
        if count < 2 or world.leader() is not self._leader or not is_preferred:
            return
        world.trace("-- overload: %s", kind)
        world.count(kind)
        is_majority, slowness = kind == "slow majority", random.choice((1.5, 2.5, 4))
        for host in random.sample(
            self._followers, random.randint(count // 2 + 1, count) if is_majority else count // 2
        ):
            host.slowness = slowness
        process = _process_of(self._leader)
        term, throttle = process.node.term, process.state.replica.throttle
        slowed_seconds = throttle.slowed_seconds
        for _ in range(WRITERS):
            self._load(process, process.state.replica.client.new_session(0), random.choice((5_000, 10_000, 30_000)))
        self._pass(WARM_UP_US)
        if is_majority:
            self._check_flow_control(slowness)
        else:
            self._pass(LENGTH_US)
            if throttle.slowed_seconds != slowed_seconds:
                raise RuleBroken("flow control", "a slow minority slows the writes")
        if process.node.term != term:
            raise RuleBroken("bounded terms", "the load has caused an election")
        self._check_failover()

    def _pass(self, length_us: int) -> None:
        self._clock.run_until(self._clock.now_us + length_us)

    def _time_until(self, holds: Callable[[], object], limit_us: int, rule: str, complaint: str) -> int:
        began_us = self._clock.now_us
        while not holds():
            if self._clock.now_us - began_us > limit_us:
                raise RuleBroken(rule, f"{complaint} within {limit_us // SECOND_US} s")
            self._pass(STEP_US // 10)
        return self._clock.now_us - began_us

    def _load(self, process: Process, session: InternalSession, cost_us: int) -> None:
        def answered(replies: list[Reply]) -> None:
            self._written_us += cost_us * replies.count(0)
            self._clock.after(1000, self._load, process, session, cost_us)

        if self._is_loading:
            commands = [costly_write(cost_us)] * self._world.random.randint(1, 5)
            process.host.enter(process, process.state.replica.client.ask, 0, commands, answered, session)

    def _time_of_write(self, hosts: list[NodeHost], limit_us: int) -> int:
        """Write through some nodes, again after each error, and return how long it takes until one has succeeded."""
        written: list[NodeHost] = []

        def write(host: NodeHost) -> None:
            if not written and (process := host.process) is not None:
                ask = process.state.replica.client.ask
                host.enter(process, ask, 0, [[b"DEL", b"progress"]], partial(answered, host))

        def answered(host: NodeHost, replies: list[Reply]) -> None:
            if isinstance(replies[0], ErrorReply):
                self._clock.after(STEP_US, write, host)
            else:
                written.append(host)

        for host in hosts:
            write(host)
        return self._time_until(lambda: written, limit_us, "progress", "no write succeeds")

    def _has_majority_applied(self, index: int) -> bool:
        count = sum(_process_of(host).node.applied_index >= index for host in self._followers)
        return 2 * count >= len(self._followers)

    def _check_flow_control(self, slowness: float) -> None:
        began_us, self._written_us, waits_us = self._clock.now_us, 0, []
        while self._clock.now_us < began_us + LENGTH_US:
            has_applied = partial(self._has_majority_applied, _process_of(self._leader).node.applied_index)
            self._time_until(has_applied, BEHIND_US_MAX, "flow control", "no majority applies what the leader has")
            waits_us.append(self._time_of_write([self._leader], BEHIND_US_MAX))
            self._pass(STEP_US)
        if (share := self._written_us * slowness / (self._clock.now_us - began_us)) < RATE_SHARE_MIN:
            raise RuleBroken("flow control", f"writes keep {share:.2f} of the rate that a majority can apply")
        if (wait_us := sum(waits_us) // len(waits_us)) > OCCASIONAL_WAIT_US_MAX:
            raise RuleBroken("flow control", f"an occasional write waits {wait_us // 1000} ms")

    def _check_failover(self) -> None:
        world, leader = self._world, self._leader
        process = _process_of(leader)
        ending = world.random.choice(("stops", "is killed", "loses power"))
        if ending == "stops":
            world.transfer(leader, process.fitness.priorities.successor(process.node.raft, lambda _peer: False))
        else:
            if world.random.random() < 0.5:
                # Only the slow followers get its last entries, and so only they can be elected.
                for host in self._followers:
                    host.drops_entries = host.slowness == 1
                leader.enter(process, process.state.replica.router.move_time)
                self._pass(STEP_US)
            (leader.kill if ending == "is killed" else leader.lose_power)()
            leader.start_later(2 * FAILOVER_US_MAX)
        self._is_loading = False
        for host in self._followers:
            host.drops_entries = False
        self._time_of_write(self._followers, FAILOVER_US_MAX)


def _process_of(host: NodeHost) -> Process:
    assert host.process is not None, "no fault ends a process in this phase"
    return host.process

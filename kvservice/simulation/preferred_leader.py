"""The rules for runs in which nodes have priorities (cluster/priority).

Under any faults, a leader hands over for priority no sooner than STEADY_MS after its election or its last attempt. Once
the faults have ended, a fit voter of the highest priority leads after a few handovers, and then stays.

Leaves to the caller: reporting elections and handovers, and healing the cluster before ``check``.
"""

from __future__ import annotations

from typing import Final

from kvservice.cluster.priority import STEADY_MS
from kvservice.simulation.cluster import Cluster
from kvservice.simulation.environment import SECOND_US
from kvservice.simulation.process import NodeHost, Process
from kvservice.simulation.rules import RuleBroken

SHORT_BACKOFF: Final = "cluster.priority.STEADY_MS_MAX", 2 * STEADY_MS
"""With the real value, a run would spend most of its time waiting after the faults."""
SETTLE_US: Final = 120 * SECOND_US
STAY_US: Final = (STEADY_MS + 3000) * 1000
STEP_US: Final = 100_000
HANDOVERS_MAX: Final = 4
"""After healing: one for each step up among three priorities, and as many again for a network that loses messages."""


class PreferredLeader:
    """Watches the handovers for priority in one cluster."""

    def __init__(self, world: Cluster) -> None:
        self._world = world
        self._attempts_us: dict[str, int] = {}
        self._is_healed = False

    def hands_over(self, leader: NodeHost, target: str) -> None:
        """Check and count an attempt to hand over."""
        world, name, process = self._world, leader.name, leader.process
        assert process is not None
        world.trace("%s hands over to %s for its priority", name, target)
        waited_us = world.clock.now_us - max(process.elected_us, self._attempts_us.get(name, 0))
        if waited_us < (STEADY_MS - 1) * 1000:
            complaint = f"{name} hands over {waited_us // 1000} ms after its election or last attempt"
            world.clock.after(0, _fail, complaint)
        elif self._is_healed and world.hosts[target].leader_priority <= leader.leader_priority:
            world.clock.after(0, _fail, f"{name} hands over to {target}, whose priority is no higher")
        self._attempts_us[name] = world.clock.now_us
        world.count("handovers")

    def check(self) -> None:
        """Run the healed cluster until a preferred voter has led for a while. Raises RuleBroken."""
        world, clock = self._world, self._world.clock
        began_us = since_us = clock.now_us
        handovers = world.counts["handovers"]
        while clock.now_us - since_us < STAY_US:
            clock.run_until(clock.now_us + STEP_US)
            # Until then, a leader may go by the priority that a node had before its restart.
            self._is_healed = clock.now_us - began_us > STEADY_MS * 1000
            if (count := world.counts["handovers"] - handovers) > HANDOVERS_MAX:
                _fail(f"{count} handovers without a fault")
            if not self._is_led_by_preferred():
                since_us = clock.now_us
                if since_us - began_us > SETTLE_US:
                    voters = {name: world.hosts[name].leader_priority for name in world.configuration.voters}
                    raise RuleBroken("preferred leader", f"no fit voter of the highest priority leads: {voters}")
        self._is_healed = False

    def _is_led_by_preferred(self) -> bool:
        world = self._world
        leader = world.leader()
        return leader is not None and not any(
            host.leader_priority > leader.leader_priority and _is_fit(host.process)
            for host in map(world.hosts.__getitem__, world.configuration.voters)
        )


def _is_fit(process: Process | None) -> bool:
    """Return whether a node is free of the two faults that outlast healing."""
    if process is None or not process.is_up:
        return True
    return not (process.node.log_time.off_ms() or process.fitness.has_handed_over)


def _fail(complaint: str) -> None:
    raise RuleBroken("bounded handovers", complaint)

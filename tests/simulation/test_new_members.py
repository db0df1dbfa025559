"""What it costs a simulated node to join, or to return with an empty disk, after slow writes."""

import pytest

from kvservice.simulation.conditions import Conditions
from kvservice.simulation.world import World
from kvservice.snapshots.for_peers import SLOW_SECONDS
from replication.core.membership import ADD_LEARNER, Change
from replication.feature_level import NEWEST_LEVEL


def join(world):
    name = world.new_member()
    world.change(world.leader(), [Change(ADD_LEARNER, name, "host:1")])
    return world.hosts[name]


def wipe(world):
    host = next(host for host in world.members() if host is not world.leader())
    host.kill()
    host.wipe()
    host.start()
    return host


@pytest.mark.slow
@pytest.mark.parametrize("begin_empty", [join, wipe])
def test_empty_member_does_not_repeat_the_slow_writes_of_the_past(begin_empty):
    conditions = Conditions(3, ("transfer",), fault_seconds=1, overload="slow minority", first_level=NEWEST_LEVEL)
    world = World(3, conditions)
    world.snapshot_every_entries = 10**9
    world.run(1)
    assert world.leader().process.write_seconds() > 10 * SLOW_SECONDS
    host = begin_empty(world)
    world._until(30, lambda: host.is_running and host.name in world.configuration.members, "nothing is added")
    world._liveness()
    assert host.process.write_seconds() <= SLOW_SECONDS

"""Wall clocks that are wrong and corrected, and the operator who then sets the log's time back.

Healing leaves the clocks as they are. simulation/timeline checks that no timestamp follows a minority of them.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from kvservice.dispatch.leader.log_ahead import set_time_back
from kvservice.errors import RedanError
from replication.errors import ReplicationError

if TYPE_CHECKING:
    from kvservice.simulation.cluster import Cluster
    from kvservice.simulation.process import NodeHost

HOUR_MS: Final = 3_600_000
YEAR_MS: Final = 365 * 24 * HOUR_MS
SHARED_SHARE: Final = 0.3
"""How often a wrong time reaches all clocks, as from a common time service."""


def step_clock(world: Cluster) -> bool:
    """Set a clock, forward or back, by up to an hour."""
    host = world.random.choice(world.members())
    span_ms = world.random.choice((500, 20_000, HOUR_MS))
    _set(world, [host], host.offset_ms + world.random.randrange(-span_ms, span_ms))
    return True


def _set_far(direction: int, world: Cluster) -> bool:
    hosts = world.members()
    if world.random.random() >= SHARED_SHARE:
        hosts = [world.leader() or hosts[0]] if world.random.random() < 0.5 else [world.random.choice(hosts)]
    # A stream remembers an idempotent id for at most a day, and then rightly adds the job again.
    longest_ms = HOUR_MS if world.conditions.stream_workers else YEAR_MS
    _set(world, hosts, direction * world.random.choice((60_000, HOUR_MS, longest_ms)))
    return True


clock_ahead: Final = partial(_set_far, 1)
clock_behind: Final = partial(_set_far, -1)


def correct_clocks(world: Cluster) -> bool:
    """Correct all clocks that are wrong."""
    wrong = [host for host in world.hosts.values() if host.offset_ms]
    _set(world, wrong, 0)
    return bool(wrong)


def _set(world: Cluster, hosts: Sequence[NodeHost], offset_ms: int) -> None:
    for host in hosts:
        host.offset_ms = offset_ms
        world.timeline.clock_stepped(host.name, offset_ms)


def set_back(world: Cluster) -> bool:
    """Run `redan ctl set-time-back`, if the log's time is far ahead. Shards would have to be backed up anew."""
    leader, proposed = world.leader(), []
    if leader is None or leader.is_paused or (process := leader.process) is None or world.conditions.shards > 1:
        return False

    def ask() -> None:
        with suppress(RedanError, ReplicationError):
            if not process.node.has_inherited_entries and (entry := set_time_back(process.state.machine, process.node)):
                world.timeline.set_back_proposed(entry.to_ms)
                proposed.append(entry)

    leader.enter(process, ask)
    return bool(proposed)

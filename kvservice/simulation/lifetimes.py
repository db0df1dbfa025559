"""Checks that a relative TTL expires on time, however wrong the hosts' wall clocks are.

Healing does not correct the clocks. A key with a TTL of LIFE_MS must expire after that time all the same. It may expire
earlier, because the log's time may meanwhile follow a clock that was just set forward (replication/log_time).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from kvservice.protocol.reply import OK
from kvservice.simulation.rules import RuleBroken

if TYPE_CHECKING:
    from kvservice.protocol.reply import Reply
    from kvservice.simulation.cluster import Cluster

LIFE_MS: Final = 3_000
SLOWEST: Final = 1.2
"""The allowed factor on the TTL: the log's time may be 1 % slow, and the query takes time too."""
ANSWER_US: Final = 1_000_000
KEY: Final = b"lifetime"


def check_lifetime(world: Cluster) -> None:
    """Set a key with a TTL in a healed cluster and check that it expires. Raises RuleBroken."""
    if _ask(world, b"SET", KEY, b"", b"PX", b"%d" % LIFE_MS) == [OK]:
        world.clock.run_until(world.clock.now_us + int(LIFE_MS * SLOWEST * 1000))
        if _ask(world, b"EXISTS", KEY) == [1]:
            raise RuleBroken("lifetimes", f"a key for {LIFE_MS} ms is there after {SLOWEST} times as many")
        world.count("lifetimes")


def _ask(world: Cluster, *command: bytes) -> list[Reply]:
    """Run a command at the leader; return its reply, or nothing if there was none in time."""
    host = world.leader()
    replies: list[Reply] = []
    if host is not None and host.process is not None:
        host.enter(host.process, host.process.state.replica.client.ask, 0, [[*command]], replies.extend)
        world.clock.run_until(world.clock.now_us + ANSWER_US)
    return replies

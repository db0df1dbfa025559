"""Whether a relative time to live passes in its own time, whatever the clocks of the machines say.

Nothing sets the clocks right when everything heals: they are as wrong as the faults have left them. A key that is to
live for LIFE_MS must be gone after that all the same. It may go earlier: a clock that was set ahead just now may come
to be believed meanwhile (replication/log_time).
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
"""By how much longer: a hundredth by the log's time, and the way of the question."""
ANSWER_US: Final = 1_000_000
KEY: Final = b"lifetime"


def check_lifetime(world: Cluster) -> None:
    """Store a key that is to live for a while in a healed cluster, and see that it goes. Raises RuleBroken."""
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

"""What a script has found expired stays expired after a failover, because the log has reached that time."""

from __future__ import annotations

import pytest

from kvservice.simulation.conditions import Conditions
from kvservice.simulation.world import World


@pytest.mark.parametrize(
    ("write", "read"),
    [(b"SET k v PX 20", b"'GET', 'k'"), (b"HSETEX k PX 20 FIELDS 1 f v", b"'HGET', 'k', 'f'")],
    ids=["key", "field"],
)
def test_read_only_script_reports_key_as_expired_only_after_leader_timestamp_passes_its_expiry(write, read):
    world = World(0, Conditions(3, pause_us=1 << 40))
    world.clock.run_until(5_000_000)
    host = world.leader()
    process, seen = host.process, []
    # Nothing else may advance the log's time.
    process.state.housekeep = lambda: None
    process.state.replica.field_expiry._is_enabled = lambda: False
    script = [b"EVAL", b"return redis.call(%b)" % read, b"0"]
    # The first EVAL writes the script to the log.
    for command in ([*script], write.split(), script):
        note = lambda replies: seen.append((replies[0], process.machine.clock.stamp_ms))  # noqa: E731
        host.enter(process, process.state.replica.client.ask, 0, [command], note)
        world.clock.run_until(world.clock.now_us + 200_000)
    _, (_, written_ms), (found, read_ms) = seen
    assert found is None
    assert read_ms >= written_ms + 20

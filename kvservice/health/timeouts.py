"""Checks the relations between the times after which a node counts as slow, stalled, cut off or gone.

Guarantees: constants are asserted, but a setting causes only a warning, because the node still works with it.
Leaves to the caller: calling ``check_timeouts`` at the start.
"""

from kvservice.cluster import containment, fitness, liveness
from kvservice.cluster.group import DIGEST_SECONDS_MAX
from kvservice.dispatch.execution import lag
from kvservice.health.facts import WORKING_SYNC_SECONDS
from kvservice.health.progress import STALL_ALARM_MS
from kvservice.observability.logs import Event, Log
from kvservice.settings.config import Config
from replication.sync_timer import HUNG_MS

log = Log("cluster")


def check_timeouts(config: Config) -> None:
    """Log a warning for each guarantee that the settings weaken."""
    assert fitness.SLOW_SYNC_MS <= 1000 * WORKING_SYNC_SECONDS < HUNG_MS // 2, "a slow disk must not seem hung"
    assert 2000 * WORKING_SYNC_SECONDS < lag.NOT_READY_MS, "a slow disk must not make its node count as behind"
    assert HUNG_MS < STALL_ALARM_MS < fitness.REFUSE_WRITES_MS, "the alarm must know of a hung disk, and come early"
    assert lag.AFTER_SNAPSHOT_MS + lag.LONG_ENTRY_DELAY_MS < lag.NOT_READY_MS, "one long entry must not cut a node off"
    silent_seconds = min(liveness.SILENT_SECONDS, fitness.CONDITION_CHECKS, containment.SILENT_CHECKS)
    assert silent_seconds > 2 * DIGEST_SECONDS_MAX, "one lost digest must not make a member count as silent"

    if 0 < config.closes_clients_after_ms <= (election_ms := config.election_timeout_ms * 3 // 2):
        advice = f"set cut_off_after_ms above {election_ms}, or an ordinary failover may close clients' connections"
        log.warning(Event.TIMEOUTS_CONFLICT, advice=advice)

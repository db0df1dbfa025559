"""Real nodes whose wall clocks are wrong."""

import time

import pytest

from tests.harness.cluster_processes import ClusterProcesses, store
from tests.harness.wrong_clocks import YEAR_S, set_clock

DAY_S = 86_400


def days_ahead(node) -> int:
    return round((node.client().time()[0] - time.time()) / DAY_S)


def alarms(node) -> list[str]:
    return [alarm.title for alarm in node.status().verdict.alarms if "clock" in alarm.title]


@pytest.mark.slow
def test_leader_whose_clock_is_a_year_ahead_expires_nothing_is_named_and_hands_over(tmp_path):
    with ClusterProcesses(tmp_path, 3) as cluster:
        cluster.leader().client().set("session", "x", ex=30 * DAY_S)
        odd, other = cluster.followers()
        odd.kill()
        set_clock(odd, YEAR_S + DAY_S / 2)
        odd.start()
        cluster.until_settled()
        assert odd.client().get("session") == b"x"
        cluster.ctl("transfer", odd.name)
        store(odd.client(), "written", "x")
        cluster.until(lambda: alarms(other) == [f"The clock of {odd.name} is 365 days ahead"], "the alarm")
        odd.wait_for_events("leader_unfit")
        assert odd.has_said("leader_unfit", reason="its clock is wrong")
        cluster.until(lambda: cluster.leader() is not odd, "another leader")
        for node in cluster.running():
            assert (node.client().ttl("session") // DAY_S, days_ahead(node)) in ((29, 0), (30, 0))
        set_clock(odd, 0)
        cluster.until(lambda: not alarms(other), "the alarm to end")

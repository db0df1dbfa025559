"""Lease reads: the leader serves reads by its own clock only as long as no other node can become leader."""

from __future__ import annotations

import pytest

from replication.core.raft import Settings
from replication.leased_node import LeasedNode
from tests.harness.cluster import Cluster

LEASED = Settings(leader_lease=True)
LEASE_MS = 341
"""7/8 of 39 ticks. A follower votes after 40 ticks, but the first of them may come immediately."""


def led() -> Cluster:
    """Return three members in lease mode whose leader n1 has a lease."""
    cluster = Cluster(settings=Settings(leader_lease=True))
    cluster.elect("n1")
    cluster.tick(20)
    assert has_lease(cluster)
    return cluster


def has_lease(cluster: Cluster, name: str = "n1") -> bool:
    return cluster[name].node.has_leader_lease


def test_leader_has_no_lease_until_majority_has_answered_its_heartbeat() -> None:
    cluster = Cluster(settings=Settings(leader_lease=True))
    cluster.elect("n1")
    assert not has_lease(cluster)
    cluster.until(lambda: has_lease(cluster))
    assert [has_lease(cluster, name) for name in ("n2", "n3")] == [False, False]


def test_leader_keeps_lease_while_majority_replies() -> None:
    cluster = led()
    cluster.isolate("n3")
    for _ in range(300):
        cluster.tick()
        assert has_lease(cluster)


def test_leader_lease_expires_before_another_node_can_be_elected() -> None:
    for seed in range(20):
        cluster = Cluster(seed=seed, settings=Settings(leader_lease=True))
        old = cluster.await_leader().name
        cluster.tick(20 + seed)
        assert has_lease(cluster, old)
        cluster.isolate(old)
        lease_ms = 0
        for _ in range(300):
            cluster.tick()
            if any(cluster[name].node.is_leader for name in cluster.members if name != old):
                break
            lease_ms += 10 * has_lease(cluster, old)
        assert 200 < lease_ms <= LEASE_MS
        assert not has_lease(cluster, old)
        assert cluster.leader.name != old


@pytest.mark.parametrize("timeout_ms", [50, 80, 400])
def test_leader_lease_lasts_seven_eighths_of_election_timeout_minus_one_tick(timeout_ms: int) -> None:
    ticks = timeout_ms // 10
    settings = Settings(heartbeat_ticks=2, election_ticks_min=ticks, election_ticks_max=2 * ticks, leader_lease=True)
    cluster = Cluster(settings=settings)
    cluster.elect("n1")
    longest_ms = 0
    for _ in range(20):
        cluster.tick()
        asked_ms = cluster.now_ms
        while has_lease(cluster):
            cluster.now_ms += 1
        longest_ms = max(longest_ms, cluster.now_ms - asked_ms)
        cluster.now_ms = asked_ms
    assert longest_ms == (timeout_ms - 10) * 7 // 8


def test_leader_has_no_lease_after_pause_as_long_as_lease() -> None:
    cluster = led()
    cluster.now_ms += LEASE_MS
    assert not has_lease(cluster)


def test_followers_losing_connection_do_not_depose_live_leader_in_lease_mode() -> None:
    cluster = led()
    for name in ("n2", "n3"):
        cluster[name].node.peer_lost("n1")
    cluster.tick(100)
    assert cluster.leader.name == "n1"
    assert has_lease(cluster)


def test_leader_does_not_regain_lease_after_its_leadership_transfer_fails() -> None:
    cluster = led()
    cluster["n2"].is_disk_stalled = True
    cluster.write("a=1")
    cluster.settle()
    cluster["n1"].node.transfer("n2")
    assert not has_lease(cluster)
    cluster.tick(100)
    assert cluster.leader.name == "n1", "n2 could not take over"
    assert not has_lease(cluster)


def test_only_new_leader_has_lease_after_leadership_transfer() -> None:
    cluster = led()
    cluster["n1"].node.transfer("n2")
    cluster.tick(30)
    assert [has_lease(cluster, name) for name in ("n1", "n2", "n3")] == [False, True, False]


def test_stopped_leader_has_no_lease() -> None:
    cluster = led()
    cluster["n1"].node.stop()
    assert not has_lease(cluster)


def test_restarted_node_does_not_vote_while_leader_lease_may_be_valid() -> None:
    cluster = led()
    cluster.kill("n2")
    cluster.restart("n2")
    cluster.isolate("n1")
    cluster["n3"].node.raft.leader = None
    cluster["n3"].node.raft.campaign()
    led_meanwhile = []
    for _ in range(LEASE_MS // 10 + 1):
        cluster.tick()
        if has_lease(cluster):
            led_meanwhile.append([name for name in ("n2", "n3") if cluster[name].node.is_leader])
    assert len(led_meanwhile) > 20
    assert not any(led_meanwhile)
    cluster.until(lambda: cluster.leader.name == "n3" or cluster.leader.name == "n2")


def test_leader_has_no_lease_until_every_voter_confirms_lease_support() -> None:
    cluster = Cluster(settings=Settings(leader_lease=True))
    cluster.isolate("n3")
    cluster.elect("n1")
    cluster.tick(100)
    assert not has_lease(cluster), "a majority answers, and nothing is known of n3"
    cluster.heal()
    cluster.until(lambda: has_lease(cluster))


@pytest.mark.parametrize(
    ("settings", "is_honoured"),
    [
        (LEASED, True),
        (LEASED._replace(leader_lease=False), False),
        (LEASED._replace(election_ticks_min=39), False),
        (LEASED._replace(election_ticks_min=45), True),
    ],
    ids=["the same", "no leases", "shorter", "longer"],
)
def test_leader_keeps_lease_only_if_restarted_voter_has_compatible_settings(
    settings: Settings, is_honoured: bool
) -> None:
    cluster = led()
    cluster.kill("n3")
    cluster.tick(100)
    assert has_lease(cluster), "whoever is down elects nobody"
    cluster["n3"].settings = settings
    cluster.restart("n3")
    cluster.tick(30)
    assert cluster.leader.name == "n1"
    assert has_lease(cluster) is is_honoured
    read = cluster.read("a")
    cluster.tick()
    assert read.is_done, "by a round"
    cluster.kill("n3")
    cluster["n3"].settings = LEASED
    cluster.restart("n3")
    cluster.tick(30)
    assert has_lease(cluster)


def test_leader_has_no_lease_when_voters_run_without_lease_mode() -> None:
    for seed in range(20):
        cluster = Cluster(seed=seed, settings=LEASED)
        for name in ("n2", "n3"):
            cluster.kill(name)
            cluster[name].settings = LEASED._replace(leader_lease=False)
            cluster.restart(name)
        cluster.elect("n1")
        cluster.tick(20 + seed)
        cluster.isolate("n1")
        for name in ("n2", "n3"):
            cluster[name].node.peer_lost("n1")
        led_by: set[str] = set()
        for _ in range(LEASE_MS // 10):
            cluster.tick()
            assert not has_lease(cluster)
            led_by |= {name for name in ("n2", "n3") if cluster[name].node.is_leader}
        assert led_by, "within what would be the lease"


def test_voter_that_starts_or_stops_supporting_leader_leases_is_reported_once() -> None:
    node = led()["n1"].node
    assert isinstance(node, LeasedNode)
    promises_ms = (0, 0, 390, 390, 400, 500, 0)
    assert [node.promised("n2", promised_ms) for promised_ms in promises_ms] == [
        True, False, True, False, False, False, True,
    ]  # fmt: skip
    assert not node.has_leader_lease


def test_leader_keeps_lease_when_non_voter_lacks_lease_support() -> None:
    cluster = led()
    node = cluster["n1"].node
    assert isinstance(node, LeasedNode)
    assert node.promised("n9", 0)
    cluster.tick()
    assert has_lease(cluster)


def test_single_voter_serves_reads_without_renewing_lease() -> None:
    cluster = Cluster(1, settings=Settings(leader_lease=True))
    cluster.settle()
    cluster.now_ms += 100_000
    assert cluster["n1"].node.reads_at_once


def test_leader_lease_ends_when_wall_clock_jumps_forward_after_vm_pause() -> None:
    cluster = led()
    cluster["n1"].clock_error_ms = LEASE_MS
    assert has_lease(cluster) is False
    cluster.until(lambda: has_lease(cluster))


def test_setting_wall_clock_back_does_not_extend_leader_lease() -> None:
    cluster = led()
    cluster["n1"].clock_error_ms = -3_600_000
    cluster.isolate("n1")
    cluster.now_ms += LEASE_MS
    assert has_lease(cluster) is False

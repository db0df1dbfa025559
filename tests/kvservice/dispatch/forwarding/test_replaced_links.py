"""A follower replaces its link for several reasons that leave the leader in place. No write gets UNKNOWN for that."""

from __future__ import annotations

import pytest

from kvservice.errors import LeadershipLost
from tests.kvservice.dispatch.forwarding.fake_cluster import FakeCluster, cluster_led_by_n1, error_of, link_from
from tests.kvservice.fake_node import Peer

SCRIPT = "EVAL return(redis.call('INCR','k')) 0"


def send_to_leader(cluster: FakeCluster, line: str) -> Peer:
    """Let a new client of n2 send a write, which is not committed yet."""
    peer = cluster.nodes["n2"].peer()
    cluster.nodes["n2"].send(peer, line)
    cluster.turn()
    link_from(cluster, "n2").carry()
    cluster.turn()
    return peer


def refuse_another_call(cluster: FakeCluster) -> None:
    link_from(cluster, "n2").stream.refuse_from_now_on()
    send_to_leader(cluster, "EVAL return(1) 0")


def miss_heartbeats(cluster: FakeCluster) -> None:
    cluster.nodes["n2"].lead(None, cluster.term, is_leader=False)
    cluster.tell("n2")


def stop_waiting_for_log(cluster: FakeCluster) -> None:
    send_to_leader(cluster, "INCR other")
    cluster.nodes["n2"].replica.forwarder.stop_waiting_for_log()


REASONS = {
    "refusal": refuse_another_call,
    "missed heartbeats": miss_heartbeats,
}
REASONS_WITHOUT_LOG = {
    "snapshot": lambda cluster: cluster.nodes["n2"].replica.forwarder.log_skipped(),
    "stuck log": stop_waiting_for_log,
}
"""Only the log can answer a batch, so these end the wait of batches."""


@pytest.fixture
def cluster() -> FakeCluster:
    cluster = cluster_led_by_n1(sends_batches=True)
    cluster.settle()
    return cluster


def pass_outcome_timeout(cluster: FakeCluster) -> None:
    cluster.pass_time(cluster.nodes["n2"].replica.forwarder.outcome_timeout_s)
    cluster.turn()


@pytest.mark.parametrize(
    ("line", "reason"),
    [*((SCRIPT, reason) for reason in REASONS | REASONS_WITHOUT_LOG), *(("INCR k", reason) for reason in REASONS)],
)
def test_slow_write_on_a_replaced_link_waits_for_its_living_leader(
    cluster: FakeCluster, line: str, reason: str
) -> None:
    peer, link = send_to_leader(cluster, line), link_from(cluster, "n2")
    (REASONS | REASONS_WITHOUT_LOG)[reason](cluster)
    for _ in range(3):
        pass_outcome_timeout(cluster)
    assert peer.taken() == []
    cluster.settle()
    assert peer.taken() == [1]
    pass_outcome_timeout(cluster)
    assert link.is_closed


@pytest.mark.parametrize("line", [SCRIPT, "INCR k"])
@pytest.mark.parametrize("lost", ["link", "leader"])
def test_write_on_a_replaced_link_times_out_after_a_later_loss(cluster: FakeCluster, line: str, lost: str) -> None:
    peer, link = send_to_leader(cluster, line), link_from(cluster, "n2")
    pass_outcome_timeout(cluster)
    if lost == "link":
        link.cut()
    else:
        cluster.nodes["n2"].lead(None, cluster.term, is_leader=False)
    pass_outcome_timeout(cluster)
    assert error_of(peer) is LeadershipLost

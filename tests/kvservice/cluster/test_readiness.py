"""When clients should be sent to a node: its leader is known, and it is not far behind."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import Mock

from kvservice.cluster import readiness
from kvservice.dispatch.execution.lag import MISSED_ENTRIES, Lag
from replication.core.membership import Configuration
from replication.core.messages import AppendEntries, Heartbeat, InstallSnapshot
from replication.core.raft import Settings
from tests.harness.cluster import Cluster
from tests.replication.fake_node import THREE, FakeNode, entry

APART = Settings(inflight_messages_max=1)
"""A follower that acknowledges nothing is sent a single append."""


def reasons_of(node):
    """Return the reasons of a Raft node, whose lag is measured only here, while time stands still."""
    if node is not None and not hasattr(node, "lag"):
        node.lag = Lag(Mock(), SimpleNamespace(node=node), float)
    return readiness.reasons_of(node, node and node.lag)


def follower(*, voters: int = 3) -> FakeNode:
    node = FakeNode(voters=voters)
    node.driver.start()
    return node


def append(commit_index: int, *, after: int = 0, count: int = 0, term: int = 1) -> AppendEntries:
    """Return what a leader sends that has committed so far."""
    entries = [entry(index, term) for index in range(after + 1, after + count + 1)]
    return AppendEntries(term, after, term if after else 0, commit_index, entries, 0, False)


def test_node_without_leader_is_not_ready() -> None:
    assert reasons_of(None) == ["no leader"]
    assert reasons_of(follower().driver) == ["no leader"]


def test_leader_is_ready_with_or_without_followers() -> None:
    alone = FakeNode()
    alone.elect()
    assert alone.driver.lag_entries == 0
    assert reasons_of(alone.driver) == []
    cluster = Cluster()
    assert reasons_of(cluster.elect("n1").node) == []


def test_follower_that_has_started_is_ready_once_it_has_applied_what_was_committed_then() -> None:
    node = follower()
    node.hear(Heartbeat(1, 0, 0, 2))
    assert reasons_of(node.driver) == ["catching up"]
    node.hear(append(50, count=2))
    assert (node.driver.lag_entries, reasons_of(node.driver)) == (48, [])


def test_follower_readiness_uses_commit_index_from_append_entries() -> None:
    node = follower()
    node.hear(append(MISSED_ENTRIES + 1))
    assert reasons_of(node.driver) == ["catching up"]


def test_follower_is_not_ready_until_it_learns_leader_commit_index() -> None:
    node = follower()
    node.driver.snapshot_received("n2", InstallSnapshot(1, 0, 0, THREE))
    assert (node.driver.leader_id, node.driver.lag_entries) == ("n2", None)
    assert reasons_of(node.driver) == ["catching up"]
    node.hear(Heartbeat(1, 0, 0))
    assert reasons_of(node.driver) == []


def test_follower_readiness_ignores_commit_index_of_previous_leader() -> None:
    node = follower()
    node.hear(Heartbeat(1, 0, 0, MISSED_ENTRIES + 1))
    node.hear(Heartbeat(2, 0, 0, 0), sender="n3")
    assert reasons_of(node.driver) == []


def test_lagging_follower_without_leader_gives_only_missing_leader_as_reason_for_not_being_ready() -> None:
    node = follower()
    node.hear(Heartbeat(1, 0, 0, MISSED_ENTRIES + 1))
    node.driver.peer_lost("n2")
    assert reasons_of(node.driver) == ["no leader"]


def test_readiness_check_reports_that_node_may_not_vote_yet_together_with_other_reasons() -> None:
    node = follower()
    node.driver.raft.is_quarantined = True
    assert reasons_of(node.driver) == ["no leader", "quarantined"]
    node.hear(Heartbeat(1, 0, 0, 0))
    assert reasons_of(node.driver) == ["quarantined"]
    node.hear(Heartbeat(1, 0, 0, MISSED_ENTRIES + 1))
    assert reasons_of(node.driver) == ["catching up", "quarantined"]


def test_node_is_not_ready_while_loading_snapshot() -> None:
    node = follower()
    node.driver.snapshot_received("n2", InstallSnapshot(1, 5000, 1, Configuration(("n1", "n2", "n3"))))
    node.hear(Heartbeat(1, 0, 0, 5000))
    assert reasons_of(node.driver) == ["loading a snapshot"]
    node.driver.restored()
    assert reasons_of(node.driver) == []


# -- clusters ----------------------------------------------------------------------------------------------------------


def write_many(cluster: Cluster) -> None:
    """Have the leader commit more entries than a ready follower may lack."""
    written = [cluster.write(f"k{number}=1") for number in range(MISSED_ENTRIES + 100)]
    cluster.until(lambda: all(waiter.outcome == "done" for waiter in written))


def test_follower_with_stalled_disk_is_not_ready_until_it_catches_up() -> None:
    cluster = Cluster(settings=APART)
    cluster.elect("n1")
    cluster.tick(20)
    held = cluster["n3"]
    assert reasons_of(held.node) == []
    held.is_disk_stalled = True
    write_many(cluster)
    cluster.tick(50)
    assert reasons_of(held.node) == ["catching up"]
    assert [reasons_of(cluster[name].node) for name in ("n1", "n2")] == [[], []]
    held.is_disk_stalled = False
    cluster.until(lambda: not reasons_of(held.node))
    cluster.until(lambda: held.node.applied_index == cluster.leader.node.applied_index)


def test_restarted_lagging_follower_becomes_ready_without_new_writes() -> None:
    cluster = Cluster()
    cluster.elect("n1")
    cluster.kill("n3")
    write_many(cluster)
    member = cluster.restart("n3")
    assert reasons_of(member.node) == ["no leader"]
    cluster.until(lambda: not reasons_of(member.node))
    assert member.node.applied_index >= cluster.leader.node.commit_index


def test_follower_becomes_ready_after_snapshot_install_without_new_writes() -> None:
    cluster = Cluster(kept_bytes=0)
    cluster.elect("n1")
    cluster.kill("n3")
    write_many(cluster)
    cluster["n1"].take_snapshot()
    member = cluster.restart("n3")
    member.machine.is_restore_held = True
    cluster.until(lambda: member.node.is_restoring)
    assert reasons_of(member.node) == ["loading a snapshot"]
    member.machine.finish_restore()
    cluster.until(lambda: not reasons_of(member.node))
    assert member.snapshots

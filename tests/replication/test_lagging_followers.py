"""A lagging follower catches up from the log in memory, the log on disk, or a snapshot, as needed."""

from __future__ import annotations

from replication.core.raft import Settings
from tests.harness.cluster import Cluster, Member, led


def test_follower_behind_compacted_log_receives_snapshot_then_later_entries() -> None:
    cluster = led()
    cluster.kill("n3")
    for number in range(100):
        cluster.write(f"k{number}=" + "x" * 2000)
        cluster.settle()
    cluster["n1"].take_snapshot()
    cluster.write("after=1")
    member = cluster.restart("n3")
    cluster.tick(50)
    assert member.snapshots
    assert member.machine.values == cluster["n1"].machine.values
    cluster.kill("n3")
    assert cluster.restart("n3").machine.values.keys() >= {"k99"}
    cluster.tick(50)
    assert cluster.values("after") == ["1", "1", "1"]
    cluster.check()


def test_slightly_lagging_follower_catches_up_from_retained_log_without_snapshot() -> None:
    cluster = Cluster(kept_bytes=1 << 20)
    cluster.elect("n1")
    cluster["n3"].is_disk_stalled = True
    for number in range(100):
        cluster.write(f"k{number}=" + "x" * 2000)
        cluster.settle()
    cluster["n1"].take_snapshot()
    cluster["n3"].is_disk_stalled = False
    cluster.tick(50)
    assert cluster["n3"].snapshots == []
    assert cluster["n3"].machine.values == cluster["n1"].machine.values


def test_leader_sends_entries_from_disk_to_follower_once_evicted_from_memory() -> None:
    cluster = Cluster(settings=Settings(memory_bytes_max=1000))
    cluster.elect("n1")
    cluster.kill("n3")
    for number in range(200):
        cluster.write(f"k{number}=" + "x" * 1000)
        cluster.settle()
    assert cluster.leader.node.raft.log.memory_first > 100
    cluster.restart("n3")
    cluster.tick(50)
    assert cluster["n3"].snapshots == []
    assert cluster["n3"].machine.values == cluster["n1"].machine.values


def test_leader_sends_snapshot_to_follower_when_old_log_entries_are_corrupt() -> None:
    cluster = Cluster(settings=Settings(memory_bytes_max=1000))
    leader = cluster.elect("n1")
    cluster.kill("n3")
    for number in range(200):
        cluster.write(f"k{number}=" + "x" * 1000)
        cluster.settle()
    leader.disk.flip(min(leader.disk.files()), 30_000)
    cluster.restart("n3")
    cluster.tick(80)
    assert "damaged" in str(leader.damage[0])
    assert len(cluster["n3"].snapshots) == 1
    assert cluster["n3"].machine.values == leader.machine.values


def with_a_loading_follower() -> tuple[Cluster, Member]:
    """Return a cluster and its node n3, which loads a snapshot until ``finish_restore``."""
    cluster = led()
    cluster.kill("n3")
    for number in range(100):
        cluster.write(f"k{number}=" + "x" * 2000)
        cluster.settle()
    cluster["n1"].take_snapshot()
    member = cluster.restart("n3")
    member.machine.is_restore_held = True
    cluster.tick(50)
    return cluster, member


def test_a_follower_that_loads_a_snapshot_applies_nothing_meanwhile() -> None:
    cluster, member = with_a_loading_follower()
    assert member.node.is_restoring
    write = cluster.write("after=1")
    cluster.tick(50)
    assert write.outcome == "done"
    assert member.machine.values == {}
    member.machine.finish_restore()
    cluster.tick(5)
    assert member.machine.values == cluster["n1"].machine.values


def test_node_loading_snapshot_can_become_leader_but_applies_nothing_until_loaded() -> None:
    cluster, member = with_a_loading_follower()
    cluster["n1"].node.transfer("n3")
    cluster.until(lambda: member.node.is_leader)
    write = cluster.write("after=1", at=member)
    cluster.tick(50)
    assert (member.node.is_leader, member.node.is_restoring) == (True, True)
    assert (write.outcome, member.machine.values) == ("waiting", {})
    member.machine.finish_restore()
    cluster.tick(50)
    assert write.outcome == "done"
    assert cluster.values("after") == ["1", "1", "1"]

"""The basic guarantees of a cluster, each in a short test."""

from __future__ import annotations

import pytest

from replication.core.messages import Heartbeat
from replication.errors import NotLeading, Stopped
from replication.node import OUTCOME_TIMEOUT_MS, TICK_MS
from tests.harness.cluster import Cluster, led


def test_write_is_acknowledged_and_applied_on_all_nodes() -> None:
    cluster = led()
    write = cluster.write("a=1")
    cluster.tick(2)
    assert write.outcome == "done"
    assert cluster.values("a") == ["1", "1", "1"]


def test_a_write_is_not_answered_before_a_majority_has_it() -> None:
    cluster = led()
    cluster["n2"].is_disk_stalled = cluster["n3"].is_disk_stalled = True
    write = cluster.write("a=1")
    cluster.settle()
    assert write.outcome == "waiting"
    cluster["n3"].is_disk_stalled = False
    cluster.settle()
    assert write.outcome == "done"


def test_a_write_is_answered_while_the_leaders_own_disk_is_slow() -> None:
    cluster = led()
    cluster["n1"].is_disk_stalled = True
    write = cluster.write("a=1")
    cluster.settle()
    assert write.outcome == "done"


def test_stalled_follower_does_not_block_writes_and_catches_up_later() -> None:
    cluster = led()
    cluster["n3"].is_disk_stalled = True
    writes = [cluster.write(f"a={number}") for number in range(50)]
    cluster.settle()
    assert {write.outcome for write in writes} == {"done"}
    cluster["n3"].is_disk_stalled = False
    cluster.tick(20)
    assert cluster.values("a") == ["49", "49", "49"]


def test_killed_leader_is_replaced_before_election_timeout_without_losing_writes() -> None:
    cluster = led()
    cluster.write("a=1")
    cluster.settle()
    cluster.kill("n1")
    before_ms = cluster.now_ms
    cluster.await_leader()
    assert cluster.now_ms - before_ms < 400, "nobody waits for the election timer after a reset"
    cluster.tick(2)
    assert cluster.values("a") == ["1", "1"]


def test_a_silent_leader_is_replaced_within_the_longest_election_timeout_and_a_retry() -> None:
    cluster = led()
    cluster.isolate("n1")
    before_ms = cluster.now_ms
    cluster.until(lambda: cluster.leader.name != "n1")
    assert cluster.now_ms - before_ms <= 800


def test_killed_leader_rejoins_as_follower_with_all_writes() -> None:
    cluster = led()
    cluster.write("a=1")
    cluster.settle()
    cluster.kill("n1")
    cluster.await_leader()
    cluster.write("b=2")
    cluster.restart("n1")
    cluster.tick(30)
    assert cluster.values("a") + cluster.values("b") == ["1", "1", "1", "2", "2", "2"]
    assert cluster.leader.name != "n1"
    cluster.check()


def test_cluster_keeps_writes_after_power_loss_on_all_nodes() -> None:
    cluster = led()
    for number in range(20):
        cluster.write(f"k{number}={number}")
    cluster.settle()
    for name in cluster.members:
        cluster.cut_power(name)
    for name in cluster.members:
        cluster.restart(name)
    cluster.await_leader()
    cluster.tick(20)
    assert cluster.values("k19") == ["19", "19", "19"]
    cluster.check()


def test_restarted_node_applies_known_committed_entries_without_leader() -> None:
    cluster = led()
    cluster.write("a=1")
    cluster.tick(2)
    cluster.write("b=2")
    cluster.tick(2)
    cluster.isolate("n2")
    cluster.kill("n2")
    member = cluster.restart("n2")
    assert member.machine.values.get("a") == "1"
    assert member.node.leader_id is None
    assert member.node.is_replayed


def test_restarted_node_applies_entries_of_unknown_commit_status_only_after_election() -> None:
    cluster = led()
    write = cluster.write("a=1")
    cluster.settle()
    assert write.outcome == "done"
    for name in cluster.members:
        cluster.kill(name)
    for name in ("n2", "n3"):
        assert cluster.restart(name).machine.values == {}
    cluster.await_leader()
    cluster.tick(10)
    assert cluster.values("a") == ["1", "1"]


# -- proposals whose leader is gone ------------------------------------------------------------------------------------


def test_write_stored_only_on_deposed_leader_fails_as_not_applied() -> None:
    cluster = led()
    cluster.isolate("n1")
    write = cluster.write("a=lost", at=cluster["n1"])
    cluster.until(lambda: cluster.leader.name != "n1")
    cluster.heal()
    cluster.until(lambda: write.outcome != "waiting")
    assert write.outcome == "NotApplied"
    assert cluster.values("a") == [None, None, None]
    assert cluster["n1"].node.bytes_pending == 0


def test_deposed_leader_acknowledges_write_that_new_leader_commits() -> None:
    cluster = led()
    cluster["n1"].is_disk_stalled = True
    write = cluster.write("a=kept")
    cluster["n2"].is_disk_stalled = cluster["n3"].is_disk_stalled = True
    cluster.settle()
    cluster.isolate("n1")
    cluster["n2"].is_disk_stalled = cluster["n3"].is_disk_stalled = cluster["n1"].is_disk_stalled = False
    cluster.until(lambda: cluster.leader.name != "n1")
    assert write.outcome == "waiting"
    cluster.heal()
    cluster.until(lambda: write.outcome != "waiting")
    assert write.outcome == "done"
    assert cluster.values("a") == ["kept"] * 3


def test_write_on_isolated_leader_times_out_with_error_that_it_may_have_been_applied() -> None:
    cluster = led()
    cluster.isolate("n1")
    write = cluster.write("a=?", at=cluster["n1"])
    cluster.until(lambda: not cluster["n1"].node.is_leader)
    cluster.tick(OUTCOME_TIMEOUT_MS // TICK_MS - 1)
    assert write.outcome == "waiting"
    cluster.tick(2)
    assert write.outcome == "OutcomeUnknown"
    cluster.heal()
    cluster.tick(100)
    cluster.check()


def test_write_on_deposed_leader_is_reported_as_possibly_applied_if_snapshot_covers_its_index() -> None:
    cluster = led()
    cluster.isolate("n1")
    write = cluster.write("a=?", at=cluster["n1"])
    cluster.until(lambda: cluster.leader.name != "n1")
    leader = cluster.await_leader()
    for number in range(60):
        cluster.write(f"k={number}" + "x" * 2000)
    cluster.settle()
    leader.take_snapshot()
    cluster.heal()
    cluster.until(lambda: write.outcome != "waiting")
    assert write.outcome == "OutcomeUnknown"
    cluster.check()


def test_raft_follower_rejects_writes_and_reads_with_not_leader_error() -> None:
    cluster = led()
    with pytest.raises(NotLeading) as refused:
        cluster.write("a=1", at=cluster["n2"])
    assert refused.value.leader == "n1"
    with pytest.raises(NotLeading):
        cluster.read("a", at=cluster["n2"])
    cluster["n2"].node.stop()
    with pytest.raises(Stopped):
        cluster.read("a", at=cluster["n2"])


# -- reads -------------------------------------------------------------------------------------------------------------


def test_a_read_sees_every_write_that_was_answered_before_it() -> None:
    cluster = led()
    for number in range(30):
        cluster.write(f"a={number}")
        cluster.settle()
        read = cluster.read("a")
        cluster.settle()
        assert read.value == str(number)


def test_read_on_isolated_leader_waits_then_fails_with_not_leader_error() -> None:
    cluster = led()
    cluster.isolate("n1")
    read = cluster.read("a", at=cluster["n1"])
    cluster.settle()
    assert read.outcome == "waiting"
    cluster.until(lambda: read.outcome != "waiting")
    assert read.outcome == "NotLeading"


def test_deposed_isolated_leader_serves_no_stale_read() -> None:
    cluster = led()
    cluster.write("a=old")
    cluster.settle()
    cluster.isolate("n1")
    # The clock of n1 stands still, as in a paused process, so it does not notice that it has lost its majority.
    paused = cluster.members.pop("n1")
    cluster.await_leader()
    cluster.write("a=new")
    cluster.settle()
    cluster.members["n1"] = paused
    assert paused.node.is_leader
    stale = cluster.read("a", at=paused)
    cluster.heal()
    cluster.tick(100)
    assert stale.outcome == "NotLeading"
    fresh = cluster.read("a")
    cluster.settle()
    assert fresh.value == "new"


def test_read_on_new_leader_sees_write_acknowledged_by_previous_leader() -> None:
    cluster = led()
    write = cluster.write("a=1")
    cluster.settle()
    assert write.outcome == "done"
    cluster.kill("n1")
    cluster.until(lambda: any(member.is_up and member.node.is_leader for member in cluster.members.values()))
    read = cluster.read("a")
    cluster.until(lambda: read.outcome != "waiting")
    assert read.value == "1"


def test_reads_are_answered_in_the_order_they_came() -> None:
    cluster = led()
    reads = [cluster.read("a") for _ in range(10)]
    cluster.write("a=1")
    reads += [cluster.read("a") for _ in range(10)]
    cluster.settle()
    values = [read.value for read in reads]
    assert [read.outcome for read in reads] == ["done"] * 20
    assert values == sorted(values, key=lambda value: value is not None)


def test_only_sole_voter_serves_reads_without_heartbeat_round() -> None:
    cluster = led()
    assert not cluster.leader.node.reads_at_once
    alone = Cluster(1)
    alone.settle()
    assert alone["n1"].node.reads_at_once
    read = alone.read("a")
    assert read.outcome == "done"


def test_messages_from_earlier_process_of_restarted_peer_are_dropped() -> None:
    node = led()["n2"].node
    term = node.term
    node.receive("n1", 7, [])
    node.receive("n1", 6, [Heartbeat(term + 1, 0, 0)])
    assert node.term == term
    node.receive("n1", 7, [Heartbeat(term + 1, 0, 0)])
    assert node.term == term + 1


def test_acknowledged_writes_survive_random_node_crashes() -> None:
    for seed in range(12):
        cluster = Cluster(seed=seed)
        acknowledged: dict[str, str] = {}
        for number in range(25):
            cluster.await_leader()
            key, value = f"k{cluster.rng.randrange(5)}", str(number)
            write = cluster.write(f"{key}={value}")
            if cluster.rng.random() < 0.7:
                cluster.settle()
            if write.outcome == "done":
                acknowledged[key] = value
            name = cluster.rng.choice(["n1", "n2", "n3"])
            if cluster.rng.random() < 0.3 and write.outcome == "done":
                (cluster.cut_power if cluster.rng.random() < 0.5 else cluster.kill)(name)
                if cluster.rng.random() < 0.5:
                    cluster.tick(cluster.rng.randrange(30))
                cluster.restart(name)
            elif write.outcome != "done":
                cluster.until(lambda write=write: write.outcome != "waiting")  # type: ignore[misc]
                if write.outcome == "done":
                    acknowledged[key] = value
        cluster.await_leader()
        cluster.tick(50)
        for key, value in acknowledged.items():
            assert cluster.values(key) == [value] * 3, seed
        cluster.check()
